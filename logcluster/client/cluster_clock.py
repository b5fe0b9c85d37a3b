"""The cluster time as a client knows it, so that the clock of an application's machine cannot expire records."""

from __future__ import annotations

from typing import Final

from logcluster.runtime.clock import Clock

TOLERANCE_MS: Final = 5_000


class ClusterClock:
    """Shows the machine's clock, unless the last metadata response contradicted it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._offset_ms: int | None = None
        """From the monotonic clock, so that it stays right when the machine's clock is corrected."""

    def now_ms(self) -> int:
        """Milliseconds since the Unix epoch."""
        return self._clock.now_ms() if self._offset_ms is None else self._clock.monotonic_ms() + self._offset_ms

    def compare(self, time_ms: int, *, asked_ms: int) -> None:
        """Take a broker's time, or 0 if it gave none. The request began at `asked_ms` by the machine's clock."""
        if time_ms:
            agrees = asked_ms - TOLERANCE_MS <= time_ms <= self._clock.now_ms() + TOLERANCE_MS
            self._offset_ms = None if agrees else time_ms - self._clock.monotonic_ms()
