"""Measures how long an asyncio or uvloop event loop runs without interruption.

The asyncio loop is measured by its selector (`runtime.event_loop`). The polls of uvloop cannot be observed, so the
delay of a periodic timer is used instead. Each tick wakes an idle process and costs 60 to 80 µs, so the timer runs less
often under low load.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from logcluster.runtime.clock import monotonic_s, thread_time_ns
from logcluster.runtime.event_loop import WatchedEventLoop, loop_kind
from logcluster.runtime.ticks import next_tick

BUSY_TICK_S: Final = 0.01
IDLE_TICK_S: Final = 0.05
BUSY_SHARE: Final = 0.1
"""A loop that uses so much of a core, or more, is busy."""


class LoopWork(Protocol):
    """The measurements of an event loop's busy time.

    Attributes:
        working_since_s: the monotonic time at which the loop became busy; in the future or infinite while it waits.
        longest_work_s: the longest uninterrupted run since this attribute was reset to 0.
    """

    working_since_s: float
    longest_work_s: float


class LoopTicks:
    """Measures a loop with a timer, accurate to a few milliseconds. Create and close it on the loop's thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        now_s: Callable[[], float] = monotonic_s,
        used_ns: Callable[[], int] = thread_time_ns,
    ) -> None:
        self._loop = loop
        self._now_s = now_s
        self._used_ns = used_ns
        self.longest_work_s = 0.0
        self._wait(IDLE_TICK_S)

    def _wait(self, interval_s: float) -> None:
        delay_s = next_tick(self._loop, interval_s) - self._loop.time()
        self._started_s, self._started_ns = self._now_s(), self._used_ns()
        # Nothing holds the loop before the tick is late.
        self.working_since_s = self._started_s + delay_s
        self._timer = self._loop.call_later(delay_s, self._tick)

    def _tick(self) -> None:
        now_s = self._now_s()
        elapsed_s = now_s - self._started_s
        used_s = (self._used_ns() - self._started_ns) / 1e9
        work_s = now_s - self.working_since_s
        if work_s > BUSY_TICK_S:
            # It began before the tick was due, at a time that only the processor time tells.
            work_s = max(work_s, min(used_s, elapsed_s))
        self.longest_work_s = max(self.longest_work_s, work_s)
        self._wait(BUSY_TICK_S if used_s >= BUSY_SHARE * elapsed_s else IDLE_TICK_S)

    def close(self) -> None:
        """Tick no more."""
        self._timer.cancel()


@contextmanager
def watched_work(loop: asyncio.AbstractEventLoop) -> Iterator[LoopWork | None]:
    """The work of the running loop while the block lasts; None where it cannot be seen, as in a simulation."""
    if isinstance(loop, WatchedEventLoop):
        yield loop.selector
        return
    if loop_kind(loop) != "uvloop":
        yield None
        return
    ticks = LoopTicks(loop)
    try:
        yield ticks
    finally:
        ticks.close()
