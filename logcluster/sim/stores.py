"""A simulated node's access to storage: disk work that takes virtual time, and a key-value store that can crash.

The data is in `SimulatedDisk` and `MemoryKeyValueStore`, which outlive the node. The objects here belong to one
incarnation of the node.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator
from typing import Final, TypeVar

from logcluster.model.errors import StorageFailure
from logcluster.sim.disk import SimulatedDisk
from logcluster.sim.event_loop import CURRENT_PROCESS
from logcluster.storage.kv_store import Batch, MemoryKeyValueStore

Result = TypeVar("Result")

HUNG_POLL_S: Final = 0.5


class SimulatedDiskExecutor:
    """Implements `runtime.disk.DiskExecutor`. The work runs atomically at some point within a random latency.

    Args:
        latency_ms: returns the current bounds of the latency.
        is_hung: returns whether the disk hangs. Work does not start while it does.
    """

    def __init__(
        self,
        rng: random.Random,
        latency_ms: Callable[[], tuple[float, float]],
        is_hung: Callable[[], bool] = lambda: False,
    ) -> None:
        self._rng = rng
        self._latency_ms = latency_ms
        self._is_hung = is_hung

    async def run(self, work: Callable[[], Result]) -> Result:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Result] = loop.create_future()
        total = self._rng.uniform(*self._latency_ms()) / 1000
        before = total * self._rng.random()

        def start() -> None:
            if self._is_hung():
                loop.call_later(HUNG_POLL_S, start)
                return
            # A caller that was cancelled does not stop the work, as with a real thread.
            process = CURRENT_PROCESS.get()
            process.is_beside_loop = True
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - handed to the caller, whatever it is
                loop.call_later(total - before, _fail, answer, error)
            else:
                loop.call_later(total - before, _finish, answer, result)
            finally:
                process.is_beside_loop = False

        loop.call_later(before, start)
        return await answer

    def close(self) -> None:
        """Nothing to stop."""


def _finish[Result](answer: asyncio.Future[Result], result: Result) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail[Result](answer: asyncio.Future[Result], error: Exception) -> None:
    if not answer.done():
        answer.set_exception(error)


class StoreHandle:
    """A `KeyValueStore` opened by one incarnation of a node. A crash of the disk invalidates it."""

    def __init__(self, store: MemoryKeyValueStore, disk: SimulatedDisk, path: str = "") -> None:
        self._path = path
        self._store = store
        self._disk = disk
        self._incarnation = disk.incarnation
        self._is_closed = False
        disk.before_sync(path)  # RocksDB syncs when it is opened, and when it is closed

    def get(self, key: bytes) -> bytes | None:
        self._check()
        return self._store.get(key)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self._check()
        return self._store.scan(start, end, reverse=reverse)

    def write(self, batch: Batch, *, sync: bool) -> None:
        self._check()
        self._disk.before_change("store_write", self._path)
        if sync:
            self._disk.before_sync(self._path)
        self._store.write(batch, sync=sync)

    def close(self) -> None:
        self._is_closed = True
        self._disk.before_sync(self._path)

    def _check(self) -> None:
        if self._is_closed or self._incarnation != self._disk.incarnation:
            raise StorageFailure("the key-value store is closed")
