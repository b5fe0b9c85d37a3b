"""Finds runs of records with the same layout, which can be validated and decoded without visiting each record.

Producers often write runs of consecutive records with the same layout. The layout of such a run is parsed once, and
verified for the other records by comparing one byte position across all of them at a time. A few calls then extract all
keys or values. Records that differ in layout, have headers or are otherwise unusual go to the compiled reader.

Invariant: a run is used only if the reader would return the same result for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from itertools import chain, repeat
from struct import Struct, iter_unpack, unpack
from typing import Any, Final, NamedTuple, TypeVar

from logcluster.record.compression import Buffer
from logcluster.record.header import BatchHeader, TimestampType
from logcluster.record.varint import read_varint

Headers = list[tuple[str, bytes | None]]
Row = TypeVar("Row", bound=tuple[Any, ...])

RUN_RECORDS_MIN: Final = 16
"""Fewer are read faster one by one."""
_BLOCK_RECORDS: Final = 8192
"""So many offsets differ in the first two bytes only."""
_OFFSETS_1: Final = bytes(range(0, 128, 2))
_OFFSETS_LOW: Final = bytes(0x80 | (2 * delta & 0x7F) for delta in range(64)) * (_BLOCK_RECORDS // 64)
_OFFSETS_HIGH: Final = bytes(delta // 64 for delta in range(_BLOCK_RECORDS))
_OFFSETS_MIDDLE: Final = bytes(0x80 | high for high in _OFFSETS_HIGH)
_TIME_BYTES_MAX: Final = 4
_CONTINUED: Final = bytes(range(0x80, 0x100))
"""All bytes of a number but its last one are of these."""
_TOGETHER: Final = 32
_new: Final[Any] = tuple.__new__
_NULL: Final = 1
"""A length of -1."""


class _Layout(NamedTuple):
    """The positions of a record's fields, relative to its start."""

    size_bytes: int
    time: int
    offset: int
    key_length: int
    key: int
    value_length: int
    value: int
    delta: int
    """Its offset, counted from the batch's."""
    time_delta_ms: int


class _Times(NamedTuple):
    """Encoded times of one length: the first byte of all of them, the second byte, and so on."""

    columns: list[bytes]
    base_ms: int

    def part(self, begin: int, end: int) -> _Times:
        """Some of them."""
        return _Times([column[begin:end] for column in self.columns], self.base_ms)

    def decode(self) -> Sequence[int]:
        """In ms."""
        numbers: Sequence[int] = self.columns[0]
        if len(self.columns) > 1:
            joined = bytearray(len(numbers) * _TIME_BYTES_MAX)
            for at, column in enumerate(self.columns):
                joined[at::_TIME_BYTES_MAX] = column
            numbers = unpack(f"<{len(numbers)}I", joined)
        times = {  # few, because they are milliseconds
            number: self.base_ms + read_varint(number.to_bytes(_TIME_BYTES_MAX + 1, "little"), 0)[0]
            for number in set(numbers)
        }
        return list(map(times.__getitem__, numbers))


class Run:
    """Consecutive records with the same layout. Each column is decoded on first use."""

    __slots__ = ("_layout", "_records", "_times", "offsets")

    has_headers: Final = False

    def __init__(self, offsets: range, records: memoryview, layout: _Layout, times: int | _Times) -> None:
        self.offsets = offsets
        self._records = records
        self._layout = layout
        self._times = times
        """One for all, or of each."""

    def part(self, begin: int, end: int) -> Run:
        """Some of them."""
        size_bytes = self._layout.size_bytes
        records = self._records[begin * size_bytes : end * size_bytes]
        times = self._times if isinstance(self._times, int) else self._times.part(begin, end)
        return Run(self.offsets[begin:end], records, self._layout, times)

    def select(self, is_wanted: Callable[[Headers], bool]) -> Run:
        """Those without headers, or whose headers are such that they are wanted."""
        return self

    def timestamps(self) -> Iterable[int]:
        """In ms."""
        return repeat(self._times, len(self.offsets)) if isinstance(self._times, int) else self._times.decode()

    @property
    def has_keys(self) -> bool:
        """Whether the records have keys; either all or none of them do."""
        return self._records[self._layout.key_length] != _NULL

    def time_range(self) -> tuple[int, int] | None:
        """The oldest and newest timestamp, or None if the reader's 64-bit arithmetic might give another result."""
        times = (self._times,) if isinstance(self._times, int) else set(self._times.decode())
        oldest_ms, newest_ms = min(times), max(times)
        is_short = self._layout.offset - self._layout.time <= _TIME_BYTES_MAX
        return (oldest_ms, newest_ms) if is_short and 0 <= oldest_ms <= newest_ms < 2**63 else None

    def keys(self) -> Iterable[bytes | None]:
        """None where a record has none."""
        return self._cut(self._layout.key_length, self._layout.key, self._layout.value_length)

    def values(self) -> Iterable[bytes | None]:
        """None where a record is a tombstone."""
        return self._cut(self._layout.value_length, self._layout.value, self._layout.size_bytes - 1)

    def headers(self) -> Iterable[Headers]:
        """An empty list for each record: its user may add to it."""
        return map(list.copy, repeat([], len(self.offsets)))

    def rows(self, kind: type[Row], topic: str, partition: int) -> Iterable[Row]:
        """As named tuples of topic, partition, offset, time in ms, key, value and headers."""
        columns = self.offsets, self.timestamps(), self.keys(), self.values(), self.headers()
        return map(_new, repeat(kind), zip(repeat(topic), repeat(partition), *columns))

    def _cut(self, length: int, begin: int, end: int) -> Iterable[bytes | None]:
        """The same part of every record."""
        records, size_bytes = self._records, self._layout.size_bytes
        if not self.offsets or records[length] == _NULL:
            return repeat(None, len(self.offsets))
        one = f"{begin}x{end - begin}s{size_bytes - end}x"
        parts: Iterable[tuple[bytes, ...]] = ()
        if len(records) >= _TOGETHER * size_bytes:
            many = _many(one)
            whole = len(records) // many.size * many.size
            parts = many.iter_unpack(records[:whole])
            records = records[whole:]
        return chain.from_iterable(chain(parts, iter_unpack(one, records)))


def next_run(records: Buffer, start: int, count: int, header: BatchHeader) -> tuple[Run, int] | None:
    """The records from `start` on that are laid out like the first, and where they end; None: too few."""
    try:
        layout = _layout_at(records, start)
    except IndexError, ValueError:
        return None
    if layout is None:
        return None
    count = min(count, (len(records) - start) // layout.size_bytes)
    count = _count_alike(records, start, count, layout)
    count = _count_offsets(records, start, count, layout)
    if count < RUN_RECORDS_MIN:
        return None
    times = _times(records, start, count, layout, header.base_timestamp_ms)
    if times is None:
        return None
    if header.timestamp_type == TimestampType.LOG_APPEND_TIME:
        times = header.max_timestamp_ms
    end = start + count * layout.size_bytes
    first_offset = header.base_offset + layout.delta
    return Run(range(first_offset, first_offset + count), memoryview(records)[start:end], layout, times), end


def _layout_at(records: Buffer, start: int) -> _Layout | None:
    """How the record at `start` is laid out; None if it is unusual.

    Raises:
        IndexError, ValueError: it is damaged.
    """
    length, attributes = read_varint(records, start)
    end = attributes + length
    if length <= 0 or end > len(records) or records[attributes]:
        return None
    time_delta_ms, offset = read_varint(records, attributes + 1)
    delta, key_length = read_varint(records, offset)
    size_bytes, key = read_varint(records, key_length)
    value_length = key + max(size_bytes, 0)
    if size_bytes < 0 and records[key_length] != _NULL:
        return None
    size_bytes, value = read_varint(records, value_length)
    if size_bytes < 0 and records[value_length] != _NULL:
        return None
    if value + max(size_bytes, 0) != end - 1 or records[end - 1] or delta < 0:
        return None
    return _Layout(
        end - start,
        attributes + 1 - start,
        offset - start,
        key_length - start,
        key - start,
        value_length - start,
        value - start,
        delta,
        time_delta_ms,
    )


def _count_alike(records: Buffer, start: int, count: int, layout: _Layout) -> int:
    """How many records have the same lengths as the first, and no attributes and headers."""
    size_bytes = layout.size_bytes
    for place in (
        *range(layout.time),
        *range(layout.key_length, layout.key),
        *range(layout.value_length, layout.value),
        size_bytes - 1,
    ):
        begin = start + place
        column = bytes(records[begin : start + count * size_bytes : size_bytes])
        first = column[:1]
        if column != first * count:
            count -= len(column.lstrip(first))
    return count


def _count_offsets(records: Buffer, start: int, count: int, layout: _Layout) -> int:
    """As many records as follow one another without a gap, and have offsets of one length; or none."""
    size_bytes, delta, place = layout.size_bytes, layout.delta, start + layout.offset
    width = layout.key_length - layout.offset
    if width == 1:
        expected = [_OFFSETS_1[delta : delta + count]]
    else:
        block, delta = divmod(delta, _BLOCK_RECORDS)
        expected = [_OFFSETS_LOW[delta : delta + count], _OFFSETS_HIGH[delta : delta + count]]
        if block:
            expected = [expected[0], _OFFSETS_MIDDLE[delta : delta + count], bytes((block,)) * len(expected[0])]
            if block >= 0x80:
                return 0
    if width != len(expected):
        return 0
    count = len(expected[0])
    end = start + count * size_bytes
    is_right = all(bytes(records[place + at : end : size_bytes]) == column for at, column in enumerate(expected))
    return count if is_right else 0


def _times(records: Buffer, start: int, count: int, layout: _Layout, base_ms: int) -> int | _Times | None:
    """The times of a run, or the one that all have; None if they differ in length, or are very long."""
    size_bytes, width = layout.size_bytes, layout.offset - layout.time
    place, end = start + layout.time, start + count * size_bytes
    columns = [bytes(records[place + at : end : size_bytes]) for at in range(width)]
    if all(column == column[:1] * count for column in columns):
        return base_ms + layout.time_delta_ms
    if width > _TIME_BYTES_MAX or not columns[-1].isascii():
        return None
    if any(column.translate(None, _CONTINUED) for column in columns[:-1]):
        return None
    return _Times(columns, base_ms)


@lru_cache(maxsize=64)
def _many(one: str) -> Struct:
    """The same part of many records, which is found faster than that of one many times."""
    return Struct(one * _TOGETHER)
