"""Counts per broker, stored so that a query over all brokers takes a few operations.

Brokers are numbered from 0, and a set of brokers is a bit mask.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator


def members(brokers: int) -> Iterator[int]:
    """Yield the brokers of a set in ascending order."""
    while brokers:
        lowest = brokers & -brokers
        yield lowest.bit_length() - 1
        brokers ^= lowest


def first(brokers: int) -> int:
    """Return the lowest broker of a set that is not empty."""
    return (brokers & -brokers).bit_length() - 1


class Tally:
    """How often each broker occurs.

    Element `n` of the list is the set of brokers with a count of at most `n`. These sets only grow with `n`, so their
    intersections with a given set are sorted numbers, which can be searched by bisection.
    """

    __slots__ = ("_at_most",)

    def __init__(self, brokers: Iterable[int] = ()) -> None:
        self._at_most: list[int] = []
        for broker, count in Counter(brokers).items():
            self.set_initial(broker, count)

    def set_initial(self, broker: int, count: int) -> None:
        """Set the count of a broker whose count is 0."""
        at_most, bit = self._at_most, 1 << broker
        if count > len(at_most):
            at_most.extend([-1] * (count - len(at_most)))
        for level in range(count):
            at_most[level] ^= bit

    @property
    def highest(self) -> int:
        """The highest count."""
        return len(self._at_most)

    def count(self, broker: int) -> int:
        """Return the count of a broker."""
        return bisect_right(self._at_most, 0, key=(1 << broker).__and__)

    def highest_of(self, brokers: int) -> int:
        """Return the highest count in a set."""
        return bisect_left(self._at_most, brokers, key=brokers.__and__)

    def lowest_of(self, brokers: int) -> int:
        """Return the lowest count in a set that is not empty."""
        return bisect_right(self._at_most, 0, key=brokers.__and__)

    def below(self, count: int) -> int:
        """Return the brokers with a lower count. The set is infinite, so intersect it with another."""
        if count <= 0:
            return 0
        return self._at_most[count - 1] if count <= len(self._at_most) else -1

    def least(self, brokers: int) -> int:
        """Return the brokers of a set that have its lowest count."""
        level = bisect_right(self._at_most, 0, key=brokers.__and__)
        return brokers & self._at_most[level] if level < len(self._at_most) else brokers

    def most(self, brokers: int) -> int:
        """Return the brokers of a set that have its highest count."""
        return brokers & ~self.below(self.highest_of(brokers))

    def increment(self, broker: int) -> None:
        """Add one to the count of a broker."""
        level = self.count(broker)
        if level == len(self._at_most):
            self._at_most.append(-1)
        self._at_most[level] ^= 1 << broker

    def decrement(self, broker: int) -> None:
        """Subtract one from the count of a broker."""
        self._at_most[self.count(broker) - 1] ^= 1 << broker
        if self._at_most[-1] == -1:
            self._at_most.pop()
