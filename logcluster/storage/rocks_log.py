"""Parses RocksDB's log format to distinguish a torn tail from damage. The write-ahead log and the manifest share it.

RocksDB stops at an incomplete record and cannot determine the cause. Two facts can. First, a record is written only
after the previous one was synced, so a valid record after an invalid one means that synced data is damaged. Second, a
power failure loses the end of the last write, or whole sectors of it, which read as zeros; an invalid record with all
of its sectors present was damaged later. In a write-ahead log, the sequence numbers of the batches must also be
consecutive across files, which reveals records that are missing entirely.

    block:     32 KiB of fragments; zeros where less than a fragment's header is left
    fragment:  masked CRC-32C of kind and data (4 bytes), size of the data (2), kind (1), data; little endian
    record:    one whole fragment, or a first one, others in the middle, and a last one
    batch:     first sequence number (8 bytes), number of operations (4), operations
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from logcluster.model.limits import KIB
from logcluster.record.header import crc32c

BLOCK_SIZE_BYTES: Final = 32 * KIB
SECTOR_SIZE_BYTES: Final = 512
_FRAGMENT: Final = struct.Struct("<IHB")
_BATCH: Final = struct.Struct("<QI")
_WHOLE, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_BEGINNING: Final = re.compile(rb"[\x01\x02]")
_KIND_POSITION: Final = 6
_CRC_MASK_DELTA: Final = 0xA282EAD8


class Record(NamedTuple):
    """A whole record."""

    position: int
    end_position: int
    head: bytes
    """Its first bytes, enough for the header of a batch."""


class BatchesEnd(NamedTuple):
    """How far the batches of a log can be followed."""

    size_bytes: int
    """Where the last whole record ends."""
    next_sequence: int | None
    """What the next batch must begin with; None while there was none."""
    problem: str | None
    """Why stored data must be damaged; None where at most the last write was torn."""


def read_records(data: bytes) -> Iterator[Record]:
    """Whole records from the beginning on, up to the first that is not."""
    position = start = 0
    head: bytes | None = None  # of the record that has begun
    while True:
        position = _skip_trailer(position)
        fragment = _fragment(data, position)
        if fragment is None:
            return
        kind, body = fragment
        if (kind in (_MIDDLE, _LAST)) != (head is not None):
            return
        if head is None:
            start, head = position, b""
        if len(head) < _BATCH.size:
            head += body[: _BATCH.size]
        position += _FRAGMENT.size + len(body)
        if kind not in (_FIRST, _MIDDLE):
            yield Record(start, position, head)
            head = None


def find_record(data: bytes, position: int, *, sequence_min: int | None = None) -> int | None:
    """Where a sound record begins, whole or not, that was written after the one at `position`; None: nowhere.

    Args:
        sequence_min: what a batch that was written later begins with at least. A lower number is that of the batch at
            `position` itself, or lies in a block of the disk that belonged to an older file.
    """
    for match in _BEGINNING.finditer(data, position + _KIND_POSITION):
        start = match.start() - _KIND_POSITION
        fragment = _fragment(data, start)
        if fragment is None:
            continue
        body = fragment[1]
        if sequence_min is None or len(body) < _BATCH.size:
            is_later = start > position
        else:
            is_later = _BATCH.unpack_from(body)[0] >= sequence_min
        if is_later:
            return start
    return None


def follow_batches(data: bytes, next_sequence: int | None) -> BatchesEnd:
    """Follow the batches of one write-ahead log.

    Args:
        next_sequence: where the log before this one ended; None when there is none.
    """
    end = 0
    for record in read_records(data):
        if len(record.head) >= _BATCH.size:
            sequence, count = _BATCH.unpack_from(record.head)
            if next_sequence is not None and sequence > next_sequence:
                problem = (
                    f"sequence numbers {next_sequence} to {sequence - 1} are missing before byte {record.position}"
                )
                return BatchesEnd(end, next_sequence, problem)
            next_sequence = sequence + count
        end = record.end_position
    return BatchesEnd(end, next_sequence, find_damage(data, end, next_sequence))


def find_damage(data: bytes, end: int, next_sequence: int | None = None) -> str | None:
    """Why what follows the last whole record, up to `end`, is no torn write; None when it is one, or nothing follows.

    Args:
        next_sequence: where the log holds batches, what the next one begins with.
    """
    later = find_record(data, end, sequence_min=None if next_sequence is None else next_sequence + 1)
    if later is not None:
        return f"the record at byte {end} is corrupt, and a valid record follows at byte {later}"
    if end < len(data) and not _lacks_sectors(data, end) and not _lacks_end(data, end):
        return f"the record at byte {end} was written completely, but is corrupt"
    return None


def _lacks_sectors(data: bytes, position: int) -> bool:
    """Whether a sector behind `position` reads as zeros, as one that was never written."""
    while position < len(data):
        sector_end = min(position - position % SECTOR_SIZE_BYTES + SECTOR_SIZE_BYTES, len(data))
        if data.count(0, position, sector_end) == sector_end - position:
            return True
        position = sector_end
    return False


def _lacks_end(data: bytes, position: int) -> bool:
    """Whether the record at `position` goes on where the file ends."""
    expected = (_WHOLE, _FIRST)
    while True:
        start = _skip_trailer(position)
        if start + _FRAGMENT.size > len(data):
            return True
        crc, size_bytes, kind = _FRAGMENT.unpack_from(data, start)
        position = start + _FRAGMENT.size + size_bytes
        if kind not in expected or position > _block_end(start):
            return False
        if position > len(data):
            # When the rest of the file is what the checksum covers, only the size was damaged.
            return bool(_masked_crc(data[start + _KIND_POSITION :]) != crc)
        if kind in (_WHOLE, _LAST):
            return False
        expected = (_MIDDLE, _LAST)


def _skip_trailer(position: int) -> int:
    """Where the next fragment begins: in the next block, when the rest of this one is too small for a header."""
    block_end = _block_end(position)
    return block_end if block_end - position < _FRAGMENT.size else position


def _block_end(position: int) -> int:
    return position - position % BLOCK_SIZE_BYTES + BLOCK_SIZE_BYTES


def _fragment(data: bytes, position: int) -> tuple[int, bytes] | None:
    """Kind and data of the fragment at `position`; None when there is none that is sound."""
    if position + _FRAGMENT.size > len(data):
        return None
    crc, size_bytes, kind = _FRAGMENT.unpack_from(data, position)
    end, block_end = position + _FRAGMENT.size + size_bytes, _block_end(position)
    if kind == 0 or end > min(len(data), block_end) or (kind == _FIRST and end != block_end):
        return None
    if crc != _masked_crc(data[position + _KIND_POSITION : end]):
        return None
    return kind, data[position + _FRAGMENT.size : end]


def _masked_crc(data: bytes) -> int:
    """RocksDB turns and shifts its checksums, because a checksum of data with checksums in it tells little."""
    crc = crc32c(data)
    return ((crc >> 15 | crc << 17) + _CRC_MASK_DELTA) & 0xFFFFFFFF
