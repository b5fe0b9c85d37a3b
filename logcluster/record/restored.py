"""Batches that are restored into another log: their producer IDs, their padding, and the checks that they must pass.

A cluster allocates producer IDs from 0, so those in a backup may belong to live producers of the target cluster, whose
batches would then be rejected or dropped as duplicates. A restore therefore adds `RESTORED_PRODUCER_ID_MIN` to each ID.
"""

from __future__ import annotations

import struct
from typing import Final

from logcluster.model.errors import CorruptMessage, InvalidRecord
from logcluster.record.checksum import crc32c
from logcluster.record.compression import Buffer
from logcluster.record.control import read_marker
from logcluster.record.header import (
    ATTRIBUTES_POSITION,
    CONTROL_FLAG,
    MAGIC,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    check_crc,
    read_header,
    seal,
)

RESTORED_PRODUCER_ID_MIN: Final = 1 << 48
"""Above every allocated ID: reaching it would take a million new producers per second for nine years."""
RESTORED_BATCHES_MAX: Final = 4_096
"""In one request, which the leader handles in one turn of its event loop."""

_LEADER_EPOCH_POSITION: Final = 12
_CRC_POSITION: Final = 17
_PRODUCER_ID_POSITION: Final = 43
_INT32: Final = struct.Struct(">i")
_UINT32: Final = struct.Struct(">I")
_INT64: Final = struct.Struct(">q")


def restored_producer_id(producer_id: int) -> int:
    """Move an ID out of the allocated range. Any client can put the largest ID in a batch, so the sum wraps around."""
    return RESTORED_PRODUCER_ID_MIN + producer_id % (2**63 - RESTORED_PRODUCER_ID_MIN)


def with_restored_producer_id(batch: Buffer, header: BatchHeader) -> Buffer:
    """Return one verified batch with its producer ID, if it has one, moved out of the allocated range."""
    return batch if header.producer_id < 0 else with_producer_id(batch, restored_producer_id(header.producer_id))


def with_producer_id(batch: Buffer, producer_id: int) -> Buffer:
    """Return a copy of one verified batch with another producer ID."""
    changed = bytearray(batch)
    _INT64.pack_into(changed, _PRODUCER_ID_POSITION, producer_id)
    _UINT32.pack_into(changed, _CRC_POSITION, crc32c(memoryview(changed)[ATTRIBUTES_POSITION:]))
    return changed


def padding_batch(end_offset: int) -> bytes:
    """Build a batch without records that makes a log end at `end_offset`, like those that compaction leaves."""
    return seal(BatchHeader(end_offset - 1, 0, -1, MAGIC, 0, 0, 0, -1, -1, -1, -1, -1, 0), b"")


def check_restored(data: bytes, *, previous_end_offset: int) -> list[BatchHeader]:
    """Return the headers of batches that may be restored after `previous_end_offset`.

    Raises:
        CorruptMessage: a batch is incomplete or fails its checksum.
        InvalidRecord: there are too many batches, their offsets overlap, or a producer ID could be allocated.
        UnsupportedVersion: a batch is not of format v2.
    """
    headers: list[BatchHeader] = []
    position, end_offset = 0, previous_end_offset
    while position < len(data):
        if len(headers) == RESTORED_BATCHES_MAX:
            raise InvalidRecord(f"a request may have at most {RESTORED_BATCHES_MAX} batches")
        header = read_header(data, position)
        base_offset, producer_id = header.base_offset, header.producer_id
        if not check_crc(data, position, header):
            raise CorruptMessage(f"the batch at offset {base_offset} is incomplete or has an invalid checksum")
        if base_offset < end_offset:
            raise InvalidRecord(f"the batch at offset {base_offset} overlaps others, which end at offset {end_offset}")
        has_producer = producer_id >= 0 or header.attributes & (TRANSACTIONAL_FLAG | CONTROL_FLAG)
        if has_producer and producer_id < RESTORED_PRODUCER_ID_MIN:
            raise InvalidRecord(
                f"the batch at offset {base_offset} has producer ID {producer_id}; "
                f"that of a restored batch must be at least {RESTORED_PRODUCER_ID_MIN}"
            )
        if header.attributes & CONTROL_FLAG:
            read_marker(data[position : position + header.size_bytes], header)
        headers.append(header)
        position += header.size_bytes
        end_offset = header.next_offset
    return headers


def with_leader_epoch(data: Buffer, headers: list[BatchHeader], leader_epoch: int) -> tuple[bytes, list[BatchHeader]]:
    """Copy batches and their headers with another leader epoch, which the checksum does not cover."""
    changed = bytearray(data)
    position = _LEADER_EPOCH_POSITION
    for header in headers:
        _INT32.pack_into(changed, position, leader_epoch)
        position += header.size_bytes
    return bytes(changed), [BatchHeader(header[0], header[1], leader_epoch, *header[3:]) for header in headers]
