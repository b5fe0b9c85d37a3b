"""Decodes a batch column by column: the offsets, timestamps or values of many records at once.

Records with the same layout are decoded as `runs`, and all others by the compiled reader.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any, ClassVar, Final, Self

from logcluster.model.errors import CorruptMessage
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX, RECORDS_PER_BATCH_MAX
from logcluster.record.batch import read_all
from logcluster.record.checksum import COPIED_SIZE_BYTES_MAX, crc32c
from logcluster.record.compression import Buffer, Compression, decompress
from logcluster.record.header import ATTRIBUTES_POSITION, HEADER_SIZE_BYTES, BatchHeader
from logcluster.record.runs import RUN_RECORDS_MIN, Headers, Row, Run, next_run
from logcluster.record.steps import DecodedRecord, plain_batch, raise_corrupt

_COPIED_RECORD_SIZE_BYTES_MAX: Final = 256
"""Columns come faster out of `bytes` than out of a view; for larger records, copying all of them costs more."""
_MANY: Final = 700
"""With so many new objects CPython collects garbage."""
_key_of: Final = attrgetter("key")
_value_of: Final = attrgetter("value")
_headers_of: Final = attrgetter("headers")
_new: Final[Any] = tuple.__new__


def make_many[Made](count: int, make: Callable[[], Made]) -> Made:
    """Make so many records without a garbage collection.

    Each is several objects. The collector would look at all of them again and again while none can be garbage, at up to
    half of the cost of reading.
    """
    if count < _MANY or not gc.isenabled():
        return make()
    gc.disable()
    try:
        return make()
    finally:
        gc.enable()


class ReadRecords:
    """Records that were read one by one, as columns."""

    __slots__ = ("_records", "offsets")

    _timestamp_of: ClassVar = attrgetter("timestamp")

    def __init__(self, records: Sequence[DecodedRecord]) -> None:
        self._records = records
        offsets = [record.offset for record in records]
        gapless = range(offsets[0], offsets[0] + len(offsets)) if offsets else range(0)
        self.offsets: Sequence[int] = gapless if offsets == [*gapless] else tuple(offsets)

    @property
    def has_headers(self) -> bool:
        """Whether any of them has some."""
        return any(map(_headers_of, self._records))

    def part(self, begin: int, end: int) -> Self:
        """Some of them."""
        return type(self)(self._records[begin:end])

    def select(self, is_wanted: Callable[[Headers], bool]) -> Self:
        """Those without headers, or whose headers are such that they are wanted."""
        if not self.has_headers:
            return self
        return type(self)([record for record in self._records if not record.headers or is_wanted(record.headers)])

    def timestamps(self) -> Iterable[int]:
        """In ms."""
        return map(self._timestamp_of, self._records)

    def keys(self) -> Iterable[bytes | None]:
        """None where a record has none."""
        return map(_key_of, self._records)

    def values(self) -> Iterable[bytes | None]:
        """None where a record is a tombstone."""
        return map(_value_of, self._records)

    def headers(self) -> Iterable[Headers]:
        """Of each record a list of its own."""
        return map(_headers_of, self._records)

    def rows(self, kind: type[Row], topic: str, partition: int) -> Iterable[Row]:
        """As named tuples of topic, partition, offset, time in ms, key, value and headers."""
        # For a few records columns would cost three times as much.
        return [
            _new(kind, (topic, partition, one.offset, one.timestamp, one.key, one.value, one.headers))
            for one in self._records
        ]


def decode_columns(data: Buffer, position: int, header: BatchHeader) -> list[Run | ReadRecords]:
    """Look at all of the batch at `position`, whose header was read.

    A memoryview has to be one of bytes or of a bytearray.

    Raises: as `decode_records`.
    """
    end = position + header.size_bytes
    checked: Buffer = memoryview(data)[position + ATTRIBUTES_POSITION : end]
    if (
        header.size_bytes < COPIED_SIZE_BYTES_MAX
        or header.size_bytes < _COPIED_RECORD_SIZE_BYTES_MAX * header.record_count
    ):
        checked = bytes(checked)
    if crc32c(checked) != header.crc or end > len(data):
        raise CorruptMessage("the batch has an invalid checksum", crc=header.crc, base_offset=header.base_offset)
    count = header.record_count
    if not count:
        return []
    if count > RECORDS_PER_BATCH_MAX:
        raise CorruptMessage("the batch has an invalid record count", record_count=count)
    codec = header.codec
    start = HEADER_SIZE_BYTES - ATTRIBUTES_POSITION
    records: Buffer = checked
    if codec is not Compression.NONE:
        records = decompress(codec, memoryview(checked)[start:], size_bytes_max=DECOMPRESSED_BATCH_SIZE_BYTES_MAX)
        start = 0
    found: list[Run | ReadRecords] = []
    while count >= RUN_RECORDS_MIN:
        following = next_run(records, start, count, header)
        if following is None:
            break
        run, start = following
        found.append(run)
        count -= len(run.offsets)
    if count:
        batch = memoryview(data)[position:end]
        if records is not checked or count < header.record_count:
            batch = memoryview(plain_batch(batch, header, count, memoryview(records)[start:]))
        # The reader looks one byte beyond the last record, where bytes objects and bytearrays have a zero.
        found.append(make_many(count, lambda: ReadRecords(read_all(batch, count))))
    elif start < len(records):
        raise_corrupt(f"{len(records) - start} bytes remain after the last record")
    return found
