"""Reads large batches in loops that let other threads acquire the GIL, and limits their headers.

This module must not be compiled (`hatch_build.py`): a compiled loop holds the GIL until it ends, and would stall the
broker's event loop.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from logcluster.model.errors import InvalidRecord
from logcluster.model.limits import HEADERS_PER_BATCH_MAX
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.record.steps import DecodedRecord
from logcluster.record.varint import read_varint

_HEADER_SIZE_BYTES_MIN: Final = 2
HEADER_FLOOD_SIZE_BYTES_MIN: Final = HEADERS_PER_BATCH_MAX * _HEADER_SIZE_BYTES_MIN
"""Records smaller than this cannot hold more headers than a batch may."""


def refuse_header_flood(data: bytes | memoryview) -> None:
    """Refuse a record that alone claims more headers than a batch may have: each becomes an object 30 times its size.

    Steps from record to record, so it costs only batches above 2 MB. Damage met on the way is left to the reader.
    """
    position = HEADER_SIZE_BYTES
    try:
        while position < len(data):
            length, position = read_varint(data, position)
            if length < 0:
                return
            if length > HEADER_FLOOD_SIZE_BYTES_MIN:
                header_count = _read_header_count(data, position)
                if header_count > HEADERS_PER_BATCH_MAX:
                    raise InvalidRecord("a record has too many headers", header_count=header_count)
            position += length
    except IndexError, ValueError:
        return


def _read_header_count(data: bytes | memoryview, position: int) -> int:
    """Skip to the header count of the record whose body starts at `position`."""
    for _ in range(3):  # attributes, timestamp, offset
        _, position = read_varint(data, position)
    for _ in range(2):  # key, value
        length, position = read_varint(data, position)
        position += max(length, 0)
    count, _ = read_varint(data, position)
    return count


def list_bounded(reader: Iterable[DecodedRecord]) -> list[DecodedRecord]:
    """Collect the records of a large batch, but no more headers than a batch may have."""
    records: list[DecodedRecord] = []
    header_count = 0
    for record in reader:
        header_count += len(record.headers)
        if header_count > HEADERS_PER_BATCH_MAX:
            raise InvalidRecord("a batch has too many headers", header_count_max=HEADERS_PER_BATCH_MAX)
        records.append(record)
    return records
