"""Decides when to yield to the event loop while an application consumes records that are already buffered.

Delivering a buffered record never waits, so a loop over such records would block fetches, commits and heartbeats.
Reading the clock for every record would cost a tenth of the throughput. Records are therefore delivered in runs between
clock readings, and a faster application gets longer runs.
"""

from __future__ import annotations

from typing import Final

from logcluster.runtime.clock import Clock

LOOP_HELD_MS_MAX: Final = 10
"""So long records go out, and their bodies run, without a turn for the rest of the program."""
RUN_RECORDS_MAX: Final = 32
"""Also how many slow records may come in a row until it is noticed that they are slow."""


class LoopYield:
    """The yield schedule of one consumer or queue. Each check reads the clock once.

    Attributes:
        run: the number of records to deliver before the next check.
        looked_ms: the time of the last check.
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
