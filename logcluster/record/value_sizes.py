"""Measures the values of the records in a batch."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.model.limits import KIB
from logcluster.record.batch import open_records
from logcluster.record.compression import Compression
from logcluster.record.header import BatchHeader
from logcluster.record.steps import READER_ERRORS, raise_corrupt


def value_sizes(data: bytes | memoryview, header: BatchHeader) -> tuple[Sequence[int], Sequence[int]]:
    """Return the offsets of a checked batch's records, and the uncompressed size of each value.

    Raises:
        CorruptMessage: the records cannot be read.
    """
    offsets, sizes = [], []
    try:
        for record in open_records(bytes(data), header)[0]:
            offsets.append(record.offset)
            sizes.append(len(record.value or b""))
    except READER_ERRORS as error:
        raise_corrupt(error)
    return offsets, sizes


def is_quick_to_measure(header: BatchHeader) -> bool:
    """Whether `value_sizes` may run on the event loop."""
    if header.codec is not Compression.NONE:
        return header.size_bytes <= 16 * KIB
    return header.record_count == 1 or header.size_bytes <= 128 * KIB
