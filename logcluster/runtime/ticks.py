"""Aligns periodic timers to multiples of their intervals, so that an idle broker wakes once for all of them.

Only the event loops of real brokers are aligned. Simulated nodes share one loop, and would all act at once.
"""

from __future__ import annotations

import asyncio
from math import floor
from typing import Final

from logcluster.runtime.clock import Clock
from logcluster.runtime.event_loop import WatchedEventLoop, loop_kind
from logcluster.runtime.wakeups import resolve

_EARLY_SHARE: Final = 0.1
"""A tick this close is skipped, because uvloop may fire a timer slightly early."""


def next_tick(loop: asyncio.AbstractEventLoop, interval_s: float) -> float:
    """The loop time of a periodic task's next run, which is 0.1 to 1.1 intervals away."""
    if not _is_aligned(loop):
        return loop.time() + interval_s
    return (floor(loop.time() / interval_s + _EARLY_SHARE) + 1) * interval_s


async def wait_for_tick(clock: Clock, interval_ms: int) -> float:
    """Pause a periodic task until `next_tick`, and return that time. Cancellation: atomic."""
    loop = asyncio.get_running_loop()
    due_s = next_tick(loop, interval_ms / 1000)
    if not _is_aligned(loop):
        await clock.sleep_ms(interval_ms)
        return due_s
    ticked: asyncio.Future[None] = loop.create_future()
    timer = loop.call_at(due_s, resolve, ticked, None)
    try:
        await ticked
    finally:
        timer.cancel()
    return due_s


def _is_aligned(loop: asyncio.AbstractEventLoop) -> bool:
    return isinstance(loop, WatchedEventLoop) or loop_kind(loop) == "uvloop"
