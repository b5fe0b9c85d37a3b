"""Splits stored batches into records for queues, so that any subset can be reassembled into a batch.

Records are copied unchanged; their offsets and timestamps stay relative to the batch's base values. Every queue record
passes through here, so the compiled reader parses the keys, and everything else is one short loop.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple
from zlib import crc32

from logcluster.model.errors import CorruptMessage
from logcluster.model.header_names import NOT_BEFORE_HEADER
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, DECOMPRESSED_BATCH_SIZE_BYTES_MAX, RECORDS_PER_BATCH_MAX
from logcluster.record.batch import decode_records, open_records, read_all
from logcluster.record.compression import Compression, compress_whole, decompress
from logcluster.record.expiry import expiry_of_raw, may_expire, time_of_raw
from logcluster.record.header import (
    APPEND_TIME_FLAG,
    ATTRIBUTES_POSITION,
    CODEC_MASK,
    HEADER_SIZE_BYTES,
    BatchHeader,
    has_valid_crc,
    seal,
    seal_records,
)
from logcluster.record.priority import priorities_of_raw
from logcluster.record.steps import READER_ERRORS, DecodedRecord, raise_corrupt
from logcluster.record.varint import read_varint

_NOT_BEFORE: Final = NOT_BEFORE_HEADER.encode()


class CutBatch(NamedTuple):
    """A stored batch, decompressed and split into records.

    Attributes:
        header: marked as uncompressed; size, checksum and count are still those of the stored batch.
        offsets: the records' offsets, ascending; they may have gaps in a compacted log.
        key_hashes: None for a record without a key. The hashes are the same on all brokers.
        expiries: the offset and wall-clock expiry time of each record with a time to live.
        records: the records' bytes.
        delays: the offset, earliest delivery time and priority of each record that has such a time.
    """

    header: BatchHeader
    offsets: Sequence[int]
    key_hashes: list[int | None]
    expiries: tuple[tuple[int, int], ...]
    records: list[bytes]
    delays: Sequence[tuple[int, int, int]] = ()


def cut_batch(
    data: bytes,
    header: BatchHeader,
    *,
    finds_delays: bool = True,
    size_bytes_max: int = DECOMPRESSED_BATCH_SIZE_BYTES_MAX,
) -> CutBatch:
    """Cut the batch `data`, whose checksum was looked at.

    Raises:
        CorruptMessage: it does not hold `record_count` whole records and nothing more.
        InvalidRecord: a record has too many headers.
        MessageTooLarge: it decompresses to more than the limit.
    """
    if header.codec is not Compression.NONE:
        payload = memoryview(data)[HEADER_SIZE_BYTES:]
        records = decompress(header.codec, payload, size_bytes_max=size_bytes_max)
        header = header._replace(attributes=header.attributes & ~CODEC_MASK)
        attributes = header.attributes.to_bytes(2, "big", signed=True)
        data = b"".join(
            (data[:ATTRIBUTES_POSITION], attributes, data[ATTRIBUTES_POSITION + 2 : HEADER_SIZE_BYTES], records)
        )
        del records  # or a large batch would be in memory three times
    count = header.record_count
    if not count:
        return CutBatch(header, (), [], (), [])
    reader, _ = open_records(data, header)
    offsets: Sequence[int] = range(header.base_offset, header.next_offset)
    try:
        if count == len(offsets):
            keys = [record.key for record in reader]
        else:
            found = [(record.offset, record.key) for record in reader]
            offsets = [offset for offset, _ in found]
            keys = [key for _, key in found]
        ends = _find_ends(data, count)
    except (IndexError, *READER_ERRORS) as error:
        raise_corrupt(error)
    if ends[-1] != len(data) or len(keys) != count:
        raise CorruptMessage("a batch must contain only whole records", base_offset=header.base_offset)
    expiries: tuple[tuple[int, int], ...] = ()
    if may_expire(data):
        times = [expiry_of_raw(data, start, end) for start, end in pairwise(ends)]
        expiries = tuple([(offset, time) for offset, time in zip(offsets, times, strict=True) if time is not None])
    parts = [data[start:end] for start, end in pairwise(ends)]
    key_hashes = [None if key is None else crc32(key) for key in keys]
    delays = _delays(offsets, parts) if finds_delays and _NOT_BEFORE in data else ()
    return CutBatch(header, offsets, key_hashes, expiries, parts, delays)


def may_have_delays(data: bytes, header: BatchHeader) -> bool:
    """False if `cut_batch` would certainly find no delay."""
    return header.codec is not Compression.NONE or _NOT_BEFORE in data


def _delays(offsets: Sequence[int], records: Sequence[bytes]) -> list[tuple[int, int, int]]:
    times = [time_of_raw(record, 0, len(record), _NOT_BEFORE) for record in records]
    return [
        (offset, time_ms, priority)
        for offset, time_ms, priority in zip(offsets, times, priorities_of_raw(records), strict=True)
        if time_ms is not None
    ]


def _find_ends(data: bytes, count: int) -> list[int]:
    """Where the first record of a batch begins, and where each ends, by the length in front of it."""
    position = HEADER_SIZE_BYTES
    ends = [position]
    for _ in range(count):
        low = data[position]
        if low < 0x80:
            position += 1 + (low >> 1)
        elif (high := data[position + 1]) < 0x80:
            position += 2 + ((low & 0x7F) >> 1) + (high << 6)
        else:
            length, position = read_varint(data, position)
            position += length
        ends.append(position)
    return ends


def timestamps_of(cut: CutBatch) -> list[int]:
    """The timestamp of each record of a cut batch."""
    header = cut.header
    if header.attributes & APPEND_TIME_FLAG:
        return [header.max_timestamp_ms] * len(cut.records)
    # The timestamp follows the record's length and one byte of attributes.
    return [header.base_timestamp_ms + read_varint(record, read_varint(record, 0)[1] + 1)[0] for record in cut.records]


def join_records(cut: CutBatch, offsets: Sequence[int]) -> bytes:
    """One uncompressed batch of some records of a cut one; `offsets` ascend and are all in it.

    It can exceed the largest valid batch. Read it with `decode_joined`, or give clients `join_compressed` instead.
    """
    header, known, records = cut.header, cut.offsets, cut.records
    if type(known) is range:
        base_offset = known.start
        chosen = [records[offset - base_offset] for offset in offsets]
    else:
        chosen = [records[bisect_left(known, offset)] for offset in offsets]
    return seal_records(header, chosen)


def join_compressed(cut: CutBatch, offsets: Sequence[int]) -> bytes:
    """As `join_records`, for records that are too large without compression."""
    header = cut.header._replace(attributes=cut.header.attributes | Compression.ZSTD, record_count=len(offsets))
    return seal(header, compress_whole(memoryview(join_records(cut, offsets))[HEADER_SIZE_BYTES:]))


def decode_joined(data: bytes, *, check_crc: bool = True) -> list[DecodedRecord]:
    """Decode a stored batch, or a result of `join_records` of any size. Raises what `decode_records` raises."""
    if len(data) <= BATCH_SIZE_BYTES_MAX:
        return decode_records(data, check_crc=check_crc)
    if check_crc and not has_valid_crc(data):
        raise CorruptMessage("the batch has an invalid checksum")
    return read_all(data, RECORDS_PER_BATCH_MAX)
