"""Walks through a segment file, and continues after damage at the next valid batch."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.record.batch import HEADER_SIZE_BYTES, BatchHeader, read_header
from logcluster.storage.batch_scan import CHUNK_SIZE_BYTES, OFFSET_MAX, BatchScan, find_batch_after
from logcluster.storage.filesystem import File
from logcluster.storage.fillers import is_filler
from logcluster.storage.segment import LOG_SUFFIX


class ValidBatch(NamedTuple):
    """A batch that passed all checks."""

    position: int
    header: BatchHeader
    data: memoryview


class InvalidRange(NamedTuple):
    """Bytes that are not the expected batch.

    Attributes:
        offset: the offset that was expected at `position`.
        next_offset: the offset of the valid batch at `end_position`; None if no valid batch follows.
    """

    position: int
    end_position: int
    offset: int
    next_offset: int | None
    problem: str


def base_offset_of(name: str) -> int | None:
    """Return the base offset in the name of a segment file, or None for any other name."""
    stem = name.removesuffix(LOG_SUFFIX)
    return int(stem) if stem != name and stem.isascii() and stem.isdigit() else None


def walk_segment(
    file: File,
    *,
    base_offset: int = 0,
    allow_gaps: bool = True,
    segment_end: int = OFFSET_MAX,
    epochs: LeaderEpochHistory | None = None,
    epochs_below: int = OFFSET_MAX,
) -> Iterator[ValidBatch | InvalidRange]:
    """Yield the contents of a segment up to its current size, without fillers and preallocated zeros.

    Args:
        segment_end, epochs, epochs_below: as in `BatchScan`.
    """
    size_bytes = file.size()
    position, offset = 0, base_offset
    retried_position = -1
    while position < size_bytes:
        scan = BatchScan(
            file,
            position=position,
            end_position=size_bytes,
            expected_offset=offset,
            verify=True,
            allow_gaps=allow_gaps,
            segment_end=segment_end,
            epochs=epochs,
            epochs_below=epochs_below,
        )
        for start, header in scan:
            begin = start - scan.chunk_position
            if not is_filler(header):
                yield ValidBatch(start, header, scan.chunk[begin : begin + header.size_bytes])
        position, offset = scan.position, scan.expected_offset
        if scan.problem is None or _is_zero(file, position, size_bytes):
            return
        if retried_position != position:
            retried_position = position  # a running broker may have been writing this batch
            continue
        found = find_batch_after(file, position=position + 1, end_position=size_bytes, offset_min=offset)
        if found is None:
            yield InvalidRange(position, size_bytes, offset, None, scan.problem)
            return
        next_offset = read_header(file.read_at(found, HEADER_SIZE_BYTES)).base_offset
        yield InvalidRange(position, found, offset, next_offset, scan.problem)
        position, offset = found, next_offset


def _is_zero(file: File, position: int, end_position: int) -> bool:
    for start in range(position, end_position, CHUNK_SIZE_BYTES):
        chunk = file.read_at(start, min(CHUNK_SIZE_BYTES, end_position - start))
        if chunk.count(0) != len(chunk):
            return False
    return True
