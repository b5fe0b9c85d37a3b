"""Validates and decodes whole record batches. `header` describes the layout, and this module re-exports its names.

`validate_batch` checks the header and the checksum, in a few microseconds per batch. `validate_records` also
decompresses the batch and checks every record. Decoding uses aiokafka's compiled reader, which would decompress without
limit and trust any header count, so this module enforces both limits first.

Invariants: invalid bytes are rejected with a definite error, never partly accepted; memory is bounded by
`DECOMPRESSED_BATCH_SIZE_BYTES_MAX`, `RECORDS_PER_BATCH_MAX` and one million headers.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, cast

from aiokafka.record.default_records import DefaultRecordBatch

from logcluster.model.errors import CorruptMessage, InvalidRecord, InvalidTimestamp, MessageTooLarge
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX, RECORDS_PER_BATCH_MAX
from logcluster.record.compression import Buffer, Compression, decompress
from logcluster.record.header import (
    APPEND_TIME_FLAG,
    CODEC_MASK,
    CONTROL_FLAG,
    HEADER_SIZE_BYTES,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    TimestampType,
    check_crc,
    iterate_headers,
    read_header,
    stamp,
)
from logcluster.record.large_batches import HEADER_FLOOD_SIZE_BYTES_MIN, list_bounded, refuse_header_flood
from logcluster.record.steps import (
    READER_ERRORS,
    BatchRecords,
    DecodedRecord,
    check_at_once,
    check_in_steps,
    raise_corrupt,
)
from logcluster.record.timestamps import RecordTimes

__all__ = [
    "HEADER_SIZE_BYTES",
    "BatchHeader",
    "DecodedRecord",
    "TimestampType",
    "check_crc",
    "decode_records",
    "iterate_headers",
    "read_header",
    "stamp",
    "validate_batch",
    "validate_records",
]

_RECORD_SIZE_BYTES_MIN: Final = 7
"""One byte each for length, attributes, timestamp, offset, key length, value length and header count."""
_LISTED_AT_ONCE_MAX: Final = 10_000
_KNOWN_CLIENT_ATTRIBUTES: Final = 0x3F
_FLAGS: Final = ~CODEC_MASK

_is_crc_right: Final = check_crc
"""The function under a name that the parameter of `decode_records` does not hide."""


def validate_batch(data: Buffer, *, size_bytes_max: int) -> BatchHeader:
    """Check that `data` is exactly one batch as a client may send it, by header and checksum.

    `size_bytes_max` is the topic's `max.message.bytes`. The records themselves are not looked at.

    Raises:
        MessageTooLarge: it is larger than `size_bytes_max`.
        CorruptMessage: it is cut, has bytes after its end, or fails its checksum.
        UnsupportedVersion: it is not of format v2.
        UnsupportedCompression: its codec is unknown.
        InvalidTimestamp: it claims append time, which only a broker sets.
        InvalidRecord: its counts, producer or flags contradict each other.
    """
    size_bytes = len(data)
    if size_bytes > size_bytes_max:
        raise MessageTooLarge(
            f"a batch of {size_bytes} bytes exceeds the maximum of {size_bytes_max} bytes",
            size_bytes=size_bytes,
            size_bytes_max=size_bytes_max,
        )
    header = read_header(data)
    if header.size_bytes != size_bytes:
        raise CorruptMessage(
            f"the batch header declares {header.size_bytes} bytes, but the batch has {size_bytes}",
            size_bytes=header.size_bytes,
        )
    if not _is_crc_right(data, 0, header):
        raise CorruptMessage("the batch has an invalid checksum", crc=header.crc)
    count, attributes = header.record_count, header.attributes
    if count != header.last_offset_delta + 1 or count > RECORDS_PER_BATCH_MAX:  # the delta is never negative
        raise InvalidRecord("the batch has an invalid record count", record_count=count)
    if count * _RECORD_SIZE_BYTES_MIN > size_bytes - HEADER_SIZE_BYTES and not attributes & CODEC_MASK:
        raise InvalidRecord("the batch is too small for its record count", record_count=count)
    if attributes & _FLAGS:
        _check_flags(header)
    if (header.producer_epoch < 0 or header.base_sequence < 0) and header.producer_id >= 0:
        raise InvalidRecord("a batch with a producer ID must have an epoch and a sequence number")
    if attributes & CODEC_MASK:
        _ = header.codec  # raises if there is none
    return header


def _check_flags(header: BatchHeader) -> None:
    attributes = header.attributes
    if attributes & CONTROL_FLAG:
        raise InvalidRecord("clients cannot write control batches")
    if attributes & APPEND_TIME_FLAG:
        raise InvalidTimestamp("clients cannot set the append time")
    if attributes & ~_KNOWN_CLIENT_ATTRIBUTES:
        raise InvalidRecord("the batch has unknown attributes", attributes=attributes)
    if attributes & TRANSACTIONAL_FLAG and header.producer_id < 0:
        raise InvalidRecord("a transactional batch must have a producer ID")


def validate_records(data: Buffer, header: BatchHeader) -> RecordTimes:
    """Walk every record of a batch that `validate_batch` accepted; returns from when to when they are.

    Raises:
        MessageTooLarge: it decompresses to more than the limit; it was not decompressed.
        CorruptMessage: it does not decompress, or its records are not `record_count` whole ones and nothing more.
        InvalidRecord: the records' offsets do not run from 0 to n-1, or a record has too many headers.
    """
    data = bytes(data)
    checked = check_at_once(data, header)
    if checked is not None:
        return checked[1]
    records = BatchRecords(data, header)
    for _ in check_in_steps(records):
        pass
    return records.times


def decode_records(data: Buffer, *, check_crc: bool = True) -> list[DecodedRecord]:
    """Decode all records of one batch as it came from a log: offsets may have gaps, and it may be empty.

    With append time, each record's timestamp is the batch's.

    Raises:
        MessageTooLarge: it decompresses to more than the limit; it was not decompressed.
        CorruptMessage: `data` is not exactly one sound batch.
        UnsupportedVersion, UnsupportedCompression: format or codec is unknown.
    """
    if type(data) is not bytes:
        # The reader looks one byte beyond the last one, where bytes objects have a zero.
        data = bytes(data)
    header = read_header(data)
    if header.size_bytes != len(data):
        raise CorruptMessage(
            f"the batch header declares {header.size_bytes} bytes, but the batch has {len(data)}",
            size_bytes=header.size_bytes,
        )
    if check_crc and not _is_crc_right(data, 0, header):
        raise CorruptMessage("the batch has an invalid checksum", crc=header.crc, base_offset=header.base_offset)
    if header.record_count == 0:
        return []
    return read_all(_uncompressed(data, header), header.record_count)


def read_all(data: bytes | memoryview, record_count: int) -> list[DecodedRecord]:
    """All records of a batch that is not compressed, by the compiled reader; their headers are bounded.

    Behind `data` there has to be another byte, at which the reader looks; every `bytes` and `bytearray` has one.

    Raises:
        CorruptMessage: they are not `record_count` whole ones and nothing more.
        InvalidRecord: they have too many headers.
    """
    reader, is_large = _open(data)
    try:
        # `list` gives no other thread a turn before it has all of them; that loop does every 5 ms.
        return list_bounded(reader) if is_large or record_count > _LISTED_AT_ONCE_MAX else list(reader)
    except READER_ERRORS as error:
        raise_corrupt(error)


def open_records(data: bytes, header: BatchHeader) -> tuple[Iterable[DecodedRecord], bool]:
    """Open the compiled reader on a batch that is uncompressed and whose expansion is bounded.

    The second value says whether the batch is so large that its headers have to be counted while reading.
    """
    return _open(_uncompressed(data, header))


def _open(data: bytes | memoryview) -> tuple[Iterable[DecodedRecord], bool]:
    is_large = len(data) - HEADER_SIZE_BYTES > HEADER_FLOOD_SIZE_BYTES_MIN
    if is_large:
        refuse_header_flood(data)
    return cast("Iterable[DecodedRecord]", DefaultRecordBatch(data)), is_large


def _uncompressed(data: bytes, header: BatchHeader) -> bytes:
    """The batch as the compiled reader takes it."""
    if header.record_count > RECORDS_PER_BATCH_MAX:
        raise CorruptMessage("the batch has an invalid record count", record_count=header.record_count)
    codec = header.codec
    if codec is not Compression.NONE:
        payload = decompress(
            codec, memoryview(data)[HEADER_SIZE_BYTES:], size_bytes_max=DECOMPRESSED_BATCH_SIZE_BYTES_MAX
        )
        plain_attributes = (header.attributes & ~CODEC_MASK).to_bytes(2, "big", signed=True)
        data = b"".join((data[:21], plain_attributes, data[23:HEADER_SIZE_BYTES], payload))
    return data
