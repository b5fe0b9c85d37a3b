"""Changes the headers of a batch's records. Offsets, timestamps and the producer's sequence stay the same."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from logcluster.model.errors import InvalidRecord, MessageTooLarge
from logcluster.model.limits import (
    DECOMPRESSED_BATCH_SIZE_BYTES_MAX,
    HEADERS_PER_BATCH_MAX,
    HEADERS_PER_RECORD_MAX,
    KIB,
)
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.record.compression import Compression, compress
from logcluster.record.header import BatchHeader, seal
from logcluster.record.steps import READER_ERRORS, BatchRecords, DecodedRecord, raise_corrupt
from logcluster.record.varint import encode_varint

HeaderList: TypeAlias = list[tuple[str, bytes | None]]
_FIELD_COST: Final = 10


class HeaderFilter(NamedTuple):
    """Decides which headers a record keeps.

    Attributes:
        markers: `apply` changes no record whose bytes contain none of these.
        apply: takes a record's key and headers.
        exemption: a batch in which this occurs as it is sent needs no filter.
        check_size: takes the size of each record, and raises to refuse its batch.
    """

    markers: tuple[bytes, ...]
    apply: Callable[[bytes | None, HeaderList], HeaderList]
    exemption: re.Pattern[bytes] | None = None
    check_size: Callable[[int], None] | None = None


def filter_in_steps(records: BatchRecords, header_filter: HeaderFilter) -> Steps[bytearray | None]:
    """Return the uncompressed records with filtered headers, or None if no header changes.

    Raises:
        CorruptMessage, InvalidRecord: the records are malformed.
        MessageTooLarge: added headers take the batch beyond a limit.
    """
    encoded, is_changed, header_count, cost = bytearray(), False, 0, 0
    while (window := records.next_window()) is not None:
        if window.is_long_record:
            records.look_at(window)  # bounds the number of headers
        try:
            decoded = list(records.read(window))
        except READER_ERRORS as error:
            raise_corrupt(error)
        for record in decoded:
            headers = header_filter.apply(record.key, record.headers)
            if len(headers) > HEADERS_PER_RECORD_MAX:
                raise InvalidRecord("a record has too many headers", header_count_max=HEADERS_PER_RECORD_MAX)
            is_changed = is_changed or headers != record.headers
            encoded += (data := _encode(record, headers, records.header))
            if header_filter.check_size is not None:
                header_filter.check_size(len(data))
            header_count += len(headers)
            if header_count > HEADERS_PER_BATCH_MAX or len(encoded) > DECOMPRESSED_BATCH_SIZE_BYTES_MAX:
                raise MessageTooLarge("the batch is too large for consumers", hint="lower the producer's batch size")
            cost += _FIELD_COST * (2 + len(record.headers)) + len(data) // KIB
            if cost >= STEP_COST_MAX:
                yield cost
                cost = 0
    yield cost
    return encoded if is_changed else None


def with_records(header: BatchHeader, records: bytearray) -> bytes:
    """Return the batch with these records, compressed as the header says."""
    return seal(header, records if header.codec is Compression.NONE else compress(header.codec, records))


def _encode(record: DecodedRecord, headers: HeaderList, batch: BatchHeader) -> bytes:
    parts = [b"\0", _zigzag(record.timestamp - batch.base_timestamp_ms), _zigzag(record.offset - batch.base_offset)]
    parts += (*_sized(record.key), *_sized(record.value), _zigzag(len(headers)))
    for name, value in headers:
        parts += (*_sized(name.encode()), *_sized(value))
    return b"".join((_zigzag(sum(map(len, parts))), *parts))


def _sized(data: bytes | None) -> tuple[bytes, bytes]:
    return _zigzag(-1 if data is None else len(data)), data or b""


def _zigzag(number: int) -> bytes:
    return encode_varint(number << 1 if number >= 0 else ~(number << 1))
