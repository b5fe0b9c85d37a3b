"""Compares a standby's log with its source's, which reuses offsets and leader epochs after a rollback.

Each cluster compacts by itself, so a record that only one of them has is not yet a difference.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, NamedTuple

from logcluster.model.errors import CorruptMessage
from logcluster.record.batch import DecodedRecord, decode_records
from logcluster.record.checksum import crc32c
from logcluster.record.control import ControlType, read_marker
from logcluster.record.header import HEADER_SIZE_BYTES, BatchHeader, check_crc, iterate_headers, read_header
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN

FIRST_RANGE_OFFSETS: Final = 64
MISSING_KEYS_MAX: Final = 10_000

Read = Callable[[int], Awaitable[bytes]]
"""Returns at least one batch of a log from an offset on, or raises."""


class Fingerprint(NamedTuple):
    """Identifies a batch. The checksum in its header cannot, because a copy has another producer ID."""

    header: BatchHeader
    records_crc: int


class _Missing(NamedTuple):
    offset: int
    producer_id: int


def fingerprint(data: bytes) -> Fingerprint:
    """The fingerprint of the first batch."""
    header = read_header(data)
    return Fingerprint(header, crc32c(memoryview(data)[HEADER_SIZE_BYTES : header.size_bytes]))


def is_same_batch(first: Fingerprint, second: Fingerprint) -> bool | None:
    """Whether the batches of two logs come from one append; None if compaction has left too little to tell."""
    one, other = first.header, second.header
    are_apart = one.next_offset <= other.base_offset or other.next_offset <= one.base_offset
    if are_apart or _may_be_padding(one) or _may_be_padding(other):
        return None
    if _identity(one) != _identity(other):
        return False
    is_same_time = one.max_timestamp_ms == other.max_timestamp_ms
    if one.is_control:  # a producer keeps its ID through a rollback, so only their times tell its markers apart
        return is_same_time or min(one.max_timestamp_ms, other.max_timestamp_ms) < 0
    is_equal = is_same_time and first.records_crc == second.records_crc
    if one.record_count == other.record_count == one.last_offset_delta + 1:
        return is_equal
    return True if is_equal or (is_same_time and one.producer_id >= 0) else None


async def find_difference(own: Read, source: Read, offsets: range, source_end_offset: Callable[[], int]) -> int | None:
    """Return an offset at which the logs differ. It reads `offsets` backward, as far as a batch that both have."""
    missing: dict[bytes | None, _Missing] = {}
    high, length, has_match = offsets.stop, FIRST_RANGE_OFFSETS, False
    while high > offsets.start and not has_match:
        low = max(offsets.start, high - length)
        own_batches = _batches(own, low, high)
        ours = await anext(own_batches, None)
        async for header, batch in _batches(source, low, high):
            while ours is not None and ours[0].next_offset <= header.base_offset:
                ours = await anext(own_batches, None)
            is_same = None if ours is None else is_same_batch(fingerprint(ours[1]), fingerprint(batch))
            if is_same is False:
                return header.base_offset
            if is_same:
                has_match = True
                missing = {key: one for key, one in missing.items() if one.offset >= header.next_offset}
            elif not header.is_control and len(missing) < MISSING_KEYS_MAX:
                for record in _missing_records(batch, None if ours is None else ours[1]):
                    if low <= record.offset < high:
                        found = _Missing(record.offset, header.producer_id)
                        missing[record.key] = max(found, missing.get(record.key, found))
        high, length = low, 4 * length
    return await _first_live(source, missing, source_end_offset()) if missing else None


async def find_newer_batch(source: Read, offset: int, time_ms: int) -> int | None:
    """Return `offset` if the source's batch there was stamped after `time_ms`.

    A change of leader can bring back deleted records, but those are older than the cut that reported their deletion.
    """
    async for header, _ in _batches(source, offset, offset + 1):
        if header.max_timestamp_ms > time_ms:
            return offset
    return None


def _missing_records(batch: bytes, own: bytes | None) -> list[DecodedRecord]:
    """The records that `own` lacks, except for tombstones, which may have expired on the standby."""
    kept: set[tuple[int, bytes | None, bytes | None]] = set()
    if own is not None and read_header(own).base_offset == read_header(batch).base_offset:
        kept = {(one.offset, one.key, one.value) for one in decode_records(own)}
    records = decode_records(batch)
    return [one for one in records if one.value is not None and (one.offset, one.key, one.value) not in kept]


async def _first_live(source: Read, missing: dict[bytes | None, _Missing], end_offset: int) -> int | None:
    """The offset of a missing record that was neither replaced nor aborted, so that no compaction has removed it."""
    async for header, batch in _batches(source, min(missing.values()).offset, end_offset):
        if not header.is_control:
            for record in decode_records(batch):
                if record.key is not None and record.key in missing and missing[record.key].offset < record.offset:
                    del missing[record.key]
        elif (marker := read_marker(batch, header)) is not None and marker.control_type is ControlType.ABORT:
            missing = {
                key: one
                for key, one in missing.items()
                if not (one.producer_id == marker.producer_id and marker.first_offset <= one.offset < marker.offset)
            }
        if not missing:
            return None
    return min(missing.values()).offset


async def _batches(read: Read, offset: int, end_offset: int) -> AsyncIterator[tuple[BatchHeader, bytes]]:
    while offset < end_offset:
        data = await read(offset)
        for position, header in iterate_headers(data):
            if header.base_offset >= end_offset:
                return
            if not check_crc(data, position, header):
                raise CorruptMessage(f"the batch at offset {header.base_offset} has an invalid checksum")
            yield header, data[position : position + header.size_bytes]
            offset = header.next_offset


def _may_be_padding(header: BatchHeader) -> bool:
    return not header.record_count and header.producer_id < 0


def _identity(header: BatchHeader) -> tuple[int, ...]:
    producer_id = header.producer_id % RESTORED_PRODUCER_ID_MIN
    return header.base_offset, header.next_offset, header.is_control, producer_id, header.base_sequence
