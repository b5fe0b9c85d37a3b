"""The set of segments that make up a log. One owner replaces it, and many threads read it.

Invariants:
    `segments` is an immutable tuple, oldest first and without holes; the last one is active. A reader takes the tuple
    once and keeps a consistent view, whatever is replaced meanwhile.
    `generation` is odd while files are truncated or renamed, and grows by two with every such change. A reader that
    finds invalid bytes compares it with its initial value: if it changed, the files changed, and nothing is damaged.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from logcluster.model.invariants import invariant
from logcluster.model.limits import KIB
from logcluster.storage.segment import Segment

SMALL_BYTES: Final = 64 * KIB


class SegmentSet:
    """The segments of one log.

    Attributes:
        segments: all segments; a reader takes the tuple once per read.
        active: the last segment, or None if the log has no data.
        generation: changes whenever files are truncated or renamed.
    """

    __slots__ = ("active", "generation", "segments")

    def __init__(self, segments: Sequence[Segment] = ()) -> None:
        self.segments: tuple[Segment, ...] = tuple(segments)
        self.active: Segment | None = segments[-1] if segments else None
        self.generation = 0

    def replace(self, old: Sequence[Segment], new: Sequence[Segment]) -> None:
        """Put `new` where `old` stands, a run of neighbours; an empty `old` stands behind the last segment."""
        segments = self.segments
        begin = segments.index(old[0]) if old else len(segments)
        end = begin + len(old)
        invariant(segments[begin:end] == tuple(old), "replaced segments must be adjacent", old=old, segments=segments)
        self.segments = segments = (*segments[:begin], *new, *segments[end:])
        self.active = segments[-1] if segments else None

    @contextmanager
    def changing_files(self) -> Iterator[None]:
        """Inside, files of segments are cut, renamed or removed, which readers may notice."""
        self.generation += 1
        try:
            yield
        finally:
            self.generation += 1

    @property
    def is_changing(self) -> bool:
        """Whether files are being cut, renamed or removed."""
        return self.generation % 2 == 1

    @property
    def size_bytes(self) -> int:
        """Bytes of all segments, preallocated zeros not counted."""
        return sum(segment.size_bytes for segment in self.segments)

    @property
    def is_small(self) -> bool:
        """Whether there is just one, from the first offset on, with little in it."""
        segments = self.segments
        return len(segments) == 1 and segments[0].base_offset == 0 and segments[0].size_bytes <= SMALL_BYTES

    def check(self, *, log_start_offset: int, log_end_offset: int) -> None:
        """Check that the segments hold these offsets without a hole.

        Raises:
            InvariantViolation: they do not.
        """
        expected = self.segments[0].base_offset if self.segments else log_end_offset
        invariant(expected <= log_start_offset, "the first segment must contain the log start")
        for segment in self.segments:
            invariant(segment.base_offset == expected, "segments must be contiguous", expected=expected, found=segment)
            expected = segment.next_offset
        invariant(expected == log_end_offset, "the last segment must end at the log end", expected=expected)

    def __len__(self) -> int:
        return len(self.segments)


def segment_for(segments: Sequence[Segment], offset: int) -> int:
    """Index of the segment that holds `offset`: the last one whose base is not above it; at least 0."""
    return max(0, bisect_right(segments, offset, key=_base_offset) - 1)


def _base_offset(segment: Segment) -> int:
    return segment.base_offset
