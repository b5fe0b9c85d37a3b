"""Detects pauses of this process.

A paused broker wakes up with requests whose clients have given up and continued elsewhere. If it passed on a removal
then, it would remove what those clients have written since. Nor may a node blame others for a silence that
was its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.runtime.clock import Clock

PAUSE_MS_MIN: Final = 3_000
RECOVERY_MS: Final = 5_000
"""For this long after a pause, a request may have waited it out in a socket."""
TICK_MS: Final = 200
STALL_MS_MIN: Final = 100
"""A tick that is this late is a stall."""
STALL_MEMORY_MS: Final = 30_000
PATIENCE_PER_STALL_MS_MAX: Final = 1_000
PATIENCE_MS_MAX: Final = 4_000


class PauseDetector:
    """Takes a gap of `threshold_ms` between two calls of `tick` for a pause. Call it every `TICK_MS`."""

    def __init__(self, clock: Clock, *, threshold_ms: int) -> None:
        self._clock = clock
        self._threshold_ms = threshold_ms
        self._ticked_ms: int | None = None
        self._resumed_ms: int | None = None
        self._stalls: deque[tuple[int, int]] = deque()
        """The end and the length of each recent stall."""
        self._stalled_ms = 0

    def tick(self) -> None:
        """Note that the process runs."""
        now_ms = self._clock.monotonic_ms()
        gap_ms = 0 if self._ticked_ms is None else now_ms - self._ticked_ms
        self._ticked_ms = now_ms
        if gap_ms >= self._threshold_ms:
            self._resumed_ms = now_ms
        if gap_ms >= TICK_MS + STALL_MS_MIN:
            self._stalls.append((now_ms, gap_ms - TICK_MS))
            self._stalled_ms += gap_ms - TICK_MS
        while self._stalls and now_ms - self._stalls[0][0] > STALL_MEMORY_MS:
            self._stalls.popleft()

    def allowance_ms(self) -> int:
        """The time to add to a timeout before blaming another process; 0 on a node that runs smoothly.

        It covers the stalls that have just ended. It also grows with their number, as Lifeguard's local health
        multiplier does, because the peers of an overloaded node are often overloaded too.
        """
        now_ms = self._catch_up()
        if not self._stalls:
            return 0
        missed_ms = sum(length_ms for end_ms, length_ms in self._stalls if now_ms - end_ms < RECOVERY_MS)
        patience_ms = sum(min(2 * length_ms, PATIENCE_PER_STALL_MS_MAX) for _, length_ms in self._stalls)
        return missed_ms + min(patience_ms, PATIENCE_MS_MAX)

    @asynccontextmanager
    async def timeout(self, timeout_ms: int) -> AsyncIterator[Callable[[], None]]:
        """Like `asyncio.timeout`, extended by the allowance. Yields a function that restarts the wait."""
        loop, began_ms = asyncio.get_running_loop(), self._clock.monotonic_ms()
        timer: asyncio.TimerHandle

        def restart() -> None:
            nonlocal began_ms
            began_ms = self._clock.monotonic_ms()

        def check() -> None:
            nonlocal timer
            left_ms = began_ms + timeout_ms + self.allowance_ms() - self._clock.monotonic_ms()
            if left_ms > 0:
                timer = loop.call_later(min(left_ms, timeout_ms) / 1000, check)
            else:
                limit.reschedule(loop.time())

        async with asyncio.timeout(None) as limit:
            timer = loop.call_later(timeout_ms / 1000, check)
            try:
                yield restart
            finally:
                timer.cancel()

    def running_ms(self) -> int:
        """A monotonic time that leaves out the stalls. It can step back by less than `STALL_MS_MIN`."""
        return self._catch_up() - self._stalled_ms

    def stop(self) -> None:
        """Expect no more ticks."""
        self._ticked_ms = None

    def _catch_up(self) -> int:
        """Return the time. After a pause, a caller can run before the next regular tick."""
        now_ms = self._clock.monotonic_ms()
        if self._ticked_ms is not None and now_ms - self._ticked_ms >= TICK_MS + STALL_MS_MIN:
            self.tick()
        return now_ms

    def _last_resumed_ms(self) -> int | None:
        self._catch_up()
        return self._resumed_ms

    def is_recovering(self) -> bool:
        """Whether a pause has just ended."""
        resumed_ms = self._last_resumed_ms()
        return resumed_ms is not None and self._clock.monotonic_ms() - resumed_ms < RECOVERY_MS

    def watch(self) -> Callable[[], bool]:
        """Return a function that tells whether the process has been paused since this call."""
        resumed_ms = self._last_resumed_ms()
        return lambda: self._last_resumed_ms() != resumed_ms


def late_request(kind: type[LogClusterError] = CoordinatorNotAvailable) -> LogClusterError:
    """Return the error for a request that is dropped after a pause."""
    return kind("the broker was paused, so the request may be outdated", hint="repeat it in a few seconds")
