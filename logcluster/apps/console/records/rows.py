"""The part of a record that a list shows. Its size is bounded, however large the record is."""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.properties import listable, matching_property
from logcluster.client.fetching.stored_batches import BatchState
from logcluster.client.records import ConsumerRecord
from logcluster.model.limits import KIB
from logcluster.record.expiry import expiry_of
from logcluster.record.needle import Needle
from logcluster.schemas.wire_format import find_schema_id

EXCERPT_SIZE_BYTES: Final = 240
_LEAD_SIZE_BYTES: Final = 24
"""How much an excerpt shows before a match."""
LISTED_SIZE_BYTES_MAX: Final = 16 * KIB
"""Lists decode keys and values up to this size, because only whole ones can be decoded."""


class Excerpt(NamedTuple):
    """Some bytes of a key or value."""

    data: bytes
    position: int
    """Of `data` in the whole."""
    size_bytes: int
    """Of the whole."""
    framed: bytes = b""
    """The whole, if it may name a schema and is small enough to be decoded in a list."""


class Row(NamedTuple):
    """A record in a list."""

    partition: int
    offset: int
    timestamp_ms: int
    key: Excerpt | None
    value: Excerpt | None
    header_count: int
    matching_header: Excerpt | None
    """The name and value of a header or property that contains the searched text."""
    state: BatchState
    expires_at_ms: int | None
    message: ConsumerRecord | None
    """What its properties are decoded from, if the row is shown."""


def excerpt(data: bytes | None, needle: Needle | None = None) -> Excerpt | None:
    """The beginning of the bytes, or the part around a match that the beginning would not show."""
    if data is None:
        return None
    found = -1 if needle is None else needle.find(data)
    position = found - _LEAD_SIZE_BYTES if found > 2 * _LEAD_SIZE_BYTES else 0
    is_framed = len(data) <= LISTED_SIZE_BYTES_MAX and find_schema_id(data) is not None
    return Excerpt(data[position : position + EXCERPT_SIZE_BYTES], position, len(data), data if is_framed else b"")


def row_of(record: ConsumerRecord, state: BatchState, wanted: RecordFilter) -> Row:
    """The row of a record that passed the filter."""
    needle, field = wanted.needle, wanted.field
    header = _matching_header(record, needle) if needle is not None and field in {"all", "headers"} else None
    return Row(
        record.partition,
        record.offset,
        record.timestamp_ms,
        excerpt(record.key, needle if field in {"all", "key"} else None),
        excerpt(record.value, needle if field in {"all", "value"} else None),
        len(record.headers),
        excerpt(header, needle),
        state,
        expiry_of(record.headers),
        listable(record),
    )


def _matching_header(record: ConsumerRecord, needle: Needle) -> bytes | None:
    if (decoded := matching_property(record, needle)) is not None:
        return decoded
    header = needle.header(record.headers)
    return None if header is None else header[0].encode() + b": " + (header[1] or b"")
