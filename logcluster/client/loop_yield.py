"""When the event loop gets its turn while an application takes records that are ready.

Handing out a record that is there waits for nothing, so a loop over ready records would keep the event loop, and with
it fetches, commits and heartbeats, for as long as there are any. Looking at the clock for every record would cost a
tenth of the throughput; so records go out in runs between two looks, and a run is as long as the application is quick.
"""

from __future__ import annotations

from typing import Final

from logcluster.runtime.clock import Clock

LOOP_HELD_MS_MAX: Final = 10
"""So long records go out, and their bodies run, without a turn for the rest of the program."""
RUN_RECORDS_MAX: Final = 32
"""Also how many slow records may come in a row until it is noticed that they are slow."""


class LoopYield:
    """One application's; every look costs one reading of the clock.

    Attributes:
        run: how many records to deliver before the next look.
        looked_ms: the time of the last look.
    """

    __slots__ = ("_clock", "_ran_ms", "looked_ms", "run")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.run = 1
        self.looked_ms = self._ran_ms = clock.monotonic_ms()

    def is_turn_due(self) -> bool:
        """Look at the clock: must others have a turn before the next record?"""
        now_ms = self._clock.monotonic_ms()
        # Two readings within the same millisecond or across its end say the same: quick.
        self.run = min(2 * self.run, RUN_RECORDS_MAX) if now_ms - self.looked_ms <= 1 else 1
        self.looked_ms = now_ms
        return now_ms - self._ran_ms >= LOOP_HELD_MS_MAX

    def loop_ran(self) -> None:
        """The others have had their turn a moment ago."""
        self.looked_ms = self._ran_ms = self._clock.monotonic_ms()
