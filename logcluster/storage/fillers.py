"""Filler batches, which keep the offsets in a segment file contiguous (ADR 76).

No checksum covers the base offset of a batch, so only its neighbours expose damage to it. A filler is an empty batch
that occupies the offsets of a gap, and so leaves no room for a batch to move into. It has no leader epoch, which every
other stored batch has.

Fillers exist only in segment files: readers drop them, and every replica writes its own. A filler is written together
with the batch after its gap, and is truncated with it. It therefore never ends a segment, and `Segment` ignores it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.record.header import HEADER_SIZE_BYTES, MAGIC, BatchHeader, read_header, seal

NO_EPOCH: Final = -1
FILLED_OFFSETS_MAX: Final = 2**41
"""A larger gap is left open. Its fillers would exceed 61 KiB, and an imported batch can claim any offset."""
_FILLER_OFFSETS_MAX: Final = 2**31 - 1
_FILLER: Final = BatchHeader(0, HEADER_SIZE_BYTES, NO_EPOCH, MAGIC, 0, 0, 0, -1, -1, -1, -1, -1, 0)


def is_filler(header: BatchHeader) -> bool:
    """Whether a stored batch is a filler."""
    return header.leader_epoch == NO_EPOCH and not header.record_count


def build_fillers(start_offset: int, end_offset: int) -> list[bytes]:
    """Return the fillers for the offsets from `start_offset` up to `end_offset`. Most gaps need one."""
    if end_offset - start_offset > FILLED_OFFSETS_MAX:
        return []
    return [
        seal(_FILLER._replace(base_offset=at, last_offset_delta=min(end_offset - at, _FILLER_OFFSETS_MAX) - 1), b"")
        for at in range(start_offset, end_offset, _FILLER_OFFSETS_MAX)
    ]


def with_fillers(data: bytes, headers: Sequence[BatchHeader], offset: int) -> tuple[bytes, list[BatchHeader]]:
    """Return whole batches and their headers as they are stored in a log that ends at `offset`."""
    parts: list[bytes | memoryview] = []
    stored: list[BatchHeader] = []
    rest = memoryview(data)
    for header in headers:
        fillers = build_fillers(offset, header.base_offset)
        parts += [*fillers, rest[: header.size_bytes]]
        stored += [*map(read_header, fillers), header]
        rest, offset = rest[header.size_bytes :], header.next_offset
    return b"".join(parts), stored


def without_fillers(chunk: memoryview, begin: int, end: int, positions: Sequence[int]) -> bytes:
    """Return the bytes from `begin` to `end`, except the fillers at `positions`."""
    starts = [begin, *(position + HEADER_SIZE_BYTES for position in positions)]
    return b"".join([chunk[start:stop] for start, stop in zip(starts, [*positions, end], strict=True)])
