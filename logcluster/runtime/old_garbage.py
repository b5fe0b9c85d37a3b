"""Periodic full garbage collections in a broker process.

With the thresholds of `process.tune_garbage_collector`, a day can pass between two full collections. Closed connections
are old reference cycles, partly inside asyncio, and with TLS each holds a buffer of 256 KiB until then.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

INTERVAL_MS_MIN: Final = 30_000
INTERVAL_MS_MAX: Final = 120_000
INTERVAL_PER_PAUSE: Final = 2_000
"""Keeps the usual pauses below 0.05 % of the time, and so out of the 99.9th percentile of latency."""
SHORT_PAUSE_MS_MAX: Final = INTERVAL_MS_MAX // INTERVAL_PER_PAUSE
NEW_BLOCKS_MAX: Final = 500_000
"""A heap that has grown by more since the last short pause is left to the thresholds.

A long pause could cause an election. The size alone says little: caches hold many blocks that are not visited.
"""


async def collect_periodically(clock: Clock) -> None:
    """Run until cancelled. Start it after the objects of startup have been frozen."""
    safe_blocks, pause_ms = sys.getallocatedblocks(), 0
    while True:
        await clock.sleep_ms(min(max(INTERVAL_MS_MIN, pause_ms * INTERVAL_PER_PAUSE), INTERVAL_MS_MAX))
        if sys.getallocatedblocks() - safe_blocks <= NEW_BLOCKS_MAX:
            began_ms = clock.monotonic_ms()
            gc.collect()
            pause_ms = clock.monotonic_ms() - began_ms
            if pause_ms <= SHORT_PAUSE_MS_MAX:
                safe_blocks = max(safe_blocks, sys.getallocatedblocks())


@asynccontextmanager
async def collecting_old_garbage(clock: Clock) -> AsyncIterator[None]:
    """Run `collect_periodically` during the block."""
    async with TaskScope("garbage") as scope:
        scope.spawn(collect_periodically(clock), name="collect")
        yield
