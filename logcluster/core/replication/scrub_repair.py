"""Decides whether a replica in which the scrub found damage may give up its log and fetch it again.

Nobody has needed the damaged batch yet, and the rest of the log is still served. A repair must therefore not make
things worse: it needs another in-sync replica that was verified in full, and it must not stop the partition's writes.

The log that was given up is kept as a quarantined copy. `copy_obstacle` decides whether a full disk may delete it.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from logcluster.core.metadata.registrations import PartitionRegistration


class RepairObstacle(StrEnum):
    """Why a damaged replica stays in service."""

    ONLY_COPY = "no other replica is in sync"
    TOO_FEW_IN_SYNC = "without this replica, fewer than min.insync.replicas would be in sync"
    NO_SPACE = "the disk has no space for a second copy of the log"
    VERIFYING = "the other in-sync replicas are verifying their logs"
    NO_INTACT_COPY = "the other in-sync replicas are damaged too, or do not respond"
    NOT_FIRST = "another damaged replica is repaired first"


class CopyObstacle(StrEnum):
    """Why a quarantined copy is kept although its disk is short of space."""

    UNKNOWN_PARTITION = "the cluster does not know the partition"
    OTHER_HISTORY = "the copy may hold records that an unclean election or a rebuild of the quorum gave up"
    VERIFYING = "the in-sync replicas are verifying their logs"
    TOO_FEW_INTACT = "too few replicas are in sync and intact"


def copy_obstacle(
    partition: PartitionRegistration, intact: Mapping[int, bool | None], *, copy_epoch: int, min_in_sync: int
) -> CopyObstacle | None:
    """Return why a quarantined copy may still be needed, or None if the in-sync replicas make it redundant.

    Two replicas must be intact, or `min_in_sync` if that is more, but no more than exist beside the damaged one.

    Args:
        intact: see `peer_obstacle`.
        copy_epoch: the last leader epoch of the copy, or any earlier one.
    """
    if copy_epoch < partition.history_epoch:
        return CopyObstacle.OTHER_HISTORY
    required = max(1, min(max(2, min_in_sync), partition.replication_factor - 1))
    answers = [intact.get(member, False) for member in partition.in_sync_replicas]
    if answers.count(True) >= required:
        return None
    return CopyObstacle.VERIFYING if None in answers else CopyObstacle.TOO_FEW_INTACT


def isr_obstacle(partition: PartitionRegistration, broker_id: int, *, min_in_sync: int) -> RepairObstacle | None:
    """Return why the partition cannot do without this replica, or None if it can."""
    others = [member for member in partition.in_sync_replicas if member != broker_id]
    if not others:
        return RepairObstacle.ONLY_COPY
    if len(others) < min(min_in_sync, len(partition.replicas)):
        return RepairObstacle.TOO_FEW_IN_SYNC
    return None


def peer_obstacle(
    partition: PartitionRegistration, broker_id: int, intact: Mapping[int, bool | None]
) -> RepairObstacle | None:
    """Return why the other replicas are not ready to be copied, or None if they are.

    Args:
        intact: the response of each broker that responded; None while it is still verifying.
    """
    answers = {member: intact[member] for member in partition.in_sync_replicas if member in intact}
    if None in answers.values():
        return RepairObstacle.VERIFYING
    if not any(answers.values()):
        return RepairObstacle.NO_INTACT_COPY
    # One at a time, and the leader first, because the others copy from it.
    damaged = [broker_id, *(member for member, is_intact in answers.items() if not is_intact)]
    first = min(damaged, key=lambda member: (member != partition.leader_id, member))
    return None if first == broker_id else RepairObstacle.NOT_FIRST
