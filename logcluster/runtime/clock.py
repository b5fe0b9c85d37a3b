"""The only module that reads the time.

`now_ms` is the wall clock, which timestamps records and may jump. `monotonic_ms` measures durations and never
decreases. Both return integer milliseconds. A simulated loop has its own clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, Protocol

monotonic_s: Final = time.monotonic
"""For what measures a real event loop from the outside; everybody else has a `Clock`."""

# freezegun replaces `time.monotonic_ns` and every module attribute that holds it, and no timeout would ever expire.
_monotonic_ns: Final[Callable[[], int]] = (
    partial(time.clock_gettime_ns, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))  # the former on macOS
    if hasattr(time, "clock_gettime_ns")
    else partial(time.monotonic_ns)
)
_wall_offset_ms = 0


class Clock(Protocol):
    """The interface for time, passed to every component that waits or creates timestamps."""

    def now_ms(self) -> int:
        """Wall-clock time in milliseconds since 1970; may jump either way."""
        ...

    def monotonic_ms(self) -> int:
        """Milliseconds since an arbitrary start; never decreases."""
        ...

    async def sleep_ms(self, delay_ms: int) -> None:
        """Wait at least `delay_ms`. Cancellation: atomic."""
        ...


class SystemClock:
    """The machine's wall clock and the running loop's monotonic clock."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000 + _wall_offset_ms

    def monotonic_ms(self) -> int:
        # The same clock as the event loop's, a third of the cost of asking the loop.
        return _monotonic_ns() // 1_000_000

    async def sleep_ms(self, delay_ms: int) -> None:
        await asyncio.sleep(delay_ms / 1000)


def suspended_ms() -> int:
    """The total time for which the machine has been suspended. The monotonic clock stands still during that time."""
    if not hasattr(time, "clock_gettime_ns"):
        return 0
    with_sleep = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # the latter on macOS
    return (time.clock_gettime_ns(with_sleep) - _monotonic_ns()) // 1_000_000


def wall_offset_ms() -> int:
    """See `set_wall_offset`."""
    return _wall_offset_ms


def set_wall_offset(offset_ms: int) -> None:
    """Put the wall clock of every `SystemClock` in this process ahead of the machine's; only for tests."""
    global _wall_offset_ms
    _wall_offset_ms = offset_ms


@contextmanager
def unfrozen_event_loops() -> Iterator[None]:
    """Keep the timers of asyncio's event loops running while `time.monotonic` is frozen; only for tests."""
    original = asyncio.BaseEventLoop.time
    asyncio.BaseEventLoop.time = lambda self: _monotonic_ns() / 1e9  # type: ignore[method-assign]
    try:
        yield
    finally:
        asyncio.BaseEventLoop.time = original  # type: ignore[method-assign]


def perf_counter_ns() -> int:
    """Nanoseconds for measuring short durations of this process; never used in a decision."""
    return time.perf_counter_ns()


perf_counter = time.perf_counter
"""Seconds, for the same purpose; the C function itself, since it stands on the hot path of every call."""


thread_time_ns = time.thread_time_ns
"""Processor time of the calling thread; decisions get it from a `Processor`."""


def block_ms(delay_ms: int) -> None:
    """Block the calling thread. Only a failpoint may do this to the event loop."""
    time.sleep(delay_ms / 1000)
