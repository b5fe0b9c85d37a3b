"""Extracts what compaction needs from a stored batch: the keys of its records, and which records are tombstones.

Each record is released before the next one is read. That is more than twice as fast as building a list, and a record
with many headers costs no memory. The batches come from a log, so their offsets may have gaps.
"""

from __future__ import annotations

from logcluster.record.batch import open_records
from logcluster.record.header import BatchHeader
from logcluster.record.steps import READER_ERRORS, raise_corrupt


def read_keys(data: bytes, header: BatchHeader) -> list[bytes | None]:
    """The key of each record of the batch `data`, whose checksum was looked at.

    Raises:
        CorruptMessage: it does not hold `record_count` whole records and nothing more.
        InvalidRecord: a record has too many headers.
        MessageTooLarge: it decompresses to more than the limit.
    """
    reader, _ = open_records(data, header)
    try:
        return [record.key for record in reader]
    except READER_ERRORS as error:
        raise_corrupt(error)


def find_tombstones(data: bytes, header: BatchHeader) -> list[bool]:
    """Whether each record has a key and no value.

    Raises: as `read_keys`.
    """
    reader, _ = open_records(data, header)
    try:
        return [record.value is None and record.key is not None for record in reader]
    except READER_ERRORS as error:
        raise_corrupt(error)
