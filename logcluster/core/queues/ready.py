"""Records that are available for delivery, in delivery order."""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import filterfalse, islice
from typing import Final

_MARKED_MIN: Final = 1_024


class ReadyRecords:
    """A FIFO of offsets.

    An offset that is removed from the middle is only marked, and is dropped when it reaches the head.
    """

    __slots__ = ("_marked", "_row")

    def __init__(self) -> None:
        self._row: deque[int] = deque()
        self._marked: set[int] = set()

    def __len__(self) -> int:
        return len(self._row) - len(self._marked)

    def __iter__(self) -> Iterator[int]:
        return filterfalse(self._marked.__contains__, self._row)  # mypyc would turn a generator into a list

    def first_few(self, count: int) -> list[int]:
        """The records that would be taken next."""
        return list(islice(self, count))

    def add(self, offsets: Iterable[int]) -> None:
        """Put them last; none of them is there."""
        if self._marked:
            offsets = self._unmark(offsets)
        self._row.extend(offsets)

    def add_first(self, offsets: Iterable[int]) -> None:
        """Put them first; none of them is there."""
        if self._marked:
            offsets = self._unmark(offsets)
        self._row.extendleft(sorted(offsets, reverse=True))

    def add_in_place(self, offsets: Iterable[int]) -> None:
        """Insert them by offset, so that an ascending row stays ascending; none of them is there."""
        row = self._row
        added = sorted(self._unmark(offsets))
        if added and (not row or added[0] > row[-1]):
            row.extend(added)
            return
        for offset in reversed(added):
            if offset > row[0]:
                insort(row, offset)
            else:
                row.appendleft(offset)

    def _unmark(self, offsets: Iterable[int]) -> list[int]:
        """What is still in the row has its old place again; returns the others."""
        found = []
        for offset in offsets:
            if offset in self._marked:
                self._marked.remove(offset)
            else:
                found.append(offset)
        return found

    def remove(self, offset: int) -> None:
        """Take out one that is there."""
        self._marked.add(offset)
        if len(self._marked) > _MARKED_MIN and 2 * len(self._marked) > len(self._row):
            # Without workers nothing ever comes to the front.
            self._row, self._marked = deque(self), set()

    def take(self, count: int) -> list[int]:
        """Take up to `count` from the front."""
        row, marked = self._row, self._marked
        if not marked:
            pop = row.popleft
            return [pop() for _ in range(min(count, len(row)))]
        taken: list[int] = []
        while row and len(taken) < count:
            offset = row.popleft()
            if offset in marked:
                marked.remove(offset)
            else:
                taken.append(offset)
        return taken
