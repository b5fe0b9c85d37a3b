"""Pure rules for when the active segment is closed and which segments may be deleted.

Both rules prefer the records' timestamps, so that a copied or imported log keeps its age. Those timestamps come from
other clocks, however. If they are implausible, the time at which the broker wrote the segment is used.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from logcluster.core.compaction.plan import SegmentFacts
from logcluster.model.limits import RELATIVE_OFFSET_MAX
from logcluster.record.header import CONTROL_FLAG, TRANSACTIONAL_FLAG, BatchHeader
from logcluster.record.timestamps import is_plausible
from logcluster.storage.log_config import LogConfig
from logcluster.storage.segment import Segment

LATE_MS: Final = 10_000

Release = Callable[[int], int]
"""Told below which offset records are to go by their age or the log's size; says below which they may go now."""


class DeletedSegment(NamedTuple):
    """A segment that retention removed."""

    base_offset: int
    next_offset: int
    size_bytes: int


def must_roll(
    active: Segment, config: LogConfig, size_bytes: int, next_offset: int, last: BatchHeader, now_ms: int | None
) -> bool:
    """Whether batches of `size_bytes` up to `next_offset`, ending with `last`, begin a new segment."""
    if (
        active.size_bytes + size_bytes > config.segment_bytes
        or active.batch_count >= config.segment_batches_max
        or next_offset - active.base_offset > RELATIVE_OFFSET_MAX
    ):
        return True
    if now_ms is not None and 0 <= now_ms - active.first_timestamp_ms <= config.segment_ms < active.first_timestamp_ms:
        return False  # the first timestamp is plausible, and no other can be late enough
    return spans_too_much_time(active, last.max_timestamp_ms, config.segment_ms, now_ms) and not _is_late(last, now_ms)


def _is_late(header: BatchHeader, now_ms: int | None) -> bool:
    """Old records of a transaction begin no segment: in `retained_since_ms`, their time would hide a marker's."""
    is_data = header.attributes & (TRANSACTIONAL_FLAG | CONTROL_FLAG) == TRANSACTIONAL_FLAG
    return is_data and now_ms is not None and header.max_timestamp_ms < now_ms - LATE_MS


def spans_too_much_time(active: Segment, timestamp_ms: int, segment_ms: int, now_ms: int | None) -> bool:
    """Whether a batch of `timestamp_ms` is to begin a new segment.

    Without a plausible first timestamp nobody knows after a restart, or a step of the clock, when the segment began: it
    is closed then, because to count anew each time might keep it open for ever. `now_ms` None believes every timestamp.
    """
    began_ms = active.first_timestamp_ms
    if now_ms is None:
        return began_ms >= 0 and timestamp_ms - began_ms > segment_ms
    if not is_plausible(began_ms, now_ms):
        began_ms = active.began_ms if is_plausible(active.began_ms, now_ms) else 0
    if not is_plausible(timestamp_ms, now_ms):
        timestamp_ms = now_ms
    return timestamp_ms - began_ms > segment_ms


def facts_of(segments: Sequence[Segment], now_ms: int) -> list[SegmentFacts]:
    """What compaction needs to know of closed segments.

    Raises:
        OSError: the disk cannot say when a segment was written.
    """
    return [
        SegmentFacts(
            segment.base_offset,
            segment.next_offset,
            segment.size_bytes,
            segment.batch_count,
            segment.first_timestamp_ms if is_plausible(segment.first_timestamp_ms, now_ms) else segment.last_write_ms,
            newest_ms(segments[number:], now_ms),
        )
        for number, segment in enumerate(segments)
    ]


def count_deletable(
    segments: Sequence[Segment],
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

    Raises:
        OSError: the disk cannot say when a segment was written.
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
            or (retention_ms is not None and retained_since_ms(segments[count:], now_ms) < now_ms - retention_ms)
        ):
            break
        count += 1
    if release is not None and count and segments[count - 1].next_offset > log_start_offset:
        released_offset = max(release(segments[count - 1].next_offset), log_start_offset)
        while count and segments[count - 1].next_offset > released_offset:
            count -= 1
    return count


def retained_since_ms(segments: Sequence[Segment], now_ms: int) -> int:
    """The time from which the retention of the first segment counts.

    A prepared transaction is written with old timestamps, and its marker may be in the next segment. That segment's
    time is the limit, so that a copied log does not become new.
    """
    own_ms = newest_ms(segments, now_ms)
    if len(segments) == 1 or not segments[0].has_transactions or not segments[1].size_bytes:
        return own_ms
    return max(own_ms, min(segments[0].last_write_ms, newest_ms(segments[1:], now_ms)))


def newest_ms(segments: Sequence[Segment], now_ms: int) -> int:
    """The time of the newest record in the first segment, as far as it can be told.

    Its largest timestamp, or else its last write. If the broker's clock was ahead then, that was no later than the
    writes to the segments that follow; `now_ms` when none of them helps.
    """
    # ablation retention-by-last-write: True
    if is_plausible(segments[0].max_timestamp_ms, now_ms):
        return segments[0].max_timestamp_ms
    return next((written_ms for segment in segments if (written_ms := segment.last_write_ms) <= now_ms), now_ms)
