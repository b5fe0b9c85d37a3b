"""Control batches: the markers that end a transaction in a partition.

A marker is a batch of one record with the transactional and the control bit set, no sequence number, and

    key    version int16 (0)   type int16 (0 abort, 1 commit)
    value  version int16 (0)   coordinator_epoch int32   first_offset int64   stable_offset int64

The two offsets are not in Kafka's format, whose readers stop after the type. They make a marker self-contained: all
information about an aborted transaction can be read from the segment of its marker. If the producer keeps its epoch,
the transaction number follows as an int64.

Invariants: users never see a marker's record, though it takes an offset; clients cannot write one (`validate_batch`).
Source: Kafka's ControlRecordType and EndTransactionMarker, KIP-98.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from functools import lru_cache
from typing import Final, NamedTuple

from logcluster.model.errors import CorruptMessage, InvalidRecord
from logcluster.record.batch import decode_records
from logcluster.record.header import (
    CODEC_MASK,
    CONTROL_FLAG,
    HEADER_SIZE_BYTES,
    MAGIC,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    check_crc,
    read_header,
    seal,
)

_KEY: Final = struct.Struct(">hh")
_VALUE: Final = struct.Struct(">hi")
_OFFSETS: Final = struct.Struct(">qq")
_NUMBER: Final = struct.Struct(">q")
_RECORD_FIELDS: Final = struct.Struct(">bbbbb")
"""Length, attributes, timestamp delta, offset delta, key length; key, value length, value and header count follow."""
_OWN_RECORD: Final = struct.Struct(">12siqqb")
"""A whole record as this package writes it: one of `_OWN_STARTS`, coordinator epoch, both offsets, header count."""
_OWN_SIZE_BYTES: Final = HEADER_SIZE_BYTES + _OWN_RECORD.size


class ControlType(IntEnum):
    """How a transaction ended."""

    ABORT = 0
    COMMIT = 1


_OWN_STARTS: Final = {
    control_type: _RECORD_FIELDS.pack((_OWN_RECORD.size - 1) * 2, 0, 0, 0, _KEY.size * 2)
    + _KEY.pack(0, control_type)
    + struct.pack(">bh", (_VALUE.size + _OFFSETS.size) * 2, 0)
    for control_type in ControlType
}
"""A record up to the version of its value. Lengths are zigzag: doubled."""
_OWN_TYPES: Final = {start: control_type for control_type, start in _OWN_STARTS.items()}
_new_tuple: Final = tuple.__new__
"""Calling the class of a named tuple takes twice as long."""


class ControlRecord(NamedTuple):
    """A decoded marker."""

    control_type: ControlType
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    offset: int
    timestamp_ms: int
    first_offset: int = -1
    """Of the transaction's first batch in this partition; -1 when nothing of it is there."""
    stable_offset: int = -1
    """Every transaction that began below it in this partition has ended with this marker, or before it."""
    number: int = -1
    """Tells transactions of a producer that keeps its epoch apart; -1: the marker has the epoch behind the
    transaction's."""

    @property
    def next_epoch(self) -> int:
        """What the producer has begun below it has ended."""
        return self.producer_epoch + (self.number >= 0)


def build_control_batch(
    control_type: ControlType,
    *,
    producer_id: int,
    producer_epoch: int,
    coordinator_epoch: int,
    timestamp_ms: int,
    base_offset: int = 0,
    leader_epoch: int = -1,
    first_offset: int = -1,
    stable_offset: int = -1,
    number: int = -1,
) -> bytes:
    """Build the marker that ends the transaction of this producer; see `ControlRecord` for offsets and number."""
    if stable_offset >= 0 and number < 0:
        record = _OWN_RECORD.pack(_OWN_STARTS[control_type], coordinator_epoch, first_offset, stable_offset, 0)
    else:
        key = _KEY.pack(0, control_type)
        value = _VALUE.pack(0, coordinator_epoch)
        if number >= 0:
            value += _OFFSETS.pack(first_offset, stable_offset) + _NUMBER.pack(number)
        contents = b"".join((key, bytes((len(value) * 2,)), value, b"\0"))
        record = _RECORD_FIELDS.pack((_RECORD_FIELDS.size - 1 + len(contents)) * 2, 0, 0, 0, len(key) * 2) + contents
    fields = (
        base_offset, HEADER_SIZE_BYTES + len(record), leader_epoch, MAGIC, 0, TRANSACTIONAL_FLAG | CONTROL_FLAG, 0,
        timestamp_ms, timestamp_ms, producer_id, producer_epoch, -1, 1,
    )  # fmt: skip
    return seal(_new_tuple(BatchHeader, fields), record)


def read_marker(data: bytes, header: BatchHeader) -> ControlRecord | None:
    """The marker in a stored batch; None when it is an ordinary batch, or a control batch that ends no transaction.

    Raises:
        CorruptMessage: as `decode_control`.
    """
    if not header.attributes & CONTROL_FLAG:
        return None
    marker = _read_own(data, header) if len(data) == _OWN_SIZE_BYTES else None
    if marker is not None:
        return marker
    try:
        return decode_control(data)
    except InvalidRecord:
        return None


@lru_cache(maxsize=256)  # the log and the state of producers ask, one after the other
def _read_own(data: bytes, header: BatchHeader) -> ControlRecord | None:
    """A marker in the very form that `build_control_batch` gives it, at a tenth of the cost; None: look closer."""
    offset, size_bytes, _, _, _, attributes, _, _, timestamp_ms, producer_id, epoch, _, record_count = header
    if size_bytes != _OWN_SIZE_BYTES or record_count != 1 or attributes & CODEC_MASK or not check_crc(data, 0, header):
        return None
    start, coordinator_epoch, first_offset, stable_offset, headers = _OWN_RECORD.unpack_from(data, HEADER_SIZE_BYTES)
    control_type = _OWN_TYPES.get(start)
    if control_type is None or headers:
        return None
    return _new_tuple(
        ControlRecord,
        (control_type, producer_id, epoch, coordinator_epoch, offset, timestamp_ms, first_offset, stable_offset, -1),
    )


def decode_control(data: bytes) -> ControlRecord:
    """Read the marker of one control batch.

    Raises:
        InvalidRecord: it is not a control batch, or a marker of a kind that transactions do not use.
        CorruptMessage: the batch or the marker is damaged.
    """
    header = read_header(data)
    if not header.is_control:
        raise InvalidRecord("the batch is not a control batch", base_offset=header.base_offset)
    records = decode_records(data)
    if len(records) != 1:
        raise CorruptMessage("a control batch must contain exactly one marker", record_count=len(records))
    (record,) = records
    key, value = record.key or b"", record.value or b""
    if len(key) < _KEY.size:
        raise CorruptMessage("a control record has no type", offset=record.offset)
    _, number = _KEY.unpack_from(key)
    if number not in (ControlType.ABORT, ControlType.COMMIT):
        raise InvalidRecord(f"control record type {number} is not a transaction marker", control_type=number)
    if len(value) < _VALUE.size:
        raise CorruptMessage("a transaction marker has no coordinator epoch", offset=record.offset)
    _, coordinator_epoch = _VALUE.unpack_from(value)
    number_start = _VALUE.size + _OFFSETS.size
    has_offsets, has_number = len(value) >= number_start, len(value) >= number_start + _NUMBER.size
    first_offset, stable_offset = _OFFSETS.unpack_from(value, _VALUE.size) if has_offsets else (-1, -1)
    return ControlRecord(
        control_type=ControlType(number),
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        coordinator_epoch=coordinator_epoch,
        offset=record.offset,
        timestamp_ms=header.max_timestamp_ms,
        first_offset=first_offset,
        stable_offset=stable_offset,
        number=_NUMBER.unpack_from(value, number_start)[0] if has_number else -1,
    )
