"""Stops a follower from truncating committed records, even if its leader lacks them (P1, ADR 66).

Such a leader has lost data, and the follower may have the only copy. The follower keeps its log and reports the refusal
to the controller. Topics that allow unclean elections are exempt.
"""

from __future__ import annotations

from logcluster.broker.replication.following import Following
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.replication.follower import FollowerDecision, Refuse, Truncate
from logcluster.runtime.event_log import get_logger
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb

log = get_logger("replica_stream")


def guard_truncation(
    following: Following, decision: FollowerDecision, response: pb.PartitionData, image: MetadataImage
) -> FollowerDecision:
    """Return `decision`, or a refusal if it would discard committed records."""
    replica = following.replica
    registration = image.partition(replica.topic_id, replica.index)
    if registration is None or replica.config.unclean_leader_election_enable:
        return decision
    # A leader that copied a compacted log does not know the epochs whose records were all replaced by later ones.
    covered_offset = min(response.diverging_epoch.end_offset, response.high_watermark)
    if replica.config.is_compacted and covered_offset >= replica.high_watermark:
        return decision
    return following.state.guard(
        decision,
        replica.log.leader_epochs,
        log_start_offset=replica.log.log_start_offset,
        leader_log_end_offset=response.log_end_offset,
        history_epoch=registration.history_epoch,
    )


def truncates_compacted_records(
    following: Following, decision: Truncate, response: pb.PartitionData, image: MetadataImage, broker_id: int
) -> bool:
    """Whether a truncation removes records whose predecessors compaction may already have deleted.

    The remaining log would lack values and producer state that the leader has, so it must be fetched again.

    Raises:
        StorageFailure: the disk failed.
    """
    replica = following.replica
    registration = image.partition(replica.topic_id, replica.index)
    if registration is None or broker_id in registration.in_sync_replicas:
        return False
    # A pass that is in progress, or was interrupted, is not in the clean offset yet.
    compacted_to = max(
        replica.log.compaction.clean_offset, replica.high_watermark if replica.config.is_compacted else 0
    )
    # ablation compacted-log-is-refetched: False
    return max(decision.offset, response.diverging_epoch.end_offset) < compacted_to


def note_refusal(following: Following, refusal: Refuse) -> bool:
    """Record a refusal, and log it once per leader epoch. Returns whether it is the first."""
    is_first, following.refusal = following.refusal is None, refusal
    if is_first:
        log.error(
            "truncation_refused",
            partition=str(following.replica.topic_partition),
            leader_id=following.leader_id,
            leader_epoch=following.leader_epoch,
            high_watermark=following.replica.high_watermark,
            to_offset=refusal.offset,
        )
    return is_first
