"""Timeouts of many futures on one timer, for waits that rarely expire."""

from __future__ import annotations

import asyncio
from typing import Any, Final, TypeVar

from logcluster.runtime.clock import Clock

SCAN_PAUSE_MS: Final = 20
"""The timer looks at every future, so it fires no more often than this."""

Value = TypeVar("Value")


class Timeouts:
    """Replaces `asyncio.timeout`, which arms and cancels a timer for every wait."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._deadlines: dict[asyncio.Future[Any], int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0

    async def wait(self, future: asyncio.Future[Value], deadline_ms: int) -> Value:
        """Await a future. It fails with `TimeoutError` within `SCAN_PAUSE_MS` after the monotonic deadline."""
        self._deadlines[future] = deadline_ms
        if self._timer is None or deadline_ms + SCAN_PAUSE_MS < self._timer_ms:
            self._arm(deadline_ms)
        try:
            return await future
        finally:
            del self._deadlines[future]

    def _arm(self, due_ms: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = due_ms
        self._timer = asyncio.get_running_loop().call_later((due_ms - self._clock.monotonic_ms()) / 1000, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now_ms = self._clock.monotonic_ms()
        later: list[int] = []
        for future, deadline_ms in self._deadlines.items():
            if deadline_ms > now_ms:
                later.append(deadline_ms)
            elif not future.done():
                future.set_exception(TimeoutError())
        if later:
            self._arm(max(min(later), now_ms + SCAN_PAUSE_MS))
