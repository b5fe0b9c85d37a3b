"""Validates and applies a leader's proposed ISR changes. Pure.

The checks and errors follow Kafka's AlterPartition, in this order: unknown partition; epochs ahead of the
controller's, which means that the controller is stale (KAFKA-14154); stale leader epoch; sender is not the leader;
stale partition epoch; invalid ISR; ineligible members. Only the last error proves to the leader that this copy of
its request was not and will not be applied.

Proposing the ISR that is already committed changes only the partition epoch. Its members need not be eligible, and
no copy of an earlier proposal is accepted afterwards. A leader uses this to resolve a proposal with an unknown
outcome.
"""

from __future__ import annotations

from dataclasses import replace

from logcluster.core.controller.partitions import LiveBrokers, PartitionRules, change_partition, unchanged
from logcluster.core.controller.requests import AlterPartition, AlterPartitionResult, AlterPartitions, Result
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.records import MetadataRecord, PartitionChangeRecord
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.model.errors import (
    FencedLeaderEpoch,
    IneligibleReplica,
    InvalidRequest,
    InvalidUpdateVersion,
    LogClusterError,
    NotController,
    StaleBrokerEpoch,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe


def alter_partitions(
    request: AlterPartitions, state: ControllerState, *, changes_max: int, trust_synced_logs: bool
) -> Result:
    """Validate each proposal, and return its records and result. A partition that is listed twice is rejected.

    Args:
        changes_max: how many proposals to decide in this entry. `Result.more` has the rest.

    Raises:
        StaleBrokerEpoch: the sender is not the registered process.
    """
    check_broker_epoch(state, request.broker_id, request.broker_epoch)
    live = LiveBrokers.of(state.image.brokers)
    records: list[MetadataRecord] = []
    results: list[AlterPartitionResult] = []
    seen: set[tuple[TopicId, int]] = set()
    for item in request.partitions[:changes_max]:
        before = state.image.partition(item.topic_id, item.partition)
        key = (item.topic_id, item.partition)
        try:
            if key in seen:
                raise InvalidRequest("duplicate partition in the request")
            seen.add(key)
            if before is None:
                raise _unknown_partition_error(state, item)
            _validate_proposal(item, before, request, state)
            rules = PartitionRules.of(state.config_of(item.topic_id), trust_synced_logs=trust_synced_logs)
            record = change_partition(
                before,
                in_sync=tuple(member.broker_id for member in item.new_in_sync_replicas),
                live=live,
                rules=rules,
                is_recovering=item.recovering,
                reason=f"requested by leader {request.broker_id}",
            )
        except LogClusterError as error:
            results.append(_partition_result(item, before, error))
            continue
        if record is None:
            probe("controller.alter.confirmed")
            record = unchanged(before, f"confirmed for leader {request.broker_id}")
        records.append(record)
        results.append(_partition_result(item, record, None))
    done = (*request.done, *results)
    rest = request.partitions[changes_max:]
    more = replace(request, partitions=rest, done=done) if rest else None
    return Result(records=tuple(records), response=done, more=more)


def check_broker_epoch(state: ControllerState, broker_id: int, broker_epoch: int) -> BrokerRegistration:
    """Return the registration that a broker's request belongs to.

    Raises:
        StaleBrokerEpoch: the broker is not registered, or is registered with another epoch.
    """
    broker = state.broker(broker_id)
    if broker is None or broker.broker_epoch != broker_epoch:
        probe("controller.request.stale_broker_epoch")
        raise StaleBrokerEpoch(
            f"broker {broker_id} is not registered with epoch {broker_epoch}",
            broker_id=broker_id,
            broker_epoch=broker_epoch,
            current_broker_epoch=None if broker is None else broker.broker_epoch,
        )
    return broker


def _unknown_partition_error(state: ControllerState, item: AlterPartition) -> LogClusterError:
    if item.topic_id not in state.image.topics:
        return UnknownTopicId(topic_id=item.topic_id.hex())
    return UnknownTopicOrPartition(topic_id=item.topic_id.hex(), partition=item.partition)


def _validate_proposal(
    item: AlterPartition, before: PartitionRegistration, request: AlterPartitions, state: ControllerState
) -> None:
    leader_epoch, partition_epoch = before.leader_epoch, before.partition_epoch
    if item.leader_epoch > leader_epoch or item.partition_epoch > partition_epoch:
        probe("controller.alter.sender_knows_newer_epochs")
        raise NotController(
            "the request has newer epochs than this controller",
            leader_epoch=leader_epoch,
            partition_epoch=partition_epoch,
        )
    # ablation stale-leader-fencing, partition-epoch-check: False
    if item.leader_epoch < leader_epoch:
        probe("controller.alter.stale_leader_epoch")
        raise FencedLeaderEpoch(leader_id=before.leader_id, leader_epoch=leader_epoch)
    # ablation stale-leader-fencing: False
    if request.broker_id != before.leader_id:
        raise InvalidRequest(
            f"broker {request.broker_id} is not the leader of the partition", leader_id=before.leader_id
        )
    # ablation stale-leader-fencing, partition-epoch-check: False
    if item.partition_epoch < partition_epoch:
        probe("controller.alter.stale_partition_epoch")
        raise InvalidUpdateVersion(leader_epoch=leader_epoch, partition_epoch=partition_epoch)
    _validate_isr(item, before)
    if frozenset(member.broker_id for member in item.new_in_sync_replicas) != frozenset(before.in_sync_replicas):
        _check_eligible(item, state)


def _validate_isr(item: AlterPartition, before: PartitionRegistration) -> None:
    members = [member.broker_id for member in item.new_in_sync_replicas]
    if len(frozenset(members)) != len(members):
        raise InvalidRequest("the proposed ISR contains a duplicate replica", members=members)
    unassigned = [member for member in members if member not in before.replicas]
    if unassigned:
        raise InvalidRequest("the proposed ISR must contain only assigned replicas", strangers=unassigned)
    # ablation stale-leader-fencing: False
    if before.leader_id not in members:
        raise InvalidRequest("the proposed ISR must contain the leader", leader_id=before.leader_id)
    if item.recovering and len(members) > 1:
        raise InvalidRequest("the ISR must contain only the leader while the leader is recovering", members=members)
    if item.recovering and not before.is_recovering:
        raise InvalidRequest("a recovered partition cannot return to the recovering state")


def _check_eligible(item: AlterPartition, state: ControllerState) -> None:
    ineligible: dict[int, str] = {}
    for member in item.new_in_sync_replicas:
        broker = state.broker(member.broker_id)
        if broker is None:
            ineligible[member.broker_id] = "not registered"
        elif broker.is_fenced:
            ineligible[member.broker_id] = "fenced"
        # ablation shutting-down-stays-out: False
        elif broker.in_controlled_shutdown:
            ineligible[member.broker_id] = "shutting down"
        # ablation progress-per-process: False
        elif broker.broker_epoch != member.broker_epoch:
            ineligible[member.broker_id] = f"registered with epoch {broker.broker_epoch}, not {member.broker_epoch}"
    if ineligible:
        probe("controller.alter.ineligible_member")
        reasons = "; ".join(f"broker {broker_id} is {why}" for broker_id, why in ineligible.items())
        raise IneligibleReplica(reasons, broker_ids=sorted(ineligible))


def _partition_result(
    item: AlterPartition,
    known: PartitionRegistration | PartitionChangeRecord | None,
    error: LogClusterError | None,
) -> AlterPartitionResult:
    if known is None:
        return AlterPartitionResult(topic_id=item.topic_id, partition=item.partition, error=error)
    return AlterPartitionResult(
        topic_id=item.topic_id,
        partition=item.partition,
        error=error,
        leader_id=known.leader_id,
        leader_epoch=known.leader_epoch,
        partition_epoch=known.partition_epoch,
        in_sync_replicas=known.in_sync_replicas,
        recovering=known.recovering if isinstance(known, PartitionChangeRecord) else known.is_recovering,
        has_eligible_replicas=bool(known.eligible_leader_replicas),
    )
