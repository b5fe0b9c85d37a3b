"""Reuses one decision for many equivalent partitions.

In a small cluster, thousands of partitions have the same replicas, ISR and leader. When a broker leaves, the
change is computed for the first of them; the others differ only in their epochs.
"""

from __future__ import annotations

from collections.abc import Callable

from logcluster.core.metadata.records import PartitionChangeRecord
from logcluster.core.metadata.registrations import PartitionRegistration


class DecisionCache:
    """Caches `decide`, which must be deterministic and must not depend on a partition's index or epochs."""

    __slots__ = ("_decide", "_known")

    def __init__(self, decide: Callable[[PartitionRegistration], PartitionChangeRecord | None]) -> None:
        self._decide = decide
        self._known: dict[object, tuple[PartitionRegistration, PartitionChangeRecord | None]] = {}

    def change(self, partition: PartitionRegistration) -> PartitionChangeRecord | None:
        """The change of the partition; None when nothing changes."""
        situation = (
            partition.topic_id,
            partition.leader_id,
            partition.replicas,
            partition.in_sync_replicas,
            partition.eligible_leader_replicas,
            partition.last_known_leaders,
            partition.is_recovering,
            partition.move,
        )
        known = self._known.get(situation)
        if known is None:
            record = self._decide(partition)
            self._known[situation] = (partition, record)
            return record
        first, decided = known
        return None if decided is None else follow(decided, first, partition)


def follow(
    decided: PartitionChangeRecord, first: PartitionRegistration, partition: PartitionRegistration
) -> PartitionChangeRecord:
    """What was decided for `first`, for another partition."""
    return PartitionChangeRecord(
        partition.topic_id,
        partition.partition,
        decided.in_sync_replicas,
        decided.eligible_leader_replicas,
        decided.last_known_leaders,
        decided.leader_id,
        partition.leader_epoch + decided.leader_epoch - first.leader_epoch,
        partition.partition_epoch + decided.partition_epoch - first.partition_epoch,
        decided.recovering,
        decided.reason,
        decided.assignment,
    )
