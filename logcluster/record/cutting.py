"""Cuts the uncompressed records of a batch into pieces, without decoding them.

Offsets and timestamps are relative to the batch's header, so a piece needs no change.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.record.expiry import expiry_of_raw, may_expire
from logcluster.record.header import BatchHeader
from logcluster.record.steps import raise_corrupt
from logcluster.record.varint import read_varint

RECORDS_PER_CUT_MAX: Final = 2_000
"""Including those that are skipped. It takes a few milliseconds."""


class Piece(NamedTuple):
    """Whole records, in order."""

    data: bytes
    offsets: list[int]


class Cutter:
    """Visits each record of `data[start:end]` once.

    Attributes:
        next_offset: the records below it have been cut off, or are not wanted.
        is_shortened: the batch has more records than this will return.
    """

    __slots__ = ("_end", "_may_expire", "_start", "data", "header", "is_shortened", "next_offset")

    def __init__(self, header: BatchHeader, data: bytes, start: int, end: int, *, first_offset: int) -> None:
        self.header, self.data, self.next_offset = header, data, first_offset
        self.is_shortened = False
        self._start, self._end = start, end
        self._may_expire = may_expire(data, start, end)

    @property
    def is_done(self) -> bool:
        return self._start >= self._end

    @property
    def next_size_bytes(self) -> int:
        """The size of the next record."""
        return self._bounds(self._start)[1] - self._start

    def cut(self, count_max: int, size_bytes_max: int, *, now_ms: int | None) -> Piece:
        """Return the next records, which may be none. Only the record that is visited first may exceed the size.

        Args:
            now_ms: omit the records that have expired at this time.

        Raises:
            CorruptMessage: a record is truncated.
        """
        data, start, room_bytes = self.data, self._start, size_bytes_max
        now_ms = now_ms if self._may_expire else None
        records: list[bytes] = []
        offsets: list[int] = []
        for _ in range(RECORDS_PER_CUT_MAX):
            if start >= self._end or len(offsets) >= count_max:
                break
            offset, end = self._bounds(start)
            if offset >= self.next_offset:
                if end - start > room_bytes and start > self._start:
                    break
                self.next_offset = offset + 1
                if now_ms is None or (expires_ms := expiry_of_raw(data, start, end)) is None or expires_ms >= now_ms:
                    records.append(data[start:end])
                    offsets.append(offset)
                    room_bytes -= end - start
            start = end
        self._start = start
        return Piece(b"".join(records), offsets)

    def shorten(self, size_bytes_max: int) -> None:
        """Keep only the next wanted records, at least one, and free the rest. It takes as long as cutting them."""
        start = end = self._start
        while end < self._end:
            offset, after = self._bounds(end)
            if offset < self.next_offset:
                start = after
            elif after - start > size_bytes_max and end > start:
                break
            end = after
        self.is_shortened = end < self._end
        self.data, self._start, self._end = self.data[start:end], 0, end - start

    def _bounds(self, start: int) -> tuple[int, int]:
        """Return a record's offset, and where it ends."""
        try:
            length, attributes = read_varint(self.data, start)
            _, position = read_varint(self.data, attributes + 1)
            delta, position = read_varint(self.data, position)
        except (IndexError, ValueError) as error:
            raise_corrupt(error)
        if not position < attributes + length <= self._end:
            raise_corrupt("a record is truncated")
        return self.header.base_offset + delta, attributes + length
