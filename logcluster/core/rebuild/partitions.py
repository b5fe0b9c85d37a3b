"""Decides the replicas and the next leader of one partition after a rebuild, and what may be lost."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass
from enum import StrEnum

from logcluster.core.metadata.records import PartitionRecord
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.rebuild.reports import LogReport
from logcluster.model.log_comparison import best_copies
from logcluster.model.rebuilds import epoch_after_rebuild


class PartitionOutcome(StrEnum):
    """What is known about the acknowledged records of a partition."""

    COMPLETE = "complete"
    """Fewer than `min.insync.replicas` replicas are lost, so a survivor has every acknowledged record."""
    UNVERIFIED = "unverified"
    """The best survivor is complete unless it fell out of sync after the last metadata that survived."""
    BEHIND = "behind"
    """The best survivor was out of sync, or another log shows that more was committed."""
    LOST = "lost"
    """No intact replica survives. The partition has no leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionPlan:
    """The state of a partition after the rebuild.

    Attributes:
        candidates: the brokers that may become leader.
        lost_replicas: the replicas that are lost or damaged.
        end_offset: where the candidates' log ends; None if the partition is lost.
    """

    topic: str
    record: PartitionRecord
    outcome: PartitionOutcome
    candidates: tuple[int, ...]
    lost_replicas: tuple[int, ...]
    previous_replicas: tuple[int, ...]
    end_offset: int | None


def plan_partition(
    topic: str, known: PartitionRegistration, logs: Mapping[int, LogReport], *, lost: Set[int], min_in_sync: int
) -> PartitionPlan:
    """Plan one partition.

    Args:
        known: the partition according to the surviving metadata.
        logs: the logs that were found, by broker. Other brokers that are not lost have an empty replica.
        lost: the brokers whose disk is lost.
    """
    previous = known.replicas if known.move is None else known.move.original
    replicas = _with_holders(previous, logs)
    damaged = tuple(member for member in replicas if member in logs and logs[member].is_damaged)
    missing = tuple(member for member in replicas if member in damaged or (member in lost and member not in logs))
    empty = LogReport(topic=topic, topic_id="", partition=known.partition, end_offset=0)
    intact = {member: logs.get(member, empty) for member in replicas if member not in missing}
    trusted = (*known.in_sync_replicas, *known.eligible_leader_replicas, *known.last_known_leaders)
    if intact:
        candidates = eligible = best_copies(intact)
        end_offset = intact[candidates[0]].end_offset
        # Any lost disk may have acknowledged records, even if its broker is no longer a replica or has a new log.
        lost_count = len({*missing, *(member for member in known.replicas if member in lost)})
        if any(log.high_watermark > end_offset for log in logs.values()):
            outcome = PartitionOutcome.BEHIND
        elif lost_count < min(min_in_sync, len(previous)):
            outcome = PartitionOutcome.COMPLETE
        elif any(member in trusted or member not in known.replicas for member in intact):
            outcome = PartitionOutcome.UNVERIFIED
        else:
            outcome = PartitionOutcome.BEHIND
    else:
        # They lead again if their files turn out to be intact. A broker that returns with a new disk does not.
        eligible = tuple(member for member in replicas if member in trusted or member in damaged)
        candidates, end_offset, outcome = (), None, PartitionOutcome.LOST
    record = PartitionRecord(
        topic_id=known.topic_id,
        partition=known.partition,
        replicas=replicas,
        in_sync_replicas=(),
        eligible_leader_replicas=eligible,
        last_known_leaders=eligible,  # with flush.mode=async, a broker that crashed is no longer eligible
        leader_id=None,
        leader_epoch=epoch_after_rebuild(max([known.leader_epoch, *(log.leader_epoch for log in logs.values())])),
        partition_epoch=epoch_after_rebuild(known.partition_epoch),
    )
    return PartitionPlan(
        topic=topic,
        record=record,
        outcome=outcome,
        candidates=candidates,
        lost_replicas=missing,
        previous_replicas=previous,
        end_offset=end_offset,
    )


def _with_holders(replicas: tuple[int, ...], logs: Mapping[int, LogReport]) -> tuple[int, ...]:
    """Make every broker that has a log a replica, in place of one that has none if possible."""
    newcomers = [broker_id for broker_id in sorted(logs) if broker_id not in replicas]
    kept = [newcomers.pop(0) if newcomers and member not in logs else member for member in replicas]
    return (*kept, *newcomers)
