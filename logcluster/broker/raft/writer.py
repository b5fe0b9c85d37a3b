"""Writes a voter's state to disk in order, and holds back the messages that depend on those writes.

All pending writes are stored as one synced batch off the event loop (group commit). A message that promises
durability is sent only after its write is on disk.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from logcluster.core.raft.effects import Persist, SendAfterDurable
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.raft_store import RaftStore


class RaftWriter:
    """The write queue of one voter. Call `run` in a task, and `stop` to finish.

    Args:
        release: sends a message whose write is on disk.
        on_written: called with the latest durable write, after the messages that waited for it were sent.
    """

    def __init__(
        self,
        store: RaftStore,
        disk: DiskExecutor,
        *,
        release: Callable[[SendAfterDurable], None],
        on_written: Callable[[int], object],
    ) -> None:
        self._store = store
        self._disk = disk
        self._release = release
        self._on_written = on_written
        self._writes: list[Persist] = []
        self._is_ready = asyncio.Event()
        self._waiting: deque[SendAfterDurable] = deque()
        self._has_stopped = False

    def write(self, effect: Persist) -> None:
        """Store it soon, after all that came before."""
        self._writes.append(effect)
        self._is_ready.set()

    def send_after_write(self, effect: SendAfterDurable) -> None:
        """Hold a message back until its write is on disk."""
        self._waiting.append(effect)

    def stop(self) -> None:
        """Begin no write and send nothing any more; one that is under way is carried out."""
        self._has_stopped = True
        self._is_ready.set()

    async def run(self) -> None:
        """Work until stopped.

        Raises:
            StorageFailure: what is on disk is unknown.
        """
        while not self._has_stopped:
            await self._is_ready.wait()
            self._is_ready.clear()
            while self._writes and not self._has_stopped:
                writes, self._writes = self._writes, []
                failpoint("raft.persist.before")
                await self._disk.run(partial(self._store.save, writes))
                failpoint("raft.persist.after")
                self._written(writes[-1].write_id)

    def _written(self, write_id: int) -> None:
        if self._has_stopped:
            return
        while self._waiting and self._waiting[0].write_id <= write_id:
            self._release(self._waiting.popleft())
        failpoint("raft.persist.after_answers")
        self._on_written(write_id)
