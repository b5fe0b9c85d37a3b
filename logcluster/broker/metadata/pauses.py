"""Detects pauses of this process.

A paused broker wakes up with requests whose clients have given up and continued elsewhere. If it passed on a removal
then, it would remove what those clients have written since.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.runtime.clock import Clock

PAUSE_MS_MIN: Final = 3_000
RECOVERY_MS: Final = 5_000
"""For this long after a pause, a request may have waited it out in a socket."""


class PauseDetector:
    """Takes a gap of `threshold_ms` between two calls of `tick` for a pause."""

    def __init__(self, clock: Clock, *, threshold_ms: int) -> None:
        self._clock = clock
        self._threshold_ms = threshold_ms
        self._ticked_ms: int | None = None
        self._resumed_ms: int | None = None

    def tick(self) -> None:
        """Note that the process runs."""
        now_ms = self._clock.monotonic_ms()
        if self._ticked_ms is not None and now_ms - self._ticked_ms >= self._threshold_ms:
            self._resumed_ms = now_ms
        self._ticked_ms = now_ms

    def stop(self) -> None:
        """Expect no more ticks."""
        self._ticked_ms = None

    def _last_resumed_ms(self) -> int | None:
        if self._ticked_ms is not None:
            self.tick()  # after a pause, a request can run before the next regular tick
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
