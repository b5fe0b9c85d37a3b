"""Lists the queues of a shard page by page, without the states of their records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.coordinators.store import StateStore
from logcluster.core.coordinators.queues.records import StateRecord, StateValue
from logcluster.model.ids import TopicIdPartition
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.queue_records import QueueRecordCodec

PAGE_LENGTH_MAX: Final = 1_000


class StoredQueue(NamedTuple):
    """A queue as of its newest record in the store."""

    name: str
    value: StateValue


class StoredQueues:
    """Reads queue listings from the state store."""

    def __init__(self, store: StateStore, codec: QueueRecordCodec) -> None:
        self._store = store
        self._codec = codec

    async def pages(self, shard: TopicIdPartition, prefix: str = "") -> AsyncIterator[list[StoredQueue]]:
        """Queues of a shard whose names begin with `prefix`, in order.

        Raises:
            StorageFailure: the store cannot be read.
        Cancellation: atomic.
        """
        start: bytes | None = self._codec.names_from(prefix)
        while start is not None:
            page, start = await self._store.read(partial(self._page, shard=shard, start=start, prefix=prefix))
            if page:
                yield page

    def _page(
        self, shards: ShardStore, shard: TopicIdPartition, start: bytes, prefix: str
    ) -> tuple[list[StoredQueue], bytes | None]:
        """Some queues, and where the next ones begin; None: there are no more. Blocks."""
        codec = self._codec
        found: list[StoredQueue] = []
        while (first := shards.first_key(shard, start)) is not None:
            name = codec.entity_of(first)
            if not name.startswith(prefix):
                return found, None
            if len(found) == PAGE_LENGTH_MAX:
                return found, start
            for key, data in shards.read(shard, codec.state_key(name)):
                record = codec.decode(key, data)
                if isinstance(record, StateRecord) and record.value is not None:
                    found.append(StoredQueue(name, record.value))
            start = codec.prefix(name) + b"\xff" * 8
        return found, None
