"""The state store of one broker, which holds the committed records of all its coordinators' shards.

All kinds of coordinator share it, so it has a single owner that removes shards and closes the store. A shard is removed
when the metadata says that its topic was deleted or its replica has moved. It is never removed merely because it is
unused: at startup the metadata arrives in parts, and a shard whose topic is not known yet may still be needed. A shard
that is removed too early is read again from the log, which only costs time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Any, Final, TypeVar

from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import COORDINATOR_CACHE_KEYS_MAX
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.storage.shard_store import ShardStore

Response = TypeVar("Response")

WRITES_AT_ONCE_MAX: Final = 16
"""What one visit to a thread may carry out; the event loop competes with it for the interpreter."""


class _Write:
    """A change that is waiting to be written to the store; compared by identity."""

    __slots__ = ("error", "is_done", "result", "shard", "work")

    def __init__(self, shard: TopicIdPartition, work: Callable[[ShardStore], Any]) -> None:
        self.shard = shard
        self.work = work
        self.result: Any = None
        self.error: Exception | None = None
        self.is_done = False


class StateStore:
    """The owner of a broker's state store, and a metadata publisher. Call `close` after every coordinator is closed.

    Args:
        shard_store: read immediately, which blocks. `close` closes it.
        cache_keys_max: the limit for the keys of entities in memory, across all coordinators.
        is_live: returns False while a starting broker replays metadata that may precede a move to this broker.
        on_fault: called when the store has failed. The node should stop.

    Attributes:
        cached_key_count: the number of keys of the entities in memory.
    """

    def __init__(
        self,
        shard_store: ShardStore,
        *,
        broker_id: int,
        disk: DiskExecutor,
        cache_keys_max: int = COORDINATOR_CACHE_KEYS_MAX,
        is_live: Callable[[], bool] = lambda: True,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self.shard_store = shard_store
        self.cached_key_count = 0
        self.cache_keys_max = cache_keys_max
        self._broker_id = broker_id
        self._is_live = is_live
        self._disk = disk
        self._present = dict.fromkeys(shard_store.shards())
        self._image: MetadataImage = EMPTY
        self._writes = asyncio.Lock()
        self._waiting: dict[_Write, None] = {}
        self._scope = TaskScope("coordinator-store", on_fault=on_fault)

    async def close(self) -> None:
        """Close the store; nobody may use it any more."""
        await self._scope.close()
        self.shard_store.close()

    def is_cache_full(self) -> bool:
        """Should entities at rest be forgotten?"""
        return self.cached_key_count > self.cache_keys_max

    # -- reading and writing ---------------------------------------------------------------------------------------

    async def read(self, work: Callable[[ShardStore], Response]) -> Response:
        """Read, off the event loop. Cancellation: atomic.

        Raises:
            StorageFailure: the store cannot be read.
        """
        return await self._disk.run(lambda: work(self.shard_store))

    async def write(self, shard: TopicIdPartition, work: Callable[[ShardStore], Response]) -> Response:
        """Change what is kept of a shard, while nobody else writes: the store takes one writer at a time.

        Whose turn it is carries out what waits behind it, too: going to a thread and back costs more than a write.

        Raises:
            StorageFailure: the store cannot be used any further.
        Cancellation: what was begun is carried out, and others wait until then; it may be older than the next write.
        """
        mine = _Write(shard, work)
        self._waiting[mine] = None
        try:
            async with self._writes:
                if not mine.is_done:
                    self._waiting.pop(mine, None)
                    writes = [mine, *islice(self._waiting, WRITES_AT_ONCE_MAX - 1)]
                    for write in writes:
                        self._waiting.pop(write, None)
                        self._present[write.shard] = None
                    await self._carry_out(lambda: self._write_all(writes))
        finally:
            self._waiting.pop(mine, None)
        if mine.error is not None:
            raise mine.error
        result: Response = mine.result
        return result

    def _write_all(self, writes: list[_Write]) -> None:
        """Carry out one after the other; each has its own outcome. Blocks."""
        for write in writes:
            try:
                write.result = write.work(self.shard_store)
            except Exception as error:  # noqa: BLE001 - raised where it was asked for
                write.error = error
            write.is_done = True

    async def _carry_out(self, work: Callable[[], Response]) -> Response:
        is_done = asyncio.Event()

        async def run() -> Response:
            try:
                return await self._disk.run(work)
            finally:
                is_done.set()

        try:
            return await asyncio.shield(run())
        except asyncio.CancelledError:
            while not is_done.is_set():
                with suppress(asyncio.CancelledError):
                    await is_done.wait()
            raise

    # -- which shards live -------------------------------------------------------------------------------------------

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the next committed image, and forget shards that are gone."""
        self._image = image
        gone = [shard for shard in self._present if self._is_gone(shard)]
        if gone and not self._scope.is_closed:
            self._scope.spawn(self._forget(gone), name="forget")

    def _is_gone(self, shard: TopicIdPartition) -> bool:
        registration = self._image.partition(*shard)
        if registration is None:
            return shard.topic_id in self._image.deleted_topic_ids
        return self._broker_id not in registration.replicas and self._is_live()

    async def _forget(self, gone: list[TopicIdPartition]) -> None:
        for shard in gone:
            async with self._writes:
                # It may have come back meanwhile; whoever opens it waits for the lock that is held here.
                if shard in self._present and self._is_gone(shard):
                    await self._carry_out(lambda: self.shard_store.drop(shard))  # noqa: B023 - run at once
                    del self._present[shard]
