"""Starts, changes and cancels the moves of partitions (KIP-455). Pure.

A move first adds the target replicas to the partition. `partitions.change_partition` completes it, in the record that
makes this safe. Everything about a move is in the partition's metadata, so any controller can continue it.

A cancellation or a new target drops adding replicas. It is refused if the partition depends on them: they are in sync
and too few others are, or they hold one of the last copies of committed records.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from logcluster.core.controller.gateways import refuse_gateways
from logcluster.core.controller.move_requests import (
    AlterReassignments,
    CompleteMoves,
    Reassignment,
    ReassignmentResult,
)
from logcluster.core.controller.partitions import (
    LiveBrokers,
    PartitionRules,
    can_complete_move,
    change_partition,
    unchanged,
)
from logcluster.core.controller.requests import Result
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState, PartitionKey
from logcluster.core.controller.throttle_settings import configured_throttle
from logcluster.core.metadata.records import Assignment, MetadataRecord, PartitionChangeRecord
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.model.errors import (
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    LogClusterError,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX, REPLICATION_FACTOR_MAX
from logcluster.model.move_errors import NoReassignmentInProgress
from logcluster.model.moves import MoveOrigin, PartitionMove, name_brokers
from logcluster.model.probes import probe

SCAN_INTERVAL_MS: Final = 500
"""The pause between scans for moves that can complete although their partition has not changed."""


def check_target(
    partition: PartitionRegistration,
    target: Sequence[int],
    brokers: Mapping[int, BrokerRegistration],
    *,
    full: Collection[int] = (),
) -> None:
    """Check the target of a move. A broker that is offline is accepted; the move waits for it.

    Args:
        full: the brokers whose disk is full.

    Raises:
        InvalidReplicaAssignment: the target is not valid, or a broker cannot take a new replica.
    """
    if not 1 <= len(target) <= REPLICATION_FACTOR_MAX:
        raise InvalidReplicaAssignment(
            f"a partition must have from 1 to {REPLICATION_FACTOR_MAX} replicas, not {len(target)}"
        )
    if repeated := sorted({member for member in target if target.count(member) > 1}):
        raise InvalidReplicaAssignment(f"the target lists {name_brokers(repeated)} more than once")
    if unknown := [member for member in target if member not in brokers]:
        raise InvalidReplicaAssignment(
            f"the target contains unknown {name_brokers(unknown)}", hint="`logcluster broker ls` shows the broker IDs"
        )
    refuse_gateways(target, brokers)
    for member in target:
        if member in partition.replicas:
            continue
        if brokers[member].is_decommissioning:
            raise InvalidReplicaAssignment(f"broker {member} is being decommissioned", hint="choose another broker")
        if member in full:
            raise InvalidReplicaAssignment(
                f"the disk of broker {member} is full", hint="choose another broker, or free space on this one"
            )


def start_move(
    partition: PartitionRegistration,
    target: Sequence[int],
    *,
    live: LiveBrokers,
    rules: PartitionRules,
    throttle_bytes_per_second: int = 0,
    origin: MoveOrigin = MoveOrigin.OPERATOR,
) -> PartitionChangeRecord | None:
    """The record that starts a move to a checked target, or redirects the move in progress; None if nothing changes.

    A new order of the same replicas takes effect at once, and so does the removal of replicas if it is safe.

    Raises:
        InvalidReplicaAssignment: the new target would drop adding replicas that the partition depends on.
    """
    original = partition.replicas if partition.move is None else partition.move.original
    move = PartitionMove(
        original=original, target=tuple(target), throttle_bytes_per_second=throttle_bytes_per_second, origin=origin
    )
    assignment = Assignment(move.replicas, move) if move.adding or move.removing else Assignment(move.target)
    if assignment == (partition.replicas, partition.move):
        return None
    _check_may_drop(partition, assignment.replicas, live, rules, action="redirected")
    return _reassign(partition, assignment, live, rules, reason=f"move requested ({origin.value})")


def cancel_move(partition: PartitionRegistration, *, live: LiveBrokers, rules: PartitionRules) -> PartitionChangeRecord:
    """The record that restores the original replicas in their original order.

    Raises:
        NoReassignmentInProgress: the partition is not moving.
        InvalidReplicaAssignment: the partition depends on its adding replicas.
    """
    original = _move_of(partition).original
    _check_may_drop(partition, original, live, rules, action="canceled")
    probe("controller.move.canceled")
    return _reassign(partition, Assignment(original), live, rules, reason="move canceled")


def abandon_replicas(
    partition: PartitionRegistration, target: Sequence[int], *, live: LiveBrokers, rules: PartitionRules
) -> PartitionChangeRecord:
    """The record that gives a leaderless partition the target replicas at once. Committed records may be lost.

    The new leader is the active target replica that is most likely to have records, or else an empty one.

    Raises:
        InvalidRequest: the partition has a leader, so it can be moved without loss.
        InvalidReplicaAssignment: no broker of the target is active.
    """
    if partition.leader_id is not None:
        raise InvalidRequest("the partition has a leader, so its replicas can be moved without losing records")
    able = live.able_to_lead(partition)
    ranked = (*partition.eligible_leader_replicas, *partition.last_known_leaders, *partition.replicas, *target)
    leader_id = next((member for member in ranked if member in target and member in able), None)
    if leader_id is None:
        raise InvalidReplicaAssignment("no broker of the target is active", hint="start one of the brokers")
    return PartitionChangeRecord(
        topic_id=partition.topic_id,
        partition=partition.partition,
        in_sync_replicas=(leader_id,),
        eligible_leader_replicas=(),
        last_known_leaders=(),
        leader_id=leader_id,
        leader_epoch=partition.leader_epoch + 1,
        partition_epoch=partition.partition_epoch + 1,
        recovering=True,
        reason="offline replicas abandoned",
        assignment=Assignment(tuple(target)),
    )


def _move_of(partition: PartitionRegistration) -> PartitionMove:
    if partition.move is None:
        raise NoReassignmentInProgress("the partition is not moving")
    return partition.move


def _check_may_drop(
    partition: PartitionRegistration, kept: tuple[int, ...], live: LiveBrokers, rules: PartitionRules, *, action: str
) -> None:
    # ablation cancel-keeps-isr: return
    staying = [member for member in partition.in_sync_replicas if member in kept and member in live.active]
    hint = "let the move complete, or try again when the original replicas are in sync"
    in_sync = [member for member in partition.in_sync_replicas if member not in kept]
    needed = rules.effective_min_in_sync(partition)
    # ablation cancel-keeps-in-sync: in_sync and (not staying)
    if in_sync and len(staying) < needed:
        probe("controller.move.drop_refused")
        raise InvalidReplicaAssignment(
            f"the move cannot be {action}: without {name_brokers(in_sync)}, the partition would have "
            f"{len(staying)} in-sync replica{'' if len(staying) == 1 else 's'}, but it needs {needed}",
            hint=hint,
        )
    eligible = partition.eligible_leader_replicas
    electable = {*eligible, *partition.last_known_leaders}.difference(kept)
    copies = len(staying) + sum(member in kept for member in eligible)
    # ablation cancel-keeps-eligible: electable and (not staying)
    if electable and (not staying or copies < needed):
        probe("controller.move.drop_refused")
        raise InvalidReplicaAssignment(
            f"the move cannot be {action}: without {name_brokers(sorted(electable))}, the partition may have too few "
            "copies of its committed records",
            hint=hint,
        )


def _reassign(
    before: PartitionRegistration, assignment: Assignment, live: LiveBrokers, rules: PartitionRules, *, reason: str
) -> PartitionChangeRecord:
    def kept(members: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(member for member in members if member in assignment.replicas)

    assigned = replace(
        before,
        replicas=assignment.replicas,
        move=assignment.move,
        in_sync_replicas=tuple(member for member in assignment.replicas if member in before.in_sync_replicas),
        eligible_leader_replicas=kept(before.eligible_leader_replicas),
        last_known_leaders=kept(before.last_known_leaders),
    )
    record = change_partition(assigned, in_sync=assigned.in_sync_replicas, live=live, rules=rules, reason=reason)
    record = record or unchanged(assigned, reason)
    drops_replica = kept(before.replicas) != before.replicas
    return replace(
        record,
        # ablation leader-epoch-on-drop: record.leader_epoch
        leader_epoch=before.leader_epoch + 1 if drops_replica else record.leader_epoch,
        assignment=record.assignment or assignment,
    )


class Reassignments:
    """Handles requests for moves, and completes the moves that no change of their partition has completed.

    Args:
        changes_max: the number of partitions that one entry may change.
    """

    def __init__(
        self, state: ControllerState, sessions: BrokerSessions, *, changes_max: int, trust_synced_logs: bool
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._changes_max = changes_max
        self._trust_synced_logs = trust_synced_logs
        self._scan: Iterator[PartitionKey] | None = None
        self._next_scan_ms = 0

    def handle(self, request: AlterReassignments | CompleteMoves) -> Result:
        """Decide the next step of a request.

        Raises:
            InvalidRequest: the request is too large, repeats a partition, or has an invalid throttle.
        """
        return self._complete(request) if isinstance(request, CompleteMoves) else self._alter(request)

    def _alter(self, request: AlterReassignments) -> Result:
        if not request.done:
            _check_request(request)
        live = self._live()
        records: list[MetadataRecord] = []
        results: list[ReassignmentResult] = []
        for item in request.partitions[: self._changes_max]:
            try:
                record, result = self._decide(item, request, live)
            except LogClusterError as error:
                record, result = None, ReassignmentResult(item.topic, item.partition, error.with_traceback(None))
            results.append(result)
            if record is not None and not request.validate_only:
                records.append(record)
        done = request.done + tuple(results)
        rest = request.partitions[self._changes_max :]
        more = replace(request, partitions=rest, done=done) if rest else None
        return Result(records=tuple(records), response=done, more=more)

    def _decide(
        self, item: Reassignment, request: AlterReassignments, live: LiveBrokers
    ) -> tuple[PartitionChangeRecord | None, ReassignmentResult]:
        partition = self._find(item)
        rules = self._rules(partition.topic_id)
        target = _move_of(partition).target if request.throttle_only else item.target
        record: PartitionChangeRecord | None
        if target is None:
            move = _move_of(partition)
            record = cancel_move(partition, live=live, rules=rules)
        else:
            check_target(partition, target, self._state.image.brokers, full=self._sessions.full)
            if request.keeps_replication_factor:
                _check_replication_factor(partition, target)
            move = _requested_move(partition, target, request)
            if request.uses_throttle_settings and move.origin is MoveOrigin.OPERATOR:
                configured = configured_throttle(self._state.image, partition, move)
                move = move if configured is None else replace(move, throttle_bytes_per_second=configured)
            throttle = move.throttle_bytes_per_second
            record = start_move(
                partition, target, live=live, rules=rules, throttle_bytes_per_second=throttle, origin=move.origin
            )
        after = partition if record is None or record.assignment is None else record.assignment
        epoch = (record or partition).partition_epoch
        return record, ReassignmentResult(
            item.topic, item.partition, None, move, after.move is not None, partition.topic_id, epoch
        )

    def _find(self, item: Reassignment) -> PartitionRegistration:
        topic = self._state.image.topic_by_name(item.topic)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {item.topic!r} does not exist", topic=item.topic)
        partition = topic.partitions.get(item.partition) if item.partition >= 0 else None
        if partition is None:
            raise UnknownTopicOrPartition(
                f"topic {item.topic!r} has no partition {item.partition}; the highest is {len(topic.partitions) - 1}",
                hint="`logcluster partition ls` shows the partitions",
                topic=item.topic,
                partition=item.partition,
            )
        return partition

    def due(self, now_ms: int) -> CompleteMoves | None:
        """Examine the next few moves. A lower `min.insync.replicas` or an unfenced broker can let one complete."""
        if self._scan is None:
            if not self._state.moving_count or now_ms < self._next_scan_ms:
                return None
            self._scan = iter(self._state.moving_keys())
        keys = list(islice(self._scan, self._changes_max))
        if len(keys) < self._changes_max:
            self._scan, self._next_scan_ms = None, now_ms + SCAN_INTERVAL_MS
        ready = tuple((partition.topic_id, partition.partition) for partition in self._ready(keys, self._live()))
        return CompleteMoves(partitions=ready) if ready else None

    def _complete(self, request: CompleteMoves) -> Result:
        live = self._live()
        records = (
            change_partition(one, in_sync=one.in_sync_replicas, live=live, rules=self._rules(one.topic_id), reason="")
            for one in self._ready(request.partitions, live)
        )
        return Result(records=tuple(record for record in records if record is not None), response=None)

    def _ready(self, keys: Sequence[PartitionKey], live: LiveBrokers) -> Iterator[PartitionRegistration]:
        for topic_id, index in keys:
            partition = self._state.image.partition(topic_id, index)
            if partition is None or partition.move is None or partition.is_recovering:
                continue
            if can_complete_move(partition.move, partition.in_sync_replicas, live, self._rules(topic_id)):
                yield partition

    def _live(self) -> LiveBrokers:
        return LiveBrokers.of(self._state.image.brokers, self._sessions)

    def _rules(self, topic_id: TopicId) -> PartitionRules:
        return PartitionRules.of(self._state.config_of(topic_id), trust_synced_logs=self._trust_synced_logs)


def _check_request(request: AlterReassignments) -> None:
    count, throttle = len(request.partitions), request.throttle_bytes_per_second
    if count > PARTITIONS_PER_REQUEST_MAX:
        raise InvalidRequest(f"a request may move at most {PARTITIONS_PER_REQUEST_MAX} partitions, not {count}")
    if throttle is not None and throttle < 0:
        raise InvalidRequest(f"the throttle must not be negative, but is {throttle}", hint="use 0 for no limit")
    seen: dict[str, set[int]] = {}
    for topic, index, _ in request.partitions:
        indexes = seen.setdefault(topic, set())
        if index in indexes:
            raise InvalidRequest(f"the request lists partition {index} of topic {topic!r} more than once")
        indexes.add(index)


def _check_replication_factor(partition: PartitionRegistration, target: tuple[int, ...]) -> None:
    if len(target) != len(partition.target_replicas):
        raise InvalidReplicationFactor(
            f"the target changes the replication factor from {len(partition.target_replicas)} to {len(target)}, "
            "which the request does not allow"
        )


def _requested_move(
    partition: PartitionRegistration, target: tuple[int, ...], request: AlterReassignments
) -> PartitionMove:
    """A move in progress keeps its throttle unless one is given, and its origin unless the target changes."""
    move = partition.move or PartitionMove(original=partition.replicas, target=())
    if target != move.target:
        move = replace(move, target=target, origin=request.origin)
    throttle = request.throttle_bytes_per_second
    return move if throttle is None else replace(move, throttle_bytes_per_second=throttle)
