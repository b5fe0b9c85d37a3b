"""The ended records that wait for the router. Each target has its own backlog, so that none waits for another."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

COPIES_MAX: Final = 500_000
"""No more records are addressed while so many copies are owed."""


class Routes:
    """The records that wait for the router, and the targets that still lack their copies.

    Attributes:
        unaddressed: the records whose targets are not known yet, in the order in which they ended.
        backlogs: the records that each target lacks, in the same order. No backlog is empty.
    """

    __slots__ = ("_copy_count", "_owed", "backlogs", "unaddressed")

    def __init__(self) -> None:
        self.unaddressed: OrderedDict[int, None] = OrderedDict()
        self.backlogs: dict[str, OrderedDict[int, None]] = {}
        self._owed: dict[int, list[str]] = {}
        self._copy_count = 0

    def __len__(self) -> int:
        return len(self.unaddressed) + len(self._owed)

    def __contains__(self, offset: int) -> bool:
        return offset in self.unaddressed or offset in self._owed

    def __iter__(self) -> Iterator[int]:
        return chain(self._owed, self.unaddressed)

    @property
    def may_address(self) -> bool:
        """Whether there are records to address, and room for their copies."""
        return bool(self.unaddressed) and self._copy_count < COPIES_MAX

    def add(self, offset: int, owed_to: Sequence[str] = ()) -> None:
        """Add a record. `owed_to` has its remaining targets if a former leader has addressed it."""
        self.unaddressed[offset] = None
        if owed_to:
            self.address(offset, owed_to)

    def address(self, offset: int, targets: Sequence[str]) -> None:
        """Put an unaddressed record into the backlogs of its targets, of which there must be at least one."""
        del self.unaddressed[offset]
        self._owed[offset] = []
        self.extend(offset, targets)

    def extend(self, offset: int, targets: Sequence[str]) -> Sequence[str]:
        """Give an addressed record more targets, and return all that lack it."""
        owed = self._owed[offset]
        owed += targets
        self._copy_count += len(targets)
        for target in targets:
            if target not in self.backlogs:
                self.backlogs[target] = OrderedDict()
            self.backlogs[target][offset] = None
        return owed

    def settle(self, offset: int, target: str) -> Sequence[str] | None:
        """A target no longer needs its copy. Return the remaining targets, or None if it was owed none."""
        if offset not in self.backlogs.get(target, ()):
            return None
        self._leave(offset, target)
        remaining = self._owed[offset]
        remaining.remove(target)
        return remaining

    def discard(self, offset: int) -> None:
        """Forget a record, if it is here."""
        self.unaddressed.pop(offset, None)
        for target in self._owed.pop(offset, ()):
            self._leave(offset, target)

    def _leave(self, offset: int, target: str) -> None:
        backlog = self.backlogs[target]
        del backlog[offset]
        self._copy_count -= 1
        if not backlog:
            del self.backlogs[target]
