"""The sparse index of one segment: offset to byte position, time to offset, and the aborted transactions.

About every `index_interval_bytes` one entry (offset, position, newest timestamp before it) says that the first batch at
or above `offset` begins at `position`. Kept in three flat columns in memory, so that a lookup is a bisection; written
beside the segment (`<base offset>.index`) with a checksum when the segment is closed. It is derived data: a file that
is missing, damaged or does not fit the segment's size is rebuilt from the batch headers.

    magic 4 | base offset 8 | log size 8 | next offset 8 | first timestamp 8 | newest timestamp 8 | its offset 8
    | batch count 8 | entry count 4 | offsets 8 x n | positions 8 x n | timestamps 8 x n | crc32 4     (all big endian)

In a log with transactions another magic says that these stand before the checksum:

    stable offset 8 | count of aborted transactions 4 | producer ids 8 x m | first offsets 8 x m | marker offsets 8 x m

An index without them says nothing about transactions. In such a log it is of no use: an older program has written it.

The columns grow on the event loop while a reader on another thread bisects: `append` extends the searched column last,
and truncation replaces columns instead of shrinking them.
"""

from __future__ import annotations

import struct
import sys
import zlib
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from logcluster.core.replication.aborted_transactions import AbortedTransactions

_MAGIC: Final = b"LCX2"
_MAGIC_WITH_TRANSACTIONS: Final = b"LCX3"
_HEADER: Final = struct.Struct(">4sqqqqqqqI")
_TRANSACTIONS: Final = struct.Struct(">qI")
_CRC: Final = struct.Struct(">I")


class SegmentSummary(NamedTuple):
    """The summary of a whole segment, stored with its index entries."""

    base_offset: int
    size_bytes: int
    next_offset: int
    first_timestamp_ms: int
    max_timestamp_ms: int
    max_timestamp_offset: int
    batch_count: int


class SparseIndex:
    """Entries of one segment, in the order of its batches."""

    __slots__ = ("_offsets", "_positions", "_timestamps", "aborted", "knows_transactions", "last_position")

    def __init__(self) -> None:
        self._offsets = array("q")
        self._positions = array("q")
        self._timestamps = array("q")
        self.last_position = 0
        """Position of the newest entry; 0 when there is none, as if the segment's begin were one."""
        self.aborted = AbortedTransactions()
        """Those whose markers are in the segment."""
        self.knows_transactions = True
        """Whether `aborted` says anything."""

    def append(self, offset: int, position: int, max_timestamp_before_ms: int) -> None:
        """Add an entry; each column is larger than, or for timestamps at least, that of the entry before."""
        self._positions.append(position)
        self._timestamps.append(max_timestamp_before_ms)
        self._offsets.append(offset)
        self.last_position = position

    def floor(self, offset: int) -> int:
        """The greatest known position from which a scan meets `offset` (0 when there is no entry below)."""
        offsets, positions = self._offsets, self._positions
        index = bisect_right(offsets, offset) - 1
        return positions[index] if index >= 0 else 0

    def last_position_up_to(self, position: int) -> int:
        """The greatest known position of a batch that is not beyond `position`; 0 when there is none."""
        positions = self._positions
        index = bisect_right(positions, position) - 1
        return positions[index] if index >= 0 else 0

    def offset_at(self, position: int) -> int | None:
        """The offset of the batch that begins at `position`; None when there is no entry for it, as for position 0."""
        positions, offsets = self._positions, self._offsets
        index = bisect_left(positions, position)
        return offsets[index] if index < len(offsets) and positions[index] == position else None

    def floor_for_timestamp(self, timestamp_ms: int) -> int:
        """The greatest known position before which every batch is older than `timestamp_ms`."""
        positions, timestamps = self._positions, self._timestamps
        index = bisect_left(timestamps, timestamp_ms) - 1
        return positions[index] if index >= 0 else 0

    def entries(self) -> list[tuple[int, int, int]]:
        """All entries: (offset, position, newest timestamp before)."""
        return list(zip(self._offsets, self._positions, self._timestamps, strict=True))

    def __len__(self) -> int:
        return len(self._offsets)

    def encode(self, summary: SegmentSummary, *, with_transactions: bool = False) -> bytes:
        """The bytes of the index file; without transactions, as programs read it that know none."""
        magic = _MAGIC_WITH_TRANSACTIONS if with_transactions else _MAGIC
        parts = [_HEADER.pack(magic, *summary, len(self._offsets))]
        parts.extend(map(_big_endian, (self._offsets, self._positions, self._timestamps)))
        if with_transactions:
            parts.append(_TRANSACTIONS.pack(self.aborted.stable_offset, len(self.aborted)))
            parts.extend(map(_big_endian, self.aborted.columns))
        content = b"".join(parts)
        return content + _CRC.pack(zlib.crc32(content))

    @classmethod
    def decode(cls, data: bytes) -> tuple[SparseIndex, SegmentSummary] | None:
        """Read an index file; None when it is damaged."""
        if len(data) < _HEADER.size + _CRC.size:
            return None
        content = memoryview(data)[: -_CRC.size]
        if _CRC.unpack_from(data, len(content))[0] != zlib.crc32(content):
            return None
        magic, *fields, count = _HEADER.unpack_from(data)
        end = _HEADER.size + 24 * count
        index = cls()
        index.knows_transactions = magic == _MAGIC_WITH_TRANSACTIONS
        if index.knows_transactions and len(content) >= end + _TRANSACTIONS.size:
            index.aborted.stable_offset, aborted_count = _TRANSACTIONS.unpack_from(content, end)
            begin, end = end + _TRANSACTIONS.size, end + _TRANSACTIONS.size + 24 * aborted_count
            _fill(index.aborted.columns, content[begin:end], aborted_count)
        elif magic != _MAGIC:
            return None
        if len(content) != end:
            return None
        _fill((index._offsets, index._positions, index._timestamps), content[_HEADER.size :], count)
        index.last_position = index._positions[-1] if count else 0
        return index, SegmentSummary(*fields)


def _fill(columns: Iterable[array[int]], data: memoryview, count: int) -> None:
    for number, column in enumerate(columns):
        column.frombytes(data[number * 8 * count : (number + 1) * 8 * count])
        if sys.byteorder == "little":
            column.byteswap()


def _big_endian(column: array[int]) -> bytes:
    if sys.byteorder == "little":
        column = column[:]
        column.byteswap()
    return column.tobytes()
