"""Chooses the offset at which a follower starts. An empty one skips the records that are in the object store."""

from __future__ import annotations

from logcluster.broker.replication.leadership import Leadership


def copy_start(
    leadership: Leadership, follower_id: int, broker_epoch: int, fetch_offset: int, *, is_empty: bool
) -> int | None:
    """Return the lowest offset from which a follower may replicate, or None if it must subscribe again later."""
    replica, tier = leadership.replica, leadership.tier
    local_offset = replica.log.log_start_offset
    if tier is None or not (is_empty or fetch_offset < local_offset):
        return local_offset
    uploaded_offset = min(replica.remote.end_offset, replica.last_stable_offset)
    if uploaded_offset <= max(local_offset, fetch_offset):
        return local_offset
    if tier.may_skip_uploaded(follower_id):
        return uploaded_offset
    return None if tier.awaits_confirmation(follower_id, broker_epoch) else local_offset
