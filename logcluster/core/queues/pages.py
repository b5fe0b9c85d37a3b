"""The stored form of parked records: compressed pages, each for a fixed range of offsets.

A page is stored like a tracked record, under a number above all real offsets. In a write, the pages therefore follow
the tracked records, so a record that leaves a page is never missing from a partly stored change.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from itertools import compress, repeat
from typing import Final, NamedTuple

from logcluster.model.errors import CorruptMessage
from logcluster.model.queues import QueueRecordState

PAGE_LENGTH: Final = 512
PAGE_BASE: Final = 2**62
_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


class Row(NamedTuple):
    """A parked record, with the fields of `QueueRecordState`. Its delay began at `since_ms`."""

    not_before_ms: int
    since_ms: int
    expires_at_ms: int
    key_hash: int | None
    priority: int
    delivery_count: int = 0
    failure_count: int = 0
    lost_count: int = 0
    returned_count: int = 0
    refused_delivery: int = 0
    first_delivered_ms: int = 0
    last_reason: str = ""


def offsets_of(number: int, mask: int) -> list[int]:
    """Return the offsets of a page, given one bit for each."""
    first = number * PAGE_LENGTH
    return list(compress(range(first, first + PAGE_LENGTH), f"{mask:b}"[::-1].encode().translate(_FLAGS)))


def mask_of(rows: Mapping[int, Row]) -> int:
    """The inverse of `offsets_of`."""
    return sum([1 << offset % PAGE_LENGTH for offset in rows])


def encode_page(rows: Mapping[int, Row]) -> bytes:
    """Encode the mask and the columns as JSON. A column whose values are equal is a single value."""
    columns = zip(*[rows[offset] for offset in sorted(rows)], strict=True)
    values = [column[0] if column.count(column[0]) == len(column) else column for column in columns]
    return zlib.compress(json.dumps([mask_of(rows), *values], separators=(",", ":")).encode(), 1)


def decode_page(number: int, data: bytes) -> dict[int, Row]:
    """Return the rows by ascending offset, or raise `CorruptMessage`."""
    try:
        mask, *values = json.loads(zlib.decompress(data))
        offsets = offsets_of(number, mask)
        columns = [value if type(value) is list else repeat(value, len(offsets)) for value in values]
        return dict(zip(offsets, map(tuple.__new__, repeat(Row), zip(*columns, strict=True)), strict=True))
    except (zlib.error, ValueError, TypeError) as error:
        raise CorruptMessage("the parked records of a queue cannot be decoded") from error


def stored_offsets(state: QueueRecordState) -> list[int]:
    """Return the unfinished records that a tracked record or a page stands for."""
    return list(decode_page(state.offset - PAGE_BASE, state.page)) if state.page else [state.offset]


def page_below(state: QueueRecordState, end_offset: int, gain_ms: int) -> QueueRecordState | None:
    """Return a page without the records from `end_offset` on. The others expire `gain_ms` later."""
    rows = {
        offset: row._replace(expires_at_ms=row.expires_at_ms + gain_ms) if gain_ms and row.expires_at_ms else row
        for offset, row in decode_page(state.offset - PAGE_BASE, state.page).items()
        if offset < end_offset
    }
    return QueueRecordState(offset=state.offset, page=encode_page(rows)) if rows else None
