"""The list of a partition's segments in the object store, and its format.

A manifest lists the newest segments itself, and the older ones through pages of `PAGE_SEGMENTS` each. A commit rewrites
only the manifest, which stays small: about 80 KB for 100,000 segments. A manifest or page is one line of JSON, followed
by a line with its CRC-32 in hexadecimal.
"""

from __future__ import annotations

import json
import zlib
from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from logcluster.core.tiering.names import parse_name
from logcluster.model.errors import RemoteDataDamaged
from logcluster.record.compression import Buffer

PAGE_SEGMENTS: Final = 256
_FORMAT: Final = 1


class Extent(NamedTuple):
    """One object, and the offsets that it covers: a segment, or a page of segments.

    Attributes:
        name: within the partition's folder.
        size_bytes: of the batches.
        age_timestamp_ms: when its newest record was stored. Releases before 0.15.0 wrote a record's timestamp.
        index_position, index_size_bytes, index_checksum: of a segment's block index; 0 for a page.
    """

    name: str
    base_offset: int
    next_offset: int
    size_bytes: int
    segment_count: int
    max_timestamp_ms: int
    age_timestamp_ms: int
    index_position: int = 0
    index_size_bytes: int = 0
    index_checksum: int = 0

    @property
    def is_page(self) -> bool:
        return self.name.endswith(".page")


Listing = tuple[Extent, ...]
"""The contents of a manifest or a page, in offset order. Only a manifest has pages, and they come first."""


def page_of(name: str, segments: Sequence[Extent]) -> Extent:
    """Summarize the page that lists these segments."""
    return Extent(
        name,
        segments[0].base_offset,
        segments[-1].next_offset,
        sum(segment.size_bytes for segment in segments),
        len(segments),
        max(segment.max_timestamp_ms for segment in segments),
        max(segment.age_timestamp_ms for segment in segments),
    )


def full_page(manifest: Listing) -> slice | None:
    """The segments of a manifest that should move into a new page, if there are enough."""
    first = sum(extent.is_page for extent in manifest)
    return slice(first, first + PAGE_SEGMENTS) if len(manifest) - first >= PAGE_SEGMENTS else None


def count_below(listing: Listing, offset: int) -> int:
    """The number of extents that end at or below `offset`, which is also the index of the one to read it from."""
    return bisect_right(listing, offset, key=attrgetter("next_offset"))


def expired_offset(
    segments: Sequence[Extent], *, size_bytes: int, now_ms: int, retention_ms: int | None, retention_bytes: int | None
) -> int:
    """The offset below which retention deletes the oldest segments; 0 if it deletes none.

    Args:
        size_bytes: of the whole partition, from the first of these segments on.
    """
    offset = 0
    for segment in segments:
        size_bytes -= segment.size_bytes
        is_too_much = retention_bytes is not None and size_bytes >= retention_bytes
        if not (is_too_much or (retention_ms is not None and segment.age_timestamp_ms < now_ms - retention_ms)):
            break
        offset = segment.next_offset
    return offset


def encode_listing(listing: Sequence[Extent]) -> bytes:
    content = json.dumps({"format": _FORMAT, "extents": listing}, separators=(",", ":")).encode()
    return b"%s\n%08x\n" % (content, zlib.crc32(content))


def decode_listing(name: str, data: Buffer) -> Listing:
    """Parse a manifest or a page.

    Raises:
        RemoteDataDamaged: it is not what a broker wrote.
    """
    content, _, checksum = bytes(data).partition(b"\n")
    if checksum != b"%08x\n" % zlib.crc32(content):
        raise RemoteDataDamaged(f"object {name} does not match its checksum", object=name)
    try:
        document = json.loads(content)
        listing = tuple(Extent(*fields) for fields in document["extents"])
        is_valid = document["format"] == _FORMAT and bool(listing) and all(map(_is_valid, listing))
    except ValueError, TypeError, KeyError:
        is_valid = False
    if not is_valid:
        raise RemoteDataDamaged(f"object {name} has an unknown format", object=name)
    return listing


def _is_valid(extent: Extent) -> bool:
    """Names are checked because they are read and deleted: a listing must not point outside its folder."""
    return parse_name(extent.name) is not None and all(type(value) is int for value in extent[1:])
