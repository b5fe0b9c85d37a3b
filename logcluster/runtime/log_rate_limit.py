"""Rate limits for frequent log events."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable

from logcluster.runtime.clock import Clock


class LogRateLimit:
    """Allows an event to be logged once per interval, so that clients cannot flood the log."""

    __slots__ = ("_clock", "_interval_ms", "_logged_ms")

    def __init__(self, clock: Clock, interval_ms: int) -> None:
        self._clock = clock
        self._interval_ms = interval_ms
        self._logged_ms: int | None = None

    def is_due(self) -> bool:
        """Whether the event may be logged now. If so, a new interval starts."""
        now_ms = self._clock.monotonic_ms()
        if self._logged_ms is not None and now_ms - self._logged_ms < self._interval_ms:
            return False
        self._logged_ms = now_ms
        return True


class KeyedLogRateLimit:
    """Allows each of an unbounded number of event kinds to be logged once per interval.

    Args:
        per_interval_max: the limit for all kinds together.
    """

    __slots__ = ("_clock", "_interval_ms", "_logged_ms", "_per_interval_max", "_untold")

    def __init__(self, clock: Clock, interval_ms: int, *, per_interval_max: int) -> None:
        self._clock = clock
        self._interval_ms = interval_ms
        self._per_interval_max = per_interval_max
        self._logged_ms: OrderedDict[Hashable, int] = OrderedDict()
        """When each kind was last logged, oldest first."""
        self._untold = 0

    def is_due(self, kind: Hashable) -> bool:
        """Whether an event of this kind may be logged now. If so, a new interval starts for the kind."""
        now_ms = self._clock.monotonic_ms()
        while self._logged_ms and next(iter(self._logged_ms.values())) <= now_ms - self._interval_ms:
            self._logged_ms.popitem(last=False)
        if kind in self._logged_ms or len(self._logged_ms) >= self._per_interval_max:
            self._untold += 1
            return False
        self._logged_ms[kind] = now_ms
        return True

    def skip(self) -> None:
        """Count an event that is deliberately not logged."""
        self._untold += 1

    def take_untold(self) -> int:
        """The number of events suppressed since the last call."""
        untold, self._untold = self._untold, 0
        return untold
