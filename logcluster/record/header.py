"""Layout and header of a record batch, Kafka's format v2: reading, checking the checksum, stamping.

    position  size  field
    0         8     base_offset             stamped by the leader
    8         4     length                  bytes after this field: size_bytes - 12
    12        4     leader_epoch            stamped by the leader, -1 before
    16        1     magic                   2
    17        4     crc                     CRC-32C of everything from position 21 to the end
    21        2     attributes              bits 0-2 codec, 3 append time, 4 transactional, 5 control, 6 delete horizon
    23        4     last_offset_delta
    27        8     base_timestamp_ms
    35        8     max_timestamp_ms
    43        8     producer_id             -1: none; so are the two below
    51        2     producer_epoch
    53        4     base_sequence
    57        4     record_count
    61        ...   records, compressed as one block

All numbers are big-endian. The checksum leaves out base offset and leader epoch, so that a broker stamps them without
touching the rest. After compaction offsets have gaps: `record_count` may be less than `last_offset_delta + 1`.
Source: Kafka's DefaultRecordBatch, KIP-98.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from logcluster.model.errors import CorruptMessage, UnsupportedCompression, UnsupportedVersion
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, SEQUENCE_MAX
from logcluster.record.checksum import COPIED_SIZE_BYTES_MAX, crc32c, crc_of
from logcluster.record.compression import Buffer, Compression

__all__ = [
    "ATTRIBUTES_POSITION",
    "HEADER_SIZE_BYTES",
    "LENGTH_PREFIX_SIZE_BYTES",
    "MAGIC",
    "BatchHeader",
    "NewBatch",
    "TimestampType",
    "check_crc",
    "crc32c",
    "has_valid_crc",
    "iterate_headers",
    "mark_transactional",
    "read_header",
    "seal",
    "seal_parts",
    "seal_records",
    "stamp",
    "stamp_all",
]

HEADER_SIZE_BYTES: Final = 61
LENGTH_PREFIX_SIZE_BYTES: Final = 12
"""Base offset and length, which the length field does not count."""
MAGIC: Final = 2
MAGIC_POSITION: Final = 16
ATTRIBUTES_POSITION: Final = 21

CODEC_MASK: Final = 0x07
APPEND_TIME_FLAG: Final = 0x08
TRANSACTIONAL_FLAG: Final = 0x10
CONTROL_FLAG: Final = 0x20

_HEADER: Final = struct.Struct(">qiibIhiqqqhii")
_unpack_header: Final = _HEADER.unpack_from
_STAMP: Final = struct.Struct(">qii")
_UNCHECKED: Final = struct.Struct(">qiibI")
"""The part that the checksum does not cover, and the checksum."""
_CRC: Final = struct.Struct(">I")
_CHECKED: Final = struct.Struct(">hiqqqhii")
"""The part of the header that the checksum covers."""
_MAX_TIMESTAMP_IN_CHECKED: Final = 14
_new_tuple: Final = tuple.__new__
_CODECS: Final = tuple(Compression)
"""By number: an enum looks that up much more slowly."""


class TimestampType:
    """What a record's timestamp means."""

    CREATE_TIME: Final = 0
    LOG_APPEND_TIME: Final = 1


class BatchHeader(NamedTuple):
    """The header as stored; -1 stands for an absent leader epoch, producer or timestamp, as in the format."""

    base_offset: int
    size_bytes: int
    """Of the whole batch, header and length prefix included."""
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def last_offset(self) -> int:
        """Offset of the last record (inclusive), also when compaction has removed it."""
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        """Offset that follows the batch."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def codec(self) -> Compression:
        """How the records are compressed.

        Raises:
            UnsupportedCompression: the number stands for no codec.
        """
        number = self.attributes & CODEC_MASK
        if number >= len(_CODECS):
            raise UnsupportedCompression(f"compression codec {number} is unknown", codec=number)
        return _CODECS[number]

    @property
    def is_transactional(self) -> bool:
        return self.attributes & TRANSACTIONAL_FLAG != 0

    @property
    def is_control(self) -> bool:
        """Whether the batch holds a marker of the system rather than records of a user."""
        return self.attributes & CONTROL_FLAG != 0

    @property
    def has_producer(self) -> bool:
        """Whether an idempotent or transactional producer sent it."""
        return self.producer_id >= 0

    @property
    def last_sequence(self) -> int:
        """Sequence number of the last record; numbers wrap from 2^31-1 to 0; -1 when the batch has none."""
        if self.base_sequence < 0:
            return -1
        last = self.base_sequence + self.last_offset_delta
        return last if last <= SEQUENCE_MAX else last - SEQUENCE_MAX - 1

    @property
    def timestamp_type(self) -> int:
        """One of `TimestampType`; with append time all records carry `max_timestamp_ms`."""
        return TimestampType.LOG_APPEND_TIME if self.attributes & APPEND_TIME_FLAG else TimestampType.CREATE_TIME


NewBatch = tuple[bytes | memoryview, BatchHeader]
"""A client's batch and its header."""


def read_header(data: Buffer, position: int = 0) -> BatchHeader:
    """Read the header at `position`; neither the checksum nor that the whole batch is present is checked.

    Raises:
        CorruptMessage: fewer than 61 bytes are left, or sizes and counts are impossible (zeros are).
        UnsupportedVersion: the magic byte is not 2.
    """
    try:
        fields = [*_unpack_header(data, position)]
    except struct.error:
        raise CorruptMessage("a batch header is truncated", size_bytes=max(0, len(data) - position)) from None
    fields[1] = size_bytes = fields[1] + LENGTH_PREFIX_SIZE_BYTES
    header = _new_tuple(BatchHeader, fields)
    if size_bytes < HEADER_SIZE_BYTES or size_bytes > BATCH_SIZE_BYTES_MAX:
        raise CorruptMessage(f"invalid batch size: {size_bytes} bytes", size_bytes=size_bytes, position=position)
    if header.magic != MAGIC:
        raise UnsupportedVersion(f"record format {header.magic} is not supported", magic=header.magic)
    last_offset_delta, record_count = header.last_offset_delta, header.record_count
    if last_offset_delta < 0 or record_count < 0 or record_count > last_offset_delta + 1 or header.base_offset < 0:
        raise CorruptMessage(
            "a batch header has invalid offsets or counts",
            base_offset=header.base_offset,
            last_offset_delta=last_offset_delta,
            record_count=record_count,
        )
    return header


def check_crc(data: Buffer, position: int, header: BatchHeader) -> bool:
    """Whether the batch at `position`, whose header was read, is whole and its checksum right."""
    end = position + header.size_bytes
    if end > len(data):
        return False
    if header.size_bytes <= COPIED_SIZE_BYTES_MAX and type(data) is bytes:
        return crc_of(data[position + ATTRIBUTES_POSITION : end]) == header.crc
    return crc32c(memoryview(data)[position + ATTRIBUTES_POSITION : end]) == header.crc


def has_valid_crc(data: bytes) -> bool:
    """As `check_crc`, for exactly one batch of any size."""
    return data[MAGIC_POSITION + 1 : ATTRIBUTES_POSITION] == _CRC.pack(crc32c(memoryview(data)[ATTRIBUTES_POSITION:]))


def iterate_headers(data: Buffer, position: int = 0) -> Iterator[tuple[int, BatchHeader]]:
    """Yield position and header of each whole batch from `position` on; stop before a partial one at the end.

    Raises:
        CorruptMessage, UnsupportedVersion: as `read_header`, at the batch concerned.
    """
    size_bytes = len(data)
    while size_bytes - position >= HEADER_SIZE_BYTES:
        header = read_header(data, position)
        if header.size_bytes > size_bytes - position:
            return
        yield position, header
        position += header.size_bytes


def stamp(data: Buffer, *, base_offset: int, leader_epoch: int, log_append_time_ms: int | None = None) -> bytes:
    """Copy one batch with the leader's offset and epoch set, and its timestamp if the topic says append time.

    `data` is exactly one valid batch. Without an append time the checksum stays as it is.
    """
    length = len(data) - LENGTH_PREFIX_SIZE_BYTES
    if log_append_time_ms is None:
        return b"".join((_STAMP.pack(base_offset, length, leader_epoch), memoryview(data)[MAGIC_POSITION:]))
    checked = bytearray(memoryview(data)[ATTRIBUTES_POSITION:])
    checked[1] |= APPEND_TIME_FLAG
    struct.pack_into(">q", checked, _MAX_TIMESTAMP_IN_CHECKED, log_append_time_ms)
    return b"".join(
        (_STAMP.pack(base_offset, length, leader_epoch), bytes((MAGIC,)), _CRC.pack(crc32c(checked)), checked)
    )


def stamp_all(
    batches: Iterable[NewBatch], base_offset: int, leader_epoch: int, log_append_time_ms: int = -1
) -> tuple[bytes, list[BatchHeader]]:
    """Stamp valid batches so that they follow one another; returns them as one piece, and their headers.

    Args:
        log_append_time_ms: see `stamp`; -1: their timestamps stay.
    """
    parts: list[Buffer] = []
    headers: list[BatchHeader] = []
    for batch, header in batches:
        if log_append_time_ms < 0:
            parts.append(_STAMP.pack(base_offset, len(batch) - LENGTH_PREFIX_SIZE_BYTES, leader_epoch))
            parts.append(memoryview(batch)[MAGIC_POSITION:])
            headers.append(_new_tuple(BatchHeader, (base_offset, header[1], leader_epoch) + header[3:]))  # noqa: RUF005
        else:
            parts.append(
                stamp(batch, base_offset=base_offset, leader_epoch=leader_epoch, log_append_time_ms=log_append_time_ms)
            )
            headers.append(read_header(parts[-1]))
        base_offset += header.last_offset_delta + 1
    return b"".join(parts), headers


def mark_transactional(data: Buffer) -> bytes:
    """Copy one batch as part of a transaction."""
    checked = bytearray(memoryview(data)[ATTRIBUTES_POSITION:])
    checked[1] |= TRANSACTIONAL_FLAG
    return b"".join((memoryview(data)[: MAGIC_POSITION + 1], _CRC.pack(crc32c(checked)), checked))


def seal(header: BatchHeader, payload: Buffer) -> bytes:
    """Put a batch together: size and checksum are computed, the header's own are ignored."""
    checked = b"".join((_CHECKED.pack(*header[5:]), payload))
    return _seal(header, checked)


def seal_parts(fields: tuple[int, ...], records: Iterable[Buffer]) -> list[Buffer]:
    """Return a producer's batch in parts. The records of a large batch are not copied.

    Args:
        fields: of the header, from the attributes on.
    """
    parts: list[Buffer] = [_CHECKED.pack(*fields), *records]
    size_bytes = sum(map(len, parts))
    if size_bytes <= COPIED_SIZE_BYTES_MAX:
        parts = [b"".join(parts)]
    crc = 0
    for part in parts:
        crc = crc32c(part, crc)
    return [_UNCHECKED.pack(0, size_bytes + ATTRIBUTES_POSITION - LENGTH_PREFIX_SIZE_BYTES, -1, MAGIC, crc), *parts]


def seal_records(header: BatchHeader, records: Sequence[bytes]) -> bytes:
    """As `seal`, for whole records that are not compressed; they are counted, too."""
    return _seal(header, b"".join((_CHECKED.pack(*header[5:12], len(records)), *records)))


def _seal(header: BatchHeader, checked: bytes) -> bytes:
    length = len(checked) + ATTRIBUTES_POSITION - LENGTH_PREFIX_SIZE_BYTES
    return _UNCHECKED.pack(header.base_offset, length, header.leader_epoch, MAGIC, crc32c(checked)) + checked
