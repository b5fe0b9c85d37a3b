"""The cluster time as a client knows it, so that the clock of an application's machine cannot expire records."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.runtime.clock import Clock, wall_offset_ms

TOLERANCE_MS: Final = 5_000


class ClusterClock:
    """Shows the machine's clock, unless the last metadata response contradicted it.

    Attributes:
        now_ms: returns the milliseconds since the Unix epoch. It is bound directly, because every record needs it.
        floor_ms: a time from `now_ms` below this shows that the machine's clock has jumped back.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.now_ms: Callable[[], int] = clock.now_ms
        self.floor_ms = 0
        self._offset_ms: int | None = None

    def compare(self, time_ms: int, *, asked_ms: int) -> None:
        """Take a broker's time, or 0 if it gave none. The request began at `asked_ms` by the machine's clock."""
        if time_ms:
            agrees = asked_ms - TOLERANCE_MS <= time_ms <= self._clock.now_ms() + TOLERANCE_MS
            # The monotonic clock stays right when the machine's clock is corrected.
            monotonic_ms = self._clock.monotonic_ms
            offset_ms = time_ms - monotonic_ms()
            self.now_ms = self._clock.now_ms if agrees else lambda: monotonic_ms() + offset_ms
            self.floor_ms, self._offset_ms = asked_ms - TOLERANCE_MS if agrees else 0, offset_ms - wall_offset_ms()

    def stamp_ms(self) -> int:
        """The time from which a record counts its age. A jump back since the last response does not move it."""
        return max(self._candidates())

    def expiry_ms(self) -> int:
        """The time by which records expire. A jump forward since the last response does not move it."""
        return min(self._candidates())

    def _candidates(self) -> tuple[int, int]:
        """Either may be right, because the monotonic clock stands still while the machine is suspended."""
        now_ms = self.now_ms()
        if self._offset_ms is None:
            return now_ms, now_ms
        steady_ms = self._clock.monotonic_ms() + self._offset_ms + wall_offset_ms()
        return now_ms, now_ms if abs(steady_ms - now_ms) <= 2 * TOLERANCE_MS else steady_ms
