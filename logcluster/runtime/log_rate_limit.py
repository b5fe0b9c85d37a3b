"""What happens often is told once in a while."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable

from logcluster.runtime.clock import Clock


class LogRateLimit:
    """Says when something that happens often may be told again, so that nobody can flood the log."""

    __slots__ = ("_clock", "_interval_ms", "_told_ms")

    def __init__(self, clock: Clock, interval_ms: int) -> None:
        self._clock = clock
        self._interval_ms = interval_ms
        self._told_ms: int | None = None

    def is_due(self) -> bool:
        """Was it not told for so long? It is told now, if so."""
        now_ms = self._clock.monotonic_ms()
        if self._told_ms is not None and now_ms - self._told_ms < self._interval_ms:
            return False
        self._told_ms = now_ms
        return True


class KeyedLogRateLimit:
    """The same for many kinds of things at once, of which there may be any number.

    Args:
        per_interval_max: of all kinds together.
    """

    __slots__ = ("_clock", "_interval_ms", "_per_interval_max", "_told_ms", "_untold")

    def __init__(self, clock: Clock, interval_ms: int, *, per_interval_max: int) -> None:
        self._clock = clock
        self._interval_ms = interval_ms
        self._per_interval_max = per_interval_max
        self._told_ms: OrderedDict[Hashable, int] = OrderedDict()
        """When, by kind; the latest is the last."""
        self._untold = 0

    def is_due(self, kind: Hashable) -> bool:
        """Was this kind not told for so long? It is told now, if so."""
        now_ms = self._clock.monotonic_ms()
        while self._told_ms and next(iter(self._told_ms.values())) <= now_ms - self._interval_ms:
            self._told_ms.popitem(last=False)
        if kind in self._told_ms or len(self._told_ms) >= self._per_interval_max:
            self._untold += 1
            return False
        self._told_ms[kind] = now_ms
        return True

    def skip(self) -> None:
        """Count something that is not to be told."""
        self._untold += 1

    def take_untold(self) -> int:
        """How many were not told since the last call."""
        untold, self._untold = self._untold, 0
        return untold
