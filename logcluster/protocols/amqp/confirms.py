"""Tracks which published messages of a channel are stored, and coalesces their confirms."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Sequence
from operator import attrgetter
from typing import Final, TypeAlias

Confirm: TypeAlias = tuple[int, bool, bool]
"""The tag and the `multiple` flag of a confirm, and whether it is a `basic.ack` rather than a `basic.nack`."""
_FIRST_TAG: Final = attrgetter("first")


class _Run:
    """Consecutive messages that wait for the same writes."""

    __slots__ = ("first", "is_ack", "last", "waiting_count")

    def __init__(self, tag: int, waiting_count: int, is_ack: bool) -> None:
        self.first = self.last = tag
        self.waiting_count = waiting_count
        self.is_ack = is_ack


class Confirms[Write: Hashable]:
    """Numbers messages from 1. Each waits for some writes, which it usually shares with its neighbours."""

    def __init__(self) -> None:
        self.writes: dict[Write, list[_Run]] = {}
        """The unresolved writes."""
        self._tag = 0
        self._open: OrderedDict[_Run, None] = OrderedDict()
        self._done: list[_Run] = []
        self._last: _Run | None = None
        self._last_writes: Sequence[Write] = ()

    def add(self, writes: Sequence[Write]) -> Sequence[Write]:
        """Add the next message, and return the writes that the caller has to start watching."""
        self._tag += 1
        if self._last is not None and writes == self._last_writes:
            self._last.last = self._tag
            return ()
        self._last, self._last_writes = _Run(self._tag, len(writes), True), writes
        if not writes:
            self._done.append(self._last)
            return ()
        self._open[self._last] = None
        new = []
        for write in writes:
            if write not in self.writes:
                self.writes[write] = []
                new.append(write)
            self.writes[write].append(self._last)
        return new

    def resolve(self, write: Write, *, is_stored: bool) -> None:
        """Record the outcome of a write."""
        self._last = None
        for run in self.writes.pop(write):
            run.is_ack &= is_stored
            run.waiting_count -= 1
            if not run.waiting_count:
                del self._open[run]
                self._done.append(run)

    def take(self) -> tuple[list[Confirm], int, int]:
        """Return the confirms that are due, and the numbers of messages that they acknowledge and refuse.

        A message that overtakes an open one is confirmed alone, so that one slow queue does not delay the others.
        """
        done, self._done, self._last = sorted(self._done, key=_FIRST_TAG), [], None
        first_open = next(iter(self._open)).first if self._open else self._tag + 1
        confirms: list[Confirm] = []
        counts = [0, 0]
        for run in done:
            counts[run.is_ack] += run.last - run.first + 1
            if run.first > first_open:
                confirms += [(tag, False, run.is_ack) for tag in range(run.first, run.last + 1)]
            elif confirms and confirms[-1][2] == run.is_ack:
                confirms[-1] = (run.last, True, run.is_ack)
            else:
                confirms.append((run.last, run.last > run.first, run.is_ack))
        return confirms, counts[True], counts[False]
