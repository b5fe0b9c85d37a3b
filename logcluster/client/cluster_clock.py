"""The cluster time as a client knows it, so that the clock of an application's machine cannot expire records."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.runtime.clock import Clock

TOLERANCE_MS: Final = 5_000


class ClusterClock:
    """Shows the machine's clock, unless the last metadata response contradicted it.

    Attributes:
        now_ms: returns the milliseconds since the Unix epoch. It is bound directly, because every record needs it.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.now_ms: Callable[[], int] = clock.now_ms

    def compare(self, time_ms: int, *, asked_ms: int) -> None:
        """Take a broker's time, or 0 if it gave none. The request began at `asked_ms` by the machine's clock."""
        if time_ms:
            agrees = asked_ms - TOLERANCE_MS <= time_ms <= self._clock.now_ms() + TOLERANCE_MS
            # The monotonic clock stays right when the machine's clock is corrected.
            monotonic_ms = self._clock.monotonic_ms
            offset_ms = time_ms - monotonic_ms()
            self.now_ms = self._clock.now_ms if agrees else lambda: monotonic_ms() + offset_ms
