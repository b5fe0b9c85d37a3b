"""Counts per broker, stored so that a query over all brokers takes a few operations.

Brokers are numbered from 0, and a set of brokers is a bit mask.
"""

from __future__ import annotations

from bisect import bisect_left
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
    """How often each broker occurs. Element `n` of the list is the set of brokers with a count above `n`."""

    __slots__ = ("_above",)

    def __init__(self, brokers: Iterable[int] = ()) -> None:
        self._above: list[int] = []
        for broker, count in Counter(brokers).items():
            self.set_initial(broker, count)

    def set_initial(self, broker: int, count: int) -> None:
        """Set the count of a broker whose count is 0."""
        above, bit = self._above, 1 << broker
        above.extend([0] * (count - len(above)))
        for level in range(count):
            above[level] |= bit

    @property
    def highest(self) -> int:
        """The highest count."""
        return len(self._above)

    def count(self, broker: int) -> int:
        """Return the count of a broker."""
        return self.highest_of(1 << broker)

    def highest_of(self, brokers: int) -> int:
        """Return the highest count in a set."""
        return bisect_left(self._above, True, key=lambda above: not above & brokers)

    def lowest_of(self, brokers: int) -> int:
        """Return the lowest count in a set that is not empty."""
        return bisect_left(self._above, True, key=lambda above: above & brokers != brokers)

    def below(self, count: int) -> int:
        """Return the brokers with a lower count. The set is infinite, so intersect it with another."""
        if count <= 0:
            return 0
        return ~self._above[count - 1] if count <= len(self._above) else -1

    def least(self, brokers: int) -> int:
        """Return the brokers of a set that have its lowest count."""
        return brokers & self.below(self.lowest_of(brokers) + 1)

    def most(self, brokers: int) -> int:
        """Return the brokers of a set that have its highest count."""
        return brokers & ~self.below(self.highest_of(brokers))

    def increment(self, broker: int) -> None:
        """Add one to the count of a broker."""
        level = self.count(broker)
        if level == len(self._above):
            self._above.append(0)
        self._above[level] |= 1 << broker

    def decrement(self, broker: int) -> None:
        """Subtract one from the count of a broker."""
        self._above[self.count(broker) - 1] ^= 1 << broker
        if not self._above[-1]:
            self._above.pop()
