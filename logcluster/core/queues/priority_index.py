"""Finds the records with the highest priority among those that a queue has not read yet.

The index has three bytes for each offset from the queue's read offset to the scan offset, and eight more once a record
with a priority has a time to live. It is never stored: a new leader scans the log again.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable
from typing import Final

from logcluster.core.queues.window import Window
from logcluster.model.finished_offsets import TakenAhead

BLOCK_LENGTH: Final = 512
"""The index reports changes in units of this many offsets."""
_PRIORITY_COUNT: Final = 256


class PriorityIndex:
    """The priorities of unread records, and which of these records were taken ahead of their turn.

    A record's level is its priority, limited to the queue's maximum. Marks are kept by priority, so they stay valid
    when the maximum changes.

    Args:
        level_max: with 0, no record waits to be taken ahead.
        stored: what was taken before this index existed.

    Attributes:
        from_offset: earlier records are never taken ahead, because a former leader had already read them.
        waiting: by level above 0, the number of records that can be taken.
    """

    def __init__(self, window: Window, level_max: int, stored: TakenAhead | None) -> None:
        stored = stored or TakenAhead(0, ())
        self._window = window
        self._level_of = bytes([min(priority, level_max) for priority in range(_PRIORITY_COUNT)])
        self._base = window.read_offset
        self._priorities = bytearray()
        self._levels = bytearray()
        """The level of each record that waits; 0 for all others."""
        self._taken = bytearray()
        self._expiries: array[int] | None = None
        self._cursors: dict[int, int] = {}
        """By level, the offset below which no record waits."""
        self._marks = dict(stored.marks)
        self._taken_count = 0
        self._changed_blocks: set[int] | None = None
        self._stored_end = max(self._marks.values(), default=0)
        self._stored_open = set(stored.open_offsets)
        self._unscanned_count = stored.record_count
        self.from_offset = stored.from_offset
        self.waiting: dict[int, int] = {}

    @property
    def scan_offset(self) -> int:
        """The first offset whose priority is unknown."""
        return max(self._base + len(self._priorities), self._window.read_offset)

    @property
    def size_bytes(self) -> int:
        return 3 * len(self._priorities) + 8 * len(self._expiries or ())

    @property
    def unresolved_offset(self) -> int:
        """The scan must reach this offset to find all records that a former leader took; 0 if it has."""
        return self._stored_end if self._stored_end > self.scan_offset else 0

    def follow(self) -> None:
        """Forget the offsets that the queue has read or skipped."""
        read_offset = self._window.read_offset
        count = read_offset - self._base
        if count <= 0:
            return
        self._taken_count -= self._taken.count(1, 0, count)
        if self.waiting:
            for level, level_count in Counter(self._levels[:count].replace(b"\0", b"")).items():
                self._count(level, -level_count)
        del self._priorities[:count], self._levels[:count], self._taken[:count]
        if self._expiries is not None:
            del self._expiries[:count]
        self._base = read_offset
        if self._stored_end and read_offset >= self._stored_end:
            self._forget_stored()

    def _count(self, level: int, count: int) -> None:
        self.waiting[level] = self.waiting.get(level, 0) + count
        if not self.waiting[level]:
            del self.waiting[level]

    def _forget_stored(self) -> None:
        self._stored_end = self._unscanned_count = 0
        self._stored_open.clear()

    def extend(self, records: Iterable[tuple[int, int, int]], next_offset: int) -> list[int]:
        """Scan up to `next_offset`. Return the records that were in flight when the marks were stored.

        Args:
            records: the offset, priority and expiry time (or 0) of each record with a priority above 0.
        """
        self.follow()
        base, scan_offset, is_passed = self._base, self.scan_offset, self._window.is_passed
        if next_offset <= scan_offset:
            return []
        for column in (self._priorities, self._levels, self._taken):
            column.extend(bytes(next_offset - scan_offset))
        reopened = []
        for offset, priority, expires_at_ms in records:
            if not scan_offset <= offset < next_offset or is_passed(offset):
                continue
            self._priorities[offset - base] = priority
            if expires_at_ms:
                self._set_expiry(offset - base, expires_at_ms)
            if offset < self.from_offset:
                continue
            if offset < self._marks.get(priority, 0):
                self._taken[offset - base] = 1
                self._taken_count += 1
                self._unscanned_count -= 1
                if offset in self._stored_open:
                    self._stored_open.remove(offset)
                    reopened.append(offset)
            elif level := self._level_of[priority]:
                self._levels[offset - base] = level
                self._count(level, 1)
        if next_offset >= self._stored_end:
            self._forget_stored()
        return reopened

    def _set_expiry(self, index: int, expires_at_ms: int) -> None:
        if self._expiries is None:
            self._expiries = array("q")
        if index >= len(self._expiries):
            self._expiries.frombytes(bytes(self._expiries.itemsize * (index + 1 - len(self._expiries))))
        self._expiries[index] = expires_at_ms

    def _at(self, column: bytearray | array[int] | None, offset: int) -> int:
        return column[offset - self._base] if column and 0 <= offset - self._base < len(column) else 0

    def priority_at(self, offset: int) -> int:
        """The priority of a scanned record."""
        return self._at(self._priorities, offset)

    def expiry_at(self, offset: int) -> int:
        """The expiry time of a scanned record with a priority; 0 if it has none."""
        return self._at(self._expiries, offset)

    def level_at(self, offset: int) -> int:
        """The level of a record that waits to be taken; 0 for any other."""
        return self._at(self._levels, offset) if offset >= self._window.read_offset else 0

    def is_taken(self, offset: int) -> bool:
        """Whether an unread record was taken ahead. It may be in flight, tracked or finished."""
        return self._at(self._taken, offset) == 1

    def first_waiting(self, level: int) -> int:
        """The first record that waits at a level. There must be one."""
        self.follow()
        offset = self._base + self._levels.index(level, max(0, self._cursors.get(level, 0) - self._base))
        self._cursors[level] = offset
        return offset

    def first_few(self, count: int) -> dict[int, int]:
        """The priorities of the unread records that would be taken next, by offset."""
        self.follow()
        found: dict[int, int] = {}
        for level in sorted(self.waiting, reverse=True):
            index = self.first_waiting(level) - self._base
            while index >= 0 and len(found) < count:
                found[self._base + index] = self._priorities[index]
                index = self._levels.find(level, index + 1)
        return found

    def count_waiting(self, level: int | None, first_offset: int, last_offset: int) -> int:
        """The number of records in a range that wait at a level, or at any level."""
        begin, end = max(0, first_offset - self._base), max(0, last_offset + 1 - self._base)
        if level is not None:
            return self._levels.count(level, begin, end)
        return len(self._levels[begin:end]) - self._levels.count(0, begin, end)

    def take(self, level: int, count_max: int, *, below_offset: int | None = None) -> list[int]:
        """Take the first records that wait at a level. Those that the window has passed meanwhile are left out."""
        index = self.first_waiting(level) - self._base
        base, taken, count = self._base, [], 0
        for _ in range(min(count_max, self.waiting[level])):
            index = self._levels.index(level, index)
            if below_offset is not None and base + index >= below_offset:
                break
            count += 1
            self._levels[index] = 0
            if not self._window.is_passed(base + index):
                self._taken[index] = 1
                self._marks[self._priorities[index]] = base + index + 1
                taken.append(base + index)
        self._cursors[level] = base + index
        if self._changed_blocks is not None:
            self._changed_blocks.update([offset // BLOCK_LENGTH for offset in taken])
            if len(self._changed_blocks) > 2 * len(self._taken) // BLOCK_LENGTH + 2:
                self._changed_blocks = {block for block in self._changed_blocks if block >= base // BLOCK_LENGTH}
        self._taken_count += len(taken)
        self._count(level, -count)
        return taken

    def take_changed_blocks(self) -> set[int]:
        """The unread blocks in which `take` has taken records since the last call."""
        changed, self._changed_blocks = self._changed_blocks, set()
        return changed or set()

    def taken_flags(self, first_offset: int, end_offset: int) -> bytes:
        """For a range of unread offsets, 1 where `is_taken` holds. The result ends at the scan offset."""
        return bytes(self._taken[first_offset - self._base : max(0, end_offset - self._base)])

    def count_taken(self, end_offset: int) -> int:
        """The number of unread records below `end_offset` that were taken, except those that return at the scan."""
        self.follow()
        if end_offset < self.scan_offset:
            return self._taken.count(1, 0, max(0, end_offset - self._base))
        unscanned_count = max(0, self._unscanned_count - len(self._stored_open))
        return self._taken_count + (unscanned_count if end_offset >= self._stored_end else 0)

    def stored(self, open_offsets: Iterable[int]) -> TakenAhead | None:
        """What the next leader must know, given the taken records that are in flight; None if there is nothing."""
        self.follow()
        from_offset = max(self.from_offset, self._base)
        self._marks = {priority: offset for priority, offset in self._marks.items() if offset > from_offset}
        if not self._marks:
            return None
        return TakenAhead(
            from_offset,
            tuple(sorted(self._marks.items())),
            tuple(sorted([offset for offset in (*open_offsets, *self._stored_open) if offset >= from_offset])),
            self._taken_count + max(0, self._unscanned_count),
        )
