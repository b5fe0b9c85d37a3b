"""Iterates over stored batches: byte ranges for readers, and file scans for indexes and recovery.

The checksum of a batch does not cover its base offset, length or leader epoch. A stored batch is therefore valid if its
checksum matches, it starts where the previous one ended, and its leader epoch agrees with the log's epoch history.
In a log with gaps, a batch may start later if it ends before the next one starts. Between `fillers`, it never can.

A scan stops at the first bytes that are not the expected batch, and records why. `recovery` decides whether that is the
end of the log, a torn tail or damage; `find_batch_after` checks for it whether a valid batch follows.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptLog, CorruptMessage, UnsupportedVersion
from logcluster.model.limits import MIB
from logcluster.record.batch import HEADER_SIZE_BYTES, BatchHeader, check_crc, iterate_headers, read_header
from logcluster.record.checksum import crc32c
from logcluster.record.control import ControlRecord, read_marker
from logcluster.record.header import ATTRIBUTES_POSITION, CONTROL_FLAG, MAGIC
from logcluster.storage.filesystem import File
from logcluster.storage.fillers import NO_EPOCH, is_filler

CHUNK_SIZE_BYTES: Final = 1 * MIB
OFFSET_MAX: Final = 2**63 - 1
_LOCATION: Final = struct.Struct(">qi11xi")
"""Base offset and length, then (after epoch, magic, checksum and attributes) the last offset delta."""
_BASE_OFFSET_SIZE_BYTES: Final = 8
_PREFIX_SIZE_BYTES: Final = 12
_ATTRIBUTES: Final = struct.Struct(">8xi9xh")
"""Length and attributes."""
_WHOLE: Final = struct.Struct(">qiibI2xi30xi")
"""Of a header, all but what may have any value: as `_LOCATION`, epoch, magic, checksum, and the number of records."""
_CANDIDATE: Final = re.compile(rb"(?=\x00[\s\S]{7}\x00[\s\S]{7}\x02)")
"""Where a batch might begin: offset below 2^56, size below 16 MiB, format 2."""
_CANDIDATE_SIZE_BYTES: Final = 17


class LogRead(NamedTuple):
    """Whole batches read from a log.

    `data` is empty if nothing may be read yet. `next_offset` is where the next read starts. The first batch may start
    before the requested offset.
    """

    data: bytes
    next_offset: int
    from_memory: bool


def take_batches(data: bytes, start_offset: int, *, size_bytes_max: int, end_offset: int) -> tuple[bytes, int]:
    """Cut out the batches from the one that holds `start_offset` on, none at or after `end_offset`.

    `data` is whole, sound batches. At least one batch is returned even when it exceeds `size_bytes_max`, if there is
    one; the second value is the offset to go on from.
    """
    position = 0
    size = len(data)
    begin = -1
    next_offset = start_offset
    while position < size:
        base_offset, length, last_offset_delta = _LOCATION.unpack_from(data, position)
        after = base_offset + last_offset_delta + 1
        following = position + _PREFIX_SIZE_BYTES + length
        if after > start_offset:
            if after > end_offset or (begin >= 0 and following - begin > size_bytes_max):
                break
            if begin < 0:
                begin = position
            next_offset = after
        position = following
    if begin < 0:
        return b"", next_offset
    return data[begin:position], next_offset


def has_batch(data: bytes, flag: int, *, is_set: bool = True) -> bool:
    """Whether `data`, which is whole batches, has one with this flag, or without it."""
    position, size = 0, len(data)
    wanted = flag if is_set else 0
    while position < size:
        length, attributes = _ATTRIBUTES.unpack_from(data, position)
        if attributes & flag == wanted:
            return True
        position += _PREFIX_SIZE_BYTES + length
    return False


def whole_batches(data: bytes) -> list[BatchHeader]:
    """Headers of all batches of `data`, which is nothing but whole batches.

    Raises:
        CorruptMessage: it is not.
    """
    headers = []
    end = 0
    for position, header in iterate_headers(data):
        headers.append(header)
        end = position + header.size_bytes
    if not headers or end != len(data):
        raise CorruptMessage("an append must consist of whole batches", size_bytes=len(data), whole_bytes=end)
    return headers


def misplacement(
    header: BatchHeader,
    expected_offset: int,
    file: File,
    data: memoryview,
    *,
    position: int,
    end_position: int,
    allow_gaps: bool,
    segment_end: int,
) -> str | None:
    """Return the problem if the batch at `position` does not belong where `expected_offset` is due.

    A batch that reaches into the next one is reported itself. The next batch would be found out of order, but only
    after this one had been served or kept in its place.

    Args:
        data: what has been read from `position` on.
    """
    base_offset = header.base_offset
    if base_offset == expected_offset:
        return None
    if base_offset < expected_offset:
        return f"offset {base_offset} is out of order: it follows offset {expected_offset - 1}"
    if not allow_gaps:
        return f"found offset {base_offset}, expected {expected_offset}"
    if header.next_offset > segment_end:
        return f"offset {base_offset} follows a gap, but gaps end before {segment_end}"
    size_bytes = header.size_bytes
    if position + size_bytes + HEADER_SIZE_BYTES > end_position:
        return None
    field = data[size_bytes : size_bytes + _BASE_OFFSET_SIZE_BYTES].tobytes()
    if len(field) < _BASE_OFFSET_SIZE_BYTES:
        field = file.read_at(position + size_bytes, _BASE_OFFSET_SIZE_BYTES)
    following = int.from_bytes(field, "big")
    # Anything lower is wrong wherever this batch belongs, such as the zeros of a torn write.
    # ablation overlap-is-damage: False
    if expected_offset + header.last_offset_delta < following < header.next_offset:
        return f"offset {base_offset} follows a gap, and overlaps the next batch at offset {following}"
    return None


def wrong_end(end_offset: int, segment_end: int) -> str | None:
    """Return the problem if the batches of a segment end elsewhere than the segment does."""
    if end_offset == segment_end:
        return None
    return f"the segment ends before offset {end_offset}, expected {segment_end}"


def wrong_epoch(header: BatchHeader, epochs: LeaderEpochHistory) -> str | None:
    """What the history says against the leader epoch of a batch whose checksum was right; None when nothing.

    The last offset is looked up, because the history may begin in the middle of a batch, at the log start.
    """
    known = epochs.epoch_at(header.last_offset)
    if known is None or known == header.leader_epoch or is_filler(header):
        return None
    return f"offset {header.base_offset} has leader epoch {header.leader_epoch}, but the epoch history has {known}"


def pass_sound(
    data: memoryview,
    position: int,
    expected_offset: int,
    *,
    end_position: int,
    end_offset: int,
    epochs: LeaderEpochHistory,
    fillers: list[int],
) -> tuple[int, int]:
    """Pass over batches that are sound and all that they should be; returns the position and offset that follow.

    What it stops at may be sound as well: whoever looks closer finds out, and can say what is wrong. Most reads are of
    many small batches, one like the other. It stops at a gap, and adds the positions of the fillers to `fillers`.
    """
    epoch, end_offset = epochs.span_at(expected_offset, end_offset)
    last_position = end_position - HEADER_SIZE_BYTES
    while position <= last_position:
        base_offset, length, leader_epoch, magic, crc, last_offset_delta, count = _WHOLE.unpack_from(data, position)
        following = position + _PREFIX_SIZE_BYTES + length
        next_offset = base_offset + last_offset_delta + 1
        if (
            # ablation gap-needs-filler: base_offset < expected_offset
            base_offset != expected_offset
            or next_offset > end_offset
            or magic != MAGIC
            or not 0 <= count <= last_offset_delta + 1
            or last_offset_delta < 0
            or not position + HEADER_SIZE_BYTES <= following <= end_position
            # ablation replica-checksum: skip
            or crc32c(data[position + ATTRIBUTES_POSITION : following]) != crc
        ):
            break
        if leader_epoch != epoch:
            if leader_epoch != NO_EPOCH or count:
                break
            # ablation fillers-not-served: skip
            fillers.append(position)
        position, expected_offset = following, next_offset
    return position, expected_offset


class BatchScan:
    """Iterates over the batches of a file from a given position, including fillers, and records why it stopped.

    Args:
        end_position: the scan does not read beyond it.
        expected_offset: the offset of the first batch; only a lower bound if gaps are allowed and it is not from an
            index.
        is_indexed: whether `expected_offset` comes from an index.
        verify: also verify checksums.
        allow_gaps: whether an offset may be larger than expected.
        segment_end: no gap leads to a batch that reaches beyond this offset.
        epochs: the history that batches starting below `epochs_below` must agree with; None disables the check.

    After the iteration, `position` and `expected_offset` show where it stopped, and `problem` is None only if that is
    `end_position`. During the iteration, `chunk` contains the last yielded batch and starts at byte `chunk_position`.
    """

    def __init__(
        self,
        file: File,
        *,
        position: int,
        end_position: int,
        expected_offset: int,
        is_indexed: bool = False,
        verify: bool,
        allow_gaps: bool,
        segment_end: int = OFFSET_MAX,
        epochs: LeaderEpochHistory | None = None,
        epochs_below: int = OFFSET_MAX,
    ) -> None:
        self.position = position
        self.expected_offset = expected_offset
        self.problem: str | None = None
        self.chunk = memoryview(b"")
        self.chunk_position = position
        self._file = file
        self._end_position = end_position
        self._verify = verify
        self._allow_gaps = allow_gaps
        self._segment_end = segment_end
        self._is_indexed = is_indexed
        self._epochs = epochs
        self._epochs_below = epochs_below

    def __iter__(self) -> Iterator[tuple[int, BatchHeader]]:
        while self.position < self._end_position:
            header = self._header(self.chunk, self.position - self.chunk_position)
            if header is None or self.position - self.chunk_position + header.size_bytes > len(self.chunk):
                self._read(CHUNK_SIZE_BYTES if header is None else max(CHUNK_SIZE_BYTES, header.size_bytes))
                try:
                    header = read_header(self.chunk)
                except (CorruptMessage, UnsupportedVersion) as error:
                    self.problem = error.message
                    return
                if header.size_bytes > len(self.chunk):
                    self._read(header.size_bytes)
            self.problem = self._check(self.chunk, self.position - self.chunk_position, header)
            if self.problem is not None:
                return
            position = self.position
            self.position += header.size_bytes
            self.expected_offset = header.next_offset
            yield position, header

    def marker(self, position: int, header: BatchHeader) -> ControlRecord | None:
        """What the batch that was yielded last says of a transaction; None unless it is a marker.

        Raises:
            CorruptLog: it is none that a broker writes.
        """
        if not header.attributes & CONTROL_FLAG:
            return None
        begin = position - self.chunk_position
        try:
            return read_marker(bytes(self.chunk[begin : begin + header.size_bytes]), header)
        except CorruptMessage as error:
            raise CorruptLog(f"at offset {header.base_offset}: {error.message}", position=position) from error

    def _read(self, size_bytes: int) -> None:
        self.chunk_position = self.position
        size_bytes = min(size_bytes, self._end_position - self.position)
        self.chunk = memoryview(self._file.read_at(self.position, size_bytes))

    def _header(self, chunk: memoryview, position: int) -> BatchHeader | None:
        if position + HEADER_SIZE_BYTES > len(chunk):
            return None
        try:
            return read_header(chunk, position)
        except CorruptMessage, UnsupportedVersion:
            return None  # read again on its own, for the message

    def _check(self, chunk: memoryview, position: int, header: BatchHeader) -> str | None:
        if position + header.size_bytes > len(chunk):
            return f"a batch of {header.size_bytes} bytes is truncated"
        if self._verify and not check_crc(chunk, position, header):
            return "a batch has an invalid checksum"
        problem = misplacement(
            header,
            self.expected_offset,
            self._file,
            chunk[position:],
            position=self.position,
            end_position=self._end_position,
            allow_gaps=self._allow_gaps and not self._is_indexed,
            segment_end=self._segment_end,
        )
        self._is_indexed = False
        if problem is None and self._epochs is not None and header.base_offset < self._epochs_below:
            problem = wrong_epoch(header, self._epochs)
        return problem


def find_batch_after(file: File, *, position: int, end_position: int, offset_min: int) -> int | None:
    """Look for a sound batch at or after `position` whose base offset is at least `offset_min`; its position."""
    while position < end_position:
        size = min(CHUNK_SIZE_BYTES + _CANDIDATE_SIZE_BYTES, end_position - position)
        chunk = file.read_at(position, size)
        if chunk.count(0) != len(chunk):
            for match in _CANDIDATE.finditer(chunk):
                start = match.start()
                base_offset = int.from_bytes(chunk[start : start + _BASE_OFFSET_SIZE_BYTES], "big")
                if base_offset >= offset_min and is_whole_batch(file, position + start, end_position):
                    return position + start
        position += CHUNK_SIZE_BYTES
    return None


def is_whole_batch(file: File, position: int, end_position: int) -> bool:
    """Whether a batch with a valid checksum starts at `position`, whatever its offset. A kill cannot have torn it."""
    stored = file.read_at(position, HEADER_SIZE_BYTES)
    try:
        header = read_header(bytes(_BASE_OFFSET_SIZE_BYTES) + stored[_BASE_OFFSET_SIZE_BYTES:])
    except CorruptMessage, UnsupportedVersion:
        return False
    size_bytes = header.size_bytes
    return position + size_bytes <= end_position and check_crc(file.read_at(position, size_bytes), 0, header)
