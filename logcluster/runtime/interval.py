"""The pause of a periodic task, whose length can change while the task is waiting."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from logcluster.runtime.clock import Clock
from logcluster.runtime.time_limit import time_limit


class Interval:
    """A changeable pause for one task. Without a change, `wait` is exactly one `Clock.sleep_ms`."""

    def __init__(self, clock: Clock, length_ms: int) -> None:
        self._clock = clock
        self._length_ms = length_ms
        self._waiting: asyncio.Timeout | None = None

    def set_length(self, length_ms: int) -> None:
        """Change the length, also of the wait in progress."""
        self._length_ms = length_ms
        if self._waiting is not None and not self._waiting.expired():
            self._waiting.reschedule(asyncio.get_running_loop().time())

    async def wait(self) -> None:
        """Wait until the current length has passed since this call. Cancellation: atomic."""
        start_ms, left_ms = self._clock.monotonic_ms(), self._length_ms
        while left_ms > 0:
            with suppress(TimeoutError):
                async with time_limit(None) as self._waiting:
                    try:
                        await self._clock.sleep_ms(left_ms)
                        return
                    finally:
                        self._waiting = None
            left_ms = start_ms + self._length_ms - self._clock.monotonic_ms()
