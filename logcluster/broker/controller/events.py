"""Logs the effects of each entry that the active controller commits: broker changes and leader elections.

Events are logged after the commit, so the log never shows a change that did not happen. A failover of thousands of
partitions is one event with totals; the individual partitions are logged at DEBUG. `replication.role_events` logs
the resulting role changes on the brokers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.core.controller.requests import FenceBroker, Heartbeat, Request
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.move_transitions import move_transition
from logcluster.core.metadata.records import MetadataRecord, PartitionChangeRecord
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.runtime.event_log import get_logger

log = get_logger("controller")

NAMES_SHOWN_MAX: Final = 10
"""Partitions that are named where all of them would make an endless line."""


class Commit(NamedTuple):
    """A committed entry of the active controller.

    Args:
        reason: the reason for the request, if it has one.
        duration_ms: the time from the decision to the commit.
    """

    records: tuple[MetadataRecord, ...]
    reason: str
    duration_ms: int


def reason_of(request: Request) -> str:
    """Why a broker is fenced by a request, if it is."""
    if isinstance(request, FenceBroker):
        return request.reason
    if isinstance(request, Heartbeat) and request.log_directory_failed:
        return "its log directory failed"
    return ""


def log_commit(before: MetadataImage, after: MetadataImage, delta: MetadataDelta, commit: Commit) -> None:
    """Tell what an entry changed."""
    log_level_change(before, after)
    for broker_id in delta.changed_broker_ids:
        _log_broker(before.brokers.get(broker_id), after.brokers.get(broker_id), commit.reason)
    for topic in delta.created_topics:
        log.info("topic_created", topic=topic.name, partitions=len(topic.partitions))
    for topic in delta.removed_topics:
        log.info("topic_deleted", topic=topic.name, partitions=len(topic.partitions))
    elections = [
        _Election(earlier, partition)
        for earlier, partition in delta.steps(before)
        if earlier is not None and earlier.leader_epoch != partition.leader_epoch
    ]
    if elections:
        _log_elections(after, elections, commit)
    if any(isinstance(record, PartitionChangeRecord) and record.assignment for record in commit.records):
        _log_moves(before, delta)


def _log_moves(before: MetadataImage, delta: MetadataDelta) -> None:
    moves: dict[str | None, list[str]] = {}
    for earlier, partition in delta.steps(before):
        if earlier is not None:
            name = f"{before.topics[partition.topic_id].name}-{partition.partition}"
            replicas = ",".join(map(str, partition.target_replicas))
            moves.setdefault(move_transition(earlier, partition), []).append(f"{name}:{replicas}")
    if names := moves.get("started"):
        log.info("moves_started", partitions=len(names), first=names[:NAMES_SHOWN_MAX])
    if names := moves.get("completed"):
        log.info("moves_completed", partitions=len(names), first=names[:NAMES_SHOWN_MAX])
    if names := moves.get("canceled"):
        log.info("moves_canceled", partitions=len(names), first=names[:NAMES_SHOWN_MAX])


def _log_broker(before: BrokerRegistration | None, after: BrokerRegistration | None, reason: str) -> None:
    if after is None:
        if before is not None:
            log.info("broker_unregistered", broker_id=before.broker_id, broker_epoch=before.broker_epoch)
        return
    broker_id, broker_epoch = after.broker_id, after.broker_epoch
    if before is None or before.broker_epoch != broker_epoch:
        log.info(
            "broker_registered",
            broker_id=broker_id,
            broker_epoch=broker_epoch,
            previous_broker_epoch=None if before is None else before.broker_epoch,
            host=after.host,
            lane_port=after.lane_port,
        )
        return
    if after.in_controlled_shutdown and not before.in_controlled_shutdown:
        log.info("broker_shutting_down", broker_id=broker_id, broker_epoch=broker_epoch)
    if after.is_fenced and not before.is_fenced:
        if before.in_controlled_shutdown:
            log.info("broker_left", broker_id=broker_id, broker_epoch=broker_epoch, reason=reason)
        else:
            log.warning("broker_fenced", broker_id=broker_id, broker_epoch=broker_epoch, reason=reason)
    elif before.is_fenced and not after.is_fenced:
        log.info("broker_unfenced", broker_id=broker_id, broker_epoch=broker_epoch)
    if after.impairment and not before.impairment:
        log.warning("broker_impaired", broker_id=broker_id, evidence=after.impairment)
    elif before.impairment and not after.impairment:
        log.info("broker_impairment_ended", broker_id=broker_id)
    if after.is_draining != before.is_draining:
        log.info("broker_drain_changed", broker_id=broker_id, is_draining=after.is_draining)


class _Election(NamedTuple):
    before: PartitionRegistration
    after: PartitionRegistration

    @property
    def is_unclean(self) -> bool:
        """A leader that may lack acknowledged records begins as recovering: so an unclean election shows."""
        return self.after.is_recovering and not self.before.is_recovering


def _log_elections(after: MetadataImage, elections: Sequence[_Election], commit: Commit) -> None:
    def name(partition: PartitionRegistration) -> str:
        return f"{after.topics[partition.topic_id].name}-{partition.partition}"

    without = [election.after for election in elections if election.after.leader_id is None]
    log.info(
        "leaders_elected",
        partitions=len(elections),
        without_leader=len(without),
        reason=next((record.reason for record in commit.records if isinstance(record, PartitionChangeRecord)), ""),
        duration_ms=commit.duration_ms,
    )
    if without:
        log.warning(
            "partitions_without_leader",
            partitions=len(without),
            first=[name(item) for item in without[:NAMES_SHOWN_MAX]],
        )
    tells_each = log.tells_each(len(elections))
    told = [election for election in elections if tells_each or election.is_unclean]
    if told:
        reasons = {
            (record.topic_id, record.partition): record.reason
            for record in commit.records
            if isinstance(record, PartitionChangeRecord)
        }
    for election in told:
        now = election.after
        reason = reasons.get((now.topic_id, now.partition), "")
        if election.is_unclean:
            log.warning(
                "leader_elected_uncleanly",
                partition=name(now),
                leader_id=now.leader_id,
                leader_epoch=now.leader_epoch,
                in_sync_replicas=now.in_sync_replicas,
                previous_leader_id=election.before.leader_id,
                reason=reason,
            )
        else:
            log.each(
                "leader_elected",
                of=len(elections),
                partition=name(now),
                leader_id=now.leader_id,
                leader_epoch=now.leader_epoch,
                in_sync_replicas=now.in_sync_replicas,
                previous_leader_id=election.before.leader_id,
                reason=reason,
            )


def log_level_change(before: MetadataImage, after: MetadataImage) -> None:
    """Log a rise of the feature level."""
    if after.feature_level != before.feature_level:
        log.info("feature_level_raised", feature_level=after.feature_level, previous_feature_level=before.feature_level)
