"""Decides which local segments of a tiered partition are uploaded next, and which may leave the disk."""

from __future__ import annotations

from typing import NamedTuple

from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.sizes import bytes_from
from logcluster.storage.log_retention import count_deletable, stored_ms
from logcluster.storage.segment_set import segment_for


class Upload(NamedTuple):
    """The part of one local segment that is not in the store yet."""

    offsets: range
    age_timestamp_ms: int


def upload_offset(replica: Replica) -> int:
    """The first offset that is neither uploaded nor deleted."""
    return max(replica.remote.end_offset, replica.hidden_offset, replica.log.log_start_offset)


def next_upload(replica: Replica, offset: int, *, now_ms: int, may_take_active: bool) -> Upload | None:
    """The upload that starts at `offset`; None if its segment is not complete and stable yet.

    Replicas close their segments at different offsets, so after a failover an upload starts within a segment.

    Args:
        may_take_active: also take the active segment, if `local.retention.ms` has expired it.
    """
    segments = replica.log.files.segments.segments
    # ablation tiering-stable-offset: offset >= replica.high_watermark or not segments
    if offset >= replica.last_stable_offset or not segments:
        return None
    rest = segments[segment_for(segments, offset) :]
    if rest[0].next_offset <= offset:  # a gap follows the segment
        rest = rest[1:]
    segment = rest[0]
    # ablation tiering-stable-offset: segment.next_offset > replica.high_watermark or not segment.size_bytes
    if segment.next_offset > replica.last_stable_offset or not segment.size_bytes:
        return None
    age_timestamp_ms = stored_ms(segment, replica.log.append_times, now_ms)
    retention_ms = replica.config.local_retention_ms
    is_expired = retention_ms is not None and age_timestamp_ms < now_ms - retention_ms
    if len(rest) == 1 and not (may_take_active and is_expired):
        return None
    # ablation tiering-upload-continues: first offset = max(segment.base_offset, replica.log.log_start_offset)
    return Upload(range(offset, segment.next_offset), age_timestamp_ms)


def backlog_bytes(replica: Replica) -> int:
    """The size of the records in closed segments that wait for their upload."""
    log, active = replica.log, replica.log.files.segments.active
    return max(0, bytes_from(log, replica.remote.covered_offset) - (0 if active is None else active.size_bytes))


def expired_offset(
    replica: Replica, end_offset: int, *, now_ms: int, retention_ms: int | None, retention_bytes: int | None
) -> int:
    """The offset below which these limits delete whole segments; at most `end_offset`, and 0 if they delete none."""
    segments = replica.log.files.segments.segments
    count = count_deletable(
        segments,
        replica.log.append_times,
        now_ms=now_ms,
        high_watermark=min(end_offset, replica.last_stable_offset),
        log_start_offset=replica.log.log_start_offset,
        retention_ms=retention_ms,
        retention_bytes=retention_bytes,
    )
    return segments[count - 1].next_offset if count else 0
