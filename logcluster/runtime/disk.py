"""A bounded executor that runs blocking work (disk, RocksDB, large compressions) off the event loop.

Submitted work completes even if the caller is cancelled; only the result is discarded. The simulator uses `InlineDisk`,
which runs the work immediately on the loop.
"""

from __future__ import annotations

import asyncio
from _queue import SimpleQueue  # gevent replaces the one in `queue` with a queue for greenlets
from _thread import LockType
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from logcluster.runtime.threads import NativeThread, native_lock

Result = TypeVar("Result")
MAPPING_THREADS: Final = 16


class DiskExecutor(Protocol):
    """The interface for running blocking work."""

    async def run(self, work: Callable[[], Result]) -> Result:
        """Run `work` elsewhere and return what it returns.

        Raises: whatever `work` raises.
        Cancellation: the work still completes; only its answer is lost.
        """
        ...

    def close(self) -> None:
        """Wait for running work and stop; later calls of `run` raise RuntimeError."""
        ...


class _Work(NamedTuple):
    """A function to run on a thread, and the future for its result."""

    run: Callable[[], object]
    answer: asyncio.Future[Any]
    ended: LockType | None = None
    """Released after the work, for an event loop that blocks on it."""


class ThreadedDisk:
    """Runs work on up to `threads_max` threads and queues the rest in order. It serves one event loop at a time.

    The standard library's pool creates a future with a lock for each job, and wakes the event loop for each result.
    This executor wakes the loop once for all available results, so syncs that complete together are reported together.
    """

    def __init__(self, *, threads_max: int = 4, name: str = "disk") -> None:
        self._threads_max = threads_max
        self._name = name
        self._threads: list[NativeThread] = []
        self._queue: SimpleQueue[_Work | None] = SimpleQueue()
        self._under_way_count = 0
        """Handed over and not answered yet; only the event loop counts."""
        self._outcomes: deque[tuple[_Work, object, BaseException | None]] = deque()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_loop_woken = False
        self._is_closed = False

    async def run(self, work: Callable[[], Result]) -> Result:
        return await self.submit(work)

    def submit(self, work: Callable[[], Result], *, block_s: float = 0) -> asyncio.Future[Result]:
        """As `run`, but returns the future of the result.

        Args:
            block_s: block the event loop up to this long for the result, which costs less than being woken for it.
        """
        if self._is_closed:
            raise RuntimeError(f"cannot submit work: executor {self._name!r} is closed")
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._loop, self._is_loop_woken = loop, False
        answer: asyncio.Future[Result] = loop.create_future()
        self._under_way_count += 1
        ended = None
        if block_s:
            ended = native_lock()
            ended.acquire()
            self._is_loop_woken = True
        self._queue.put(_Work(work, answer, ended))
        if len(self._threads) < min(self._under_way_count, self._threads_max):
            self._threads.append(NativeThread(self._work, name=f"{self._name}_{len(self._threads)}"))
        if ended is not None:
            ended.acquire(timeout=block_s)
            self._tell()
        return answer

    def close(self, *, wait: bool = True) -> None:
        """See `DiskExecutor.close`; without `wait`, the threads end when their work is done."""
        self._is_closed = True
        for _ in self._threads:
            self._queue.put(None)
        for thread in self._threads if wait else ():
            thread.join()

    def _work(self) -> None:
        """On a thread of its own."""
        while (work := self._queue.get()) is not None:
            result: object = None
            error: BaseException | None = None
            try:
                result = work.run()
            except StopIteration as caught:
                error = RuntimeError("the work raised StopIteration")  # which no future can have
                error.__cause__ = caught
            except BaseException as caught:  # noqa: BLE001 - whoever waits gets it
                error = caught
            self._outcomes.append((work, result, error))
            # The loop takes the flag back before it looks at what there is, so none is left behind.
            if not self._is_loop_woken and self._loop is not None:
                self._is_loop_woken = True
                with suppress(RuntimeError):  # the loop has ended, and with it whoever waited
                    self._loop.call_soon_threadsafe(self._tell)
            if work.ended is not None:
                work.ended.release()
            del work, result, error  # or they would live until there is more to do

    def _tell(self) -> None:
        """On the event loop: hand over the outcomes."""
        self._is_loop_woken = False
        while self._outcomes:
            work, result, error = self._outcomes.popleft()
            self._under_way_count -= 1
            if work.answer.done():
                continue  # cancelled: nobody waits
            if error is None:
                work.answer.set_result(result)
            else:
                work.answer.set_exception(error)


def map_on_threads[Item, Result](work: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
    """As the builtin `map`, for work that waits for a disk: syncs that are asked for at once cost little more than one.

    Raises: whatever `work` raises.
    """
    with ThreadPoolExecutor(max_workers=MAPPING_THREADS, thread_name_prefix="map") as executor:
        yield from executor.map(work, items)


class InlineDisk:
    """Runs work immediately on the caller's thread, for tests and the simulator."""

    async def run(self, work: Callable[[], Result]) -> Result:
        return work()

    def close(self) -> None:
        """Nothing to stop."""
