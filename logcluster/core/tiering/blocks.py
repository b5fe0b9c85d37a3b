"""The format of a segment in the object store: blocks, followed by their index. All integers are big endian.

    block:        whole batches, unchanged | for each aborted transaction: producer ID 8, first offset 8, last offset 8
    index entry:  next offset 8 | largest timestamp 8 | size of the batches 4 | aborted transactions 4 | CRC-32C 4

A block lists every aborted transaction that overlaps it, so it can be served without any other. Its checksum also
covers the offsets and leader epochs that the checksums of batches omit. The manifest has the checksum of the index.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.core.tiering.manifest import Extent
from logcluster.model.errors import RemoteDataDamaged
from logcluster.model.limits import MIB
from logcluster.record.checksum import crc32c
from logcluster.record.compression import Buffer
from logcluster.record.control import read_marker
from logcluster.record.header import iterate_headers

BLOCK_SIZE_BYTES: Final = 1 * MIB
"""What consumers fetch from a partition by default, so most blocks are served whole. One batch may exceed it."""
_ABORTED: Final = struct.Struct(">qqq")
_ENTRY: Final = struct.Struct(">qqIII")


class BlockEntry(NamedTuple):
    """A block, as the index describes it. It covers all offsets from `base_offset` on, including gaps."""

    base_offset: int
    next_offset: int
    max_timestamp_ms: int
    position: int
    batches_size_bytes: int
    aborted_count: int
    checksum: int

    @property
    def size_bytes(self) -> int:
        return self.batches_size_bytes + self.aborted_count * _ABORTED.size


class Block(NamedTuple):
    """The verified contents of a block."""

    batches: bytes
    aborted: bytes

    def aborted_between(self, start_offset: int, end_offset: int) -> list[AbortedTransaction]:
        """The aborted transactions that overlap the range. An earlier one would hide its producer's next one."""
        return [
            AbortedTransaction(producer_id, first_offset)
            for producer_id, first_offset, last_offset in _ABORTED.iter_unpack(self.aborted)
            if last_offset >= start_offset and first_offset < end_offset
        ]


class SegmentBuilder:
    """Encodes one segment, block by block.

    Attributes:
        size_bytes: of the batches so far.
    """

    def __init__(self, base_offset: int) -> None:
        self.base_offset = self.next_offset = base_offset
        self.size_bytes = 0
        self._max_timestamp_ms = -1
        self._position = 0
        self._index = bytearray()

    def add(self, batches: bytes, aborted: Sequence[AbortedTransaction]) -> bytes:
        """Return the next block, given at least one batch and the aborted transactions that overlap the batches."""
        marker_offsets: dict[tuple[int, int], int] = {}
        max_timestamp_ms = -1
        for position, header in iterate_headers(batches):
            max_timestamp_ms = max(max_timestamp_ms, header.max_timestamp_ms)
            if aborted and (marker := read_marker(batches[position : position + header.size_bytes], header)):
                marker_offsets[marker.producer_id, marker.first_offset] = marker.offset
        self.next_offset = header.next_offset
        block = batches + b"".join(_ABORTED.pack(*one, marker_offsets.get(one, self.next_offset)) for one in aborted)
        self._index += _ENTRY.pack(self.next_offset, max_timestamp_ms, len(batches), len(aborted), crc32c(block))
        self._max_timestamp_ms = max(self._max_timestamp_ms, max_timestamp_ms)
        self._position += len(block)
        self.size_bytes += len(batches)
        return block

    def index(self) -> bytes:
        """The bytes that follow the last block."""
        return bytes(self._index)

    def extent(self, name: str, *, age_timestamp_ms: int) -> Extent:
        """The manifest's entry for the finished segment."""
        return Extent(
            name,
            self.base_offset,
            self.next_offset,
            self.size_bytes,
            1,
            self._max_timestamp_ms,
            age_timestamp_ms,
            self._position,
            len(self._index),
            crc32c(self._index),
        )


def decode_index(segment: Extent, data: Buffer | None) -> tuple[BlockEntry, ...]:
    """Parse a segment's index, as read from the store.

    Raises:
        RemoteDataDamaged: it is missing, or is not what was written.
    """
    data = _verified(data, segment.index_size_bytes, segment.index_checksum, segment, segment)
    entries: list[BlockEntry] = []
    base_offset, position = segment.base_offset, 0
    for next_offset, max_timestamp_ms, *rest in _ENTRY.iter_unpack(data):
        entries.append(BlockEntry(base_offset, next_offset, max_timestamp_ms, position, *rest))
        base_offset, position = next_offset, position + entries[-1].size_bytes
    return tuple(entries)


def decode_block(segment: Extent, entry: BlockEntry, data: Buffer | None) -> Block:
    """Verify and split a block, as read from the store. Raises as `decode_index`."""
    # ablation tiering-block-checksum: bytes(data or b"")
    data = _verified(data, entry.size_bytes, entry.checksum, segment, entry)
    return Block(data[: entry.batches_size_bytes], data[entry.batches_size_bytes :])


def _verified(data: Buffer | None, size_bytes: int, checksum: int, segment: Extent, part: Extent | BlockEntry) -> bytes:
    if data is None:
        raise damaged(segment, f"object {segment.name} is missing")
    content = bytes(data)
    if len(content) != size_bytes or crc32c(content) != checksum:
        raise damaged(part, f"object {segment.name} does not match its checksum")
    return content


def damaged(part: Extent | BlockEntry | range, problem: str) -> RemoteDataDamaged:
    """The error for offsets that cannot be read. It states where reading can continue."""
    first, after = (part.start, part.stop) if isinstance(part, range) else (part.base_offset, part.next_offset)
    return RemoteDataDamaged(
        f"offsets {first} to {after - 1} cannot be read from the object store: {problem}",
        hint=f"restore the object in the store, or give up these records and continue at offset {after} "
        "(`logcluster group reset` or `logcluster queue reset`)",
        first_offset=first,
        next_offset=after,
    )
