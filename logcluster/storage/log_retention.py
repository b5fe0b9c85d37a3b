"""Pure rules for when the active segment is closed and which segments may be deleted. Ages count from the append."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from logcluster.core.compaction.plan import SegmentFacts
from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.limits import RELATIVE_OFFSET_MAX
from logcluster.record.header import BatchHeader
from logcluster.storage.log_config import LogConfig
from logcluster.storage.segment import Segment

Release = Callable[[int], int]
"""Told below which offset records are to go by their age or the log's size; says below which they may go now."""


class DeletedSegment(NamedTuple):
    """A segment that retention removed."""

    base_offset: int
    next_offset: int
    size_bytes: int


def must_roll(active: Segment, config: LogConfig, size_bytes: int, next_offset: int, time_ms: int) -> bool:
    """Whether batches of `size_bytes` up to `next_offset`, which count as stored at `time_ms`, begin a new segment."""
    return (
        active.size_bytes + size_bytes > config.segment_bytes
        or active.batch_count >= config.segment_batches_max
        or next_offset - active.base_offset > RELATIVE_OFFSET_MAX
        or not 0 <= time_ms - active.began_ms <= config.segment_ms
    )


def segment_runs(
    headers: Sequence[BatchHeader], times: AppendTimes, segment_ms: int, now_ms: int
) -> list[Sequence[BatchHeader]]:
    """Split old batches that a follower copies, so that no segment makes them wait for much newer ones."""
    first = headers[0]
    began_ms = times.latest_ms(first.base_offset, first.next_offset, now_ms)
    if (
        len(headers) == 1
        or times.latest_ms(first.base_offset, headers[-1].next_offset, now_ms) - began_ms <= segment_ms
    ):
        return [headers]
    half = len(headers) // 2
    return [run for part in (headers[:half], headers[half:]) for run in segment_runs(part, times, segment_ms, now_ms)]


def stored_ms(segment: Segment, times: AppendTimes, now_ms: int) -> int:
    """The time from which the age of a segment counts: the append of its newest record."""
    # ablation retention-by-append-time: segment.max_timestamp_ms
    return times.latest_ms(segment.base_offset, segment.next_offset, now_ms)


def facts_of(segments: Sequence[Segment], times: AppendTimes, now_ms: int) -> list[SegmentFacts]:
    """What compaction needs to know of closed segments."""
    return [
        SegmentFacts(
            segment.base_offset,
            segment.next_offset,
            segment.size_bytes,
            segment.batch_count,
            times.latest_ms(segment.base_offset, segment.base_offset + 1, now_ms),
            stored_ms(segment, times, now_ms),
        )
        for segment in segments
    ]


def count_deletable(
    segments: Sequence[Segment],
    times: AppendTimes,
    *,
    now_ms: int,
    high_watermark: int,
    log_start_offset: int,
    retention_ms: int | None,
    retention_bytes: int | None,
    release: Release | None = None,
) -> int:
    """How many of the oldest segments may go; all of them means that the active one is to be rolled first.

    A segment goes when it is wholly below the high watermark and either it is older than `retention_ms`, or those
    behind it hold `retention_bytes`, or it lies below the log start.

    Args:
        release: asked only if there are any that do not lie below the log start.
    """
    size_bytes = sum(segment.size_bytes for segment in segments)
    count = 0
    for segment in segments:
        # ablation retention-below-high-watermark: segment.size_bytes == 0
        if segment.next_offset > high_watermark or segment.size_bytes == 0:
            break
        size_bytes -= segment.size_bytes
        is_too_much = retention_bytes is not None and size_bytes >= retention_bytes
        if not (
            is_too_much
            or segment.next_offset <= log_start_offset
            or (retention_ms is not None and stored_ms(segment, times, now_ms) < now_ms - retention_ms)
        ):
            break
        count += 1
    if release is not None and count and segments[count - 1].next_offset > log_start_offset:
        released_offset = max(release(segments[count - 1].next_offset), log_start_offset)
        while count and segments[count - 1].next_offset > released_offset:
            count -= 1
    return count
