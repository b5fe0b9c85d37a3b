"""Monotonic sums of counters whose owners are added and removed.

When a partition leaves this broker, a plain sum over partitions would decrease, and Prometheus would interpret that as
a counter reset. These totals instead add each owner's increase since the previous sample. Increments between the last
sample and the removal of an owner are lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable


class RunningTotals[Owner]:
    """Totals of several counters over all owners.

    Args:
        read: returns the counters of one owner, always the same number of them. Each one increases or restarts at 0.

    Attributes:
        totals: the values at the last sample; empty until there has been an owner.
    """

    def __init__(self, read: Callable[[Owner], tuple[int, ...]]) -> None:
        self.read = read
        self.last: dict[int, tuple[Owner, tuple[int, ...]]] = {}
        self.totals: list[int] = []

    def begin(self) -> Look[Owner]:
        """Begin to look; the owners may be handed over in parts."""
        return Look(self)

    def look(self, owners: Iterable[Owner]) -> list[int]:
        """Take in what these owners have counted; returns the totals, empty before there was any owner."""
        look = self.begin()
        look.add(owners)
        look.end()
        return list(self.totals)


class Look[Owner]:
    """One sample of all owners: `add` each, then call `end`. The totals do not change until then."""

    def __init__(self, totals: RunningTotals[Owner]) -> None:
        self._totals = totals
        self._latest: dict[int, tuple[Owner, tuple[int, ...]]] = {}
        self._counted: list[int] = list(totals.totals)

    def add(self, owners: Iterable[Owner]) -> None:
        """Take in what these have counted."""
        read, last, latest = self._totals.read, self._totals.last, self._latest
        for owner in owners:
            values = read(owner)
            # The owner is kept beside its id, so that no other object can get the same one.
            known = last.get(id(owner))
            if known is not None and known[1] == values:
                latest[id(owner)] = known
                continue
            before = (0,) * len(values) if known is None else known[1]
            if not self._counted:
                self._counted = [0] * len(values)
            for index, (value, earlier) in enumerate(zip(values, before, strict=True)):
                # Below the last value: the owner has begun anew.
                self._counted[index] += value - earlier if value >= earlier else value
            latest[id(owner)] = (owner, values)

    def end(self) -> None:
        """That was all."""
        self._totals.last, self._totals.totals = self._latest, self._counted
