"""Removes records from a stored batch without changing the remaining records or their meaning.

Offsets and timestamps are relative to the batch's base values, which the header keeps, so records are copied unchanged.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.model.errors import CorruptMessage
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, DECOMPRESSED_BATCH_SIZE_BYTES_MAX
from logcluster.record.compression import Buffer, Compression, compress, compress_whole, decompress
from logcluster.record.header import CODEC_MASK, HEADER_SIZE_BYTES, BatchHeader, seal
from logcluster.record.varint import read_varint

_PAYLOAD_SIZE_BYTES_MAX: Final = BATCH_SIZE_BYTES_MAX - HEADER_SIZE_BYTES
_FALLBACK_LEVELS: Final = (3, 19)


def select_records(data: Buffer, header: BatchHeader, is_kept: Sequence[int]) -> bytes:
    """The batch `data` with only those of its records for which `is_kept` holds; perhaps with none.

    If the remaining records cannot be compressed to a valid size, the batch is returned unchanged.

    Raises:
        CorruptMessage: the batch does not hold as many whole records.
    """
    plain = header.attributes & ~CODEC_MASK
    if not any(is_kept):
        return seal(header._replace(attributes=plain, record_count=0), b"")
    codec = header.codec
    records = bytes(memoryview(data)[HEADER_SIZE_BYTES:])
    if codec is not Compression.NONE:
        records = decompress(codec, records, size_bytes_max=DECOMPRESSED_BATCH_SIZE_BYTES_MAX)
    try:
        parts = _cut(records, is_kept)
    except (IndexError, ValueError) as error:
        raise CorruptMessage("a record is truncated", base_offset=header.base_offset) from error
    payload = b"".join(parts)
    if codec is not Compression.NONE:
        compressed = compress(codec, payload)
        if min(len(compressed), len(payload)) > _PAYLOAD_SIZE_BYTES_MAX:
            # The producer compressed better, and every reader would take a larger batch for corruption.
            for level in _FALLBACK_LEVELS:
                if len(compressed := compress_whole(payload, level=level)) <= _PAYLOAD_SIZE_BYTES_MAX:
                    return seal(
                        header._replace(attributes=plain | Compression.ZSTD, record_count=len(parts)), compressed
                    )
            return bytes(data)
        if len(compressed) < len(payload):
            return seal(header._replace(record_count=len(parts)), compressed)
    return seal(header._replace(attributes=plain, record_count=len(parts)), payload)


def _cut(records: bytes, is_kept: Sequence[int]) -> list[bytes]:
    """The records that stay, by the length in front of each; most have one or two bytes of it.

    Raises:
        IndexError, ValueError: they are not whole ones and nothing more.
    """
    parts = []
    position = 0
    for kept in is_kept:
        begin = position
        low = records[begin]
        if low & 1:
            raise ValueError("negative length")
        if low < 0x80:
            position += 1 + (low >> 1)
        elif (high := records[begin + 1]) < 0x80:
            position += 2 + ((low & 0x7F) >> 1) + (high << 6)
        else:
            length, position = read_varint(records, begin)
            position += length
        if kept:
            parts.append(records[begin:position])
    if position != len(records):
        raise ValueError("the length does not match the total size of the records")
    return parts
