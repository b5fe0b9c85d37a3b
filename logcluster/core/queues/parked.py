"""Holds records that wait for long in compressed pages, at about ten bytes each. `parking` decides which ones."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import groupby
from typing import Final

from logcluster.core.queues import pages
from logcluster.core.queues.length_limits import Length, RecordSizes
from logcluster.core.queues.page_indexes import PageKeys, PageTimes
from logcluster.core.queues.pages import PAGE_BASE, Row, decode_page, encode_page, mask_of, offsets_of
from logcluster.model.queues import QueueRecordState

_PAGE_SIZE_BYTES: Final = 900
"""The objects and index entries of a page, without its data."""
_KEY_SIZE_BYTES: Final = 9


class _Page:
    __slots__ = ("data", "first_ms", "mask", "measured", "retimed_count", "times")

    def __init__(self, retimed_count: int) -> None:
        self.data = b""
        self.mask = self.first_ms = 0
        self.times = array("I")
        """The ends of the delays, sorted and relative to `first_ms`."""
        self.retimed_count = retimed_count
        self.measured: tuple[RecordSizes, Length] | None = None

    @property
    def size_bytes(self) -> int:
        return len(self.data) + len(self.times) * self.times.itemsize


class ParkedRecords:
    """The parked records of one queue partition. Only one page at a time is decoded.

    Attributes:
        due, expiring: when a record of each page may become available, and may expire. The times can be too early.
        keys: empty without key order.
        changed: the pages that the next write must contain.
        wall_ms: the time by which `delayed_count` counts.
    """

    def __init__(self, states: Iterable[QueueRecordState], *, is_ordered: bool) -> None:
        self.count = self.wall_ms = self._latest_since_ms = self._size_bytes = 0
        self.due, self.expiring, self.keys = PageTimes(), PageTimes(), PageKeys()
        self._is_ordered = is_ordered
        self._pages: dict[int, _Page] = {}
        self._numbers: list[int] = []
        self._retimings: list[Callable[[Row], int]] = []
        self._number, self._is_encoded = -1, True
        self._rows: dict[int, Row] = {}
        self._key_counts: Counter[int | None] = Counter()
        self.changed: set[int] = set()
        self._writing: set[int] = set()
        for state in states:
            rows = decode_page(number := state.offset - PAGE_BASE, state.page)
            self._index(number, rows)
            self._store(self._pages[number], rows, state.page)
            self._latest_since_ms = max(self._latest_since_ms, *[row.since_ms for row in rows.values()])
        self._stored = set(self._pages)

    def __contains__(self, offset: int) -> bool:
        page = self._pages.get(offset // pages.PAGE_LENGTH)
        return page is not None and page.mask >> offset % pages.PAGE_LENGTH & 1 == 1

    @property
    def size_bytes(self) -> int:
        """The approximate memory in use."""
        return self._size_bytes + _PAGE_SIZE_BYTES * len(self._pages) + _KEY_SIZE_BYTES * self.keys.count

    @property
    def delayed_count(self) -> int:
        self._encode()
        wall_ms = self.wall_ms
        return sum([len(one.times) - bisect_right(one.times, wall_ms - one.first_ms) for one in self._pages.values()])

    def offsets(self, from_offset: int, count_max: int) -> list[int]:
        """The lowest offsets from this one on."""
        found: list[int] = []
        for index in range(bisect_left(self._numbers, from_offset // pages.PAGE_LENGTH), len(self._numbers)):
            if len(found) >= count_max:
                break
            offsets = offsets_of(self._numbers[index], self._pages[self._numbers[index]].mask)
            found += offsets[bisect_left(offsets, from_offset) :]
        return found[:count_max]

    def row(self, offset: int) -> Row:
        return self.rows(offset // pages.PAGE_LENGTH)[offset]

    def has_earlier(self, key: int | None, offset: int) -> bool:
        """Whether key order puts a parked record before this one."""
        number, own_number = self.keys.first(key), offset // pages.PAGE_LENGTH
        if number != own_number:
            return number is not None and number < own_number
        return any(row.key_hash == key and other < offset for other, row in self.rows(own_number).items())

    def measure(self, sizes: RecordSizes, missing: list[int]) -> Length:
        """Measure the records below `sizes.end_offset`, and add those of unknown size to `missing`."""
        count = size_bytes = 0
        for number, page in self._pages.items():
            if page.measured is not None and page.measured[0] is sizes:
                length = page.measured[1]
            else:
                found = {one: sizes.size_of(one) for one in offsets_of(number, page.mask) if one < sizes.end_offset}
                missing += [offset for offset, size in found.items() if size is None]
                length = Length(len(found), sum(filter(None, found.values())))
                if len(found) == page.mask.bit_count() and None not in found.values():
                    page.measured = sizes, length
            count, size_bytes = count + length.record_count, size_bytes + length.size_bytes
        return Length(count, size_bytes)

    # The decoded page.

    def rows(self, number: int) -> Mapping[int, Row]:
        """The records of a page, in no particular order."""
        if number != self._number:
            self._encode()
            page = self._pages.get(number)
            self._number, self._rows = number, {} if page is None else decode_page(number, page.data)
            if self._is_ordered:
                self._key_counts = Counter([row.key_hash for row in self._rows.values()])
            if page is not None:
                self._apply_retimings(page)
        return self._rows

    def _apply_retimings(self, page: _Page) -> None:
        for shift_of in self._retimings[page.retimed_count :]:
            for offset, row in self._rows.items():
                if row.not_before_ms and (by_ms := shift_of(row)):
                    self._rows[offset] = Row(max(1, row.not_before_ms + by_ms), row.since_ms + by_ms, *row[2:])
                    self._change()
        page.retimed_count = len(self._retimings)

    def compact(self) -> None:
        """Free the decoded page."""
        self.rows(-1)

    def _change(self) -> None:
        self.changed.add(self._number)
        self._is_encoded = False

    def _encode(self) -> None:
        if not self._is_encoded and self._rows:
            self._store(self._pages[self._number], self._rows, encode_page(self._rows))
        self._is_encoded = True

    def _store(self, page: _Page, rows: Mapping[int, Row], data: bytes) -> None:
        times = sorted([row.not_before_ms for row in rows.values() if row.not_before_ms]) or [0]
        self._size_bytes -= page.size_bytes
        page.data, page.first_ms = data, (first_ms := times[0])
        page.times = array("I" if times[-1] - first_ms < 2**32 else "Q", [time_ms - first_ms for time_ms in times])
        self._size_bytes += page.size_bytes

    # Changes.

    def add(self, rows: Mapping[int, Row]) -> None:
        """Add records that are not parked."""
        for number, offsets in groupby(sorted(rows), lambda offset: offset // pages.PAGE_LENGTH):
            added = {offset: rows[offset] for offset in offsets}
            self.rows(number)
            self._rows.update(added)
            if self._is_ordered:
                self._key_counts.update([row.key_hash for row in added.values()])
            self._index(number, added)
            self._change()

    def _index(self, number: int, rows: Mapping[int, Row]) -> None:
        if (page := self._pages.get(number)) is None:
            page = self._pages[number] = _Page(len(self._retimings))
            insort(self._numbers, number)
        page.mask, page.measured = page.mask | mask_of(rows), None
        self.count += len(rows)
        self.due.lower(number, min([row.not_before_ms for row in rows.values()]))
        if expiries := [row.expires_at_ms for row in rows.values() if row.expires_at_ms]:
            self.expiring.lower(number, min(expiries))
        for key in dict.fromkeys([row.key_hash for row in rows.values()]) if self._is_ordered else ():
            if key is not None:
                self.keys.add(key, number)

    def pop(self, offset: int) -> Row:
        """Remove a parked record."""
        self.rows(number := offset // pages.PAGE_LENGTH)
        row, page = self._rows.pop(offset), self._pages[number]
        page.mask, page.measured = page.mask ^ 1 << offset % pages.PAGE_LENGTH, None
        self.count -= 1
        self._change()
        if self._is_ordered and row.key_hash is not None:
            self._key_counts[row.key_hash] -= 1
            if not self._key_counts[row.key_hash]:
                self.keys.remove(row.key_hash, number)
        if not page.mask:
            self._remove_page(number)
        return row

    def _remove_page(self, number: int) -> None:
        page = self._pages.pop(number)
        del self._numbers[bisect_left(self._numbers, number)]
        self.count -= page.mask.bit_count()
        self._size_bytes -= page.size_bytes
        self.due.discard(number)
        self.expiring.discard(number)
        self.changed.add(number)

    def drop_below(self, end_offset: int) -> int:
        """Remove the records below an offset, and return their number."""
        if not self.count or self.offsets(0, 1)[0] >= end_offset:
            return 0
        count = self.count
        self.compact()
        if not self.offsets(end_offset, 1):
            self.keys, end_offset = PageKeys(), PAGE_BASE
        for number in self._numbers[: bisect_right(self._numbers, end_offset // pages.PAGE_LENGTH)]:
            if not self.keys.count and number < end_offset // pages.PAGE_LENGTH:
                self._remove_page(number)
            else:
                dropped = [offset for offset in self.rows(number) if offset < end_offset]
                self.wake_keys(dict.fromkeys([self.pop(offset).key_hash for offset in dropped]))
        return count - self.count

    def wake_keys(self, keys: Iterable[int | None]) -> None:
        """The first parked records of these keys may no longer wait for an earlier one."""
        for key in keys:
            if (number := self.keys.first(key)) is not None:
                self.due.lower(number, self.wall_ms)

    def set_expiry(self, offset: int, expires_at_ms: int) -> None:
        row = self.row(offset)
        self._rows[offset] = row._replace(expires_at_ms=expires_at_ms)
        self._change()
        self.expiring.lower(self._number, expires_at_ms)

    def set_delay(self, offset: int, not_before_ms: int, since_ms: int) -> None:
        row = self.row(offset)
        self._rows[offset] = row._replace(not_before_ms=not_before_ms, since_ms=since_ms)
        self._change()
        self.due.lower(self._number, not_before_ms)

    def bound_delays(self, wall_ms: int) -> None:
        """Let no stored delay begin later than now."""
        self.wall_ms = wall_ms
        if self._latest_since_ms > wall_ms:
            self.retime(lambda row: wall_ms - row.since_ms if wall_ms < row.since_ms < row.not_before_ms else 0)

    def retime(self, shift_of: Callable[[Row], int]) -> None:
        """Move each delay by its own amount. The pages are changed one by one, when they are next decoded."""
        if self.count:
            self.compact()
            self._retimings.append(shift_of)
            for number in self._numbers:
                self.due.lower(number, 0)

    # Persistence.

    def take_changes(self) -> tuple[tuple[QueueRecordState, ...], tuple[int, ...]]:
        """Take the changed pages and the removed ones for a write."""
        self._encode()
        self._writing, self.changed = self.changed, set()
        present = sorted([number for number in self._writing if number in self._pages])
        removed = sorted(self._writing.difference(present) & self._stored)
        self._stored.update(present)
        states = [QueueRecordState(offset=PAGE_BASE + number, page=self._pages[number].data) for number in present]
        return tuple(states), tuple([PAGE_BASE + number for number in removed])

    def end_write(self, *, is_written: bool) -> None:
        if not is_written:
            self.changed |= self._writing
        while self._writing:
            if (number := self._writing.pop()) not in self._pages and number not in self.changed:
                self._stored.discard(number)
