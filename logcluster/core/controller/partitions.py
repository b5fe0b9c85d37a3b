"""The rules for a partition's leader, ISR and eligible leader replicas (ELR). Pure.

Every change of a partition goes through `change_partition`. The caller supplies the new ISR, and this module
decides the ELR, leader and epochs together, so that no code path can omit a rule.

Election order; an inactive replica is never elected (KAFKA-19522):

1. If in sync: the preferred replica when the caller asks for it, and otherwise the current leader.
2. The ISR in assignment order. Impaired, draining and full brokers come last.
3. If the ISR is empty, the ELR, or another replica whose log extends the best eligible one (`log_reports`).
4. If that is also empty, the last known leader, or a sole replica whose log is back. With `flush.mode=async`, these
   may have lost their page cache, so the election counts as unclean whatever the topic allows.
5. Only if the topic or an operator allows unclean elections, the best active replica that a move is not adding.

ELR: while fewer than min(min.insync.replicas, replication factor) are in sync, the high watermark does not advance,
so a replica that leaves the ISR then has all committed records. The ELR is cleared when enough replicas are in sync
again (KIP-966).

Unclean stops: a replica whose process crashed may have lost records that it acknowledged from its page cache, so
it leaves the ISR and the ELR. With `flush.mode=sync` it acknowledged only what was on disk and may hold the last
copy, so it stays in the ELR, behind all members that stopped cleanly. A replica whose directory was replaced or
has failed holds nothing and is removed from both. `log_reports` chooses among the members of the ELR.

Damage: a replica that found its own log damaged leaves the ISR and the ELR, and is not elected until it has
fetched everything again. If it was the last in-sync or eligible replica, it stays in the ELR. The partition then
has no leader instead of one with damaged data, and the remaining records are not forgotten.

The leader epoch increases when the leader changes, also to no leader. The partition epoch increases with every
change. An ordinary ISR change keeps the leader epoch (KAFKA-15021). Removing a damaged replica does not: the
progress that it reported in this epoch must not readmit its new, empty log. For a restarted broker, the new broker
epoch has the same effect (KIP-903).

Moves: the change that leaves every adding replica and enough target replicas in sync also completes the move.
Dropping a replica increases the leader epoch, as removing a damaged one does. So does a move that changes the effective
minimum, because a leader of release 0.14.0 would judge the ISR in a response by the old one.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import NamedTuple

from logcluster.core.controller.log_reports import LogReports
from logcluster.core.controller.sessions import BrokerSessions, DamagedReplicas
from logcluster.core.metadata.records import Assignment, PartitionChangeRecord
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.moves import PartitionMove
from logcluster.model.probes import probe


class LogState(Enum):
    """What is known about the data of a replica that leaves the ISR."""

    CLEAN = "clean"
    UNCLEAN_STOP = "unclean-stop"
    """The process crashed, so records that it had not synced may be lost."""
    DAMAGED = "damaged"
    """The log failed a checksum. The broker does not serve it, and will fetch it again."""
    LOST = "lost"
    """The log directory was replaced, or has failed."""


@dataclass(frozen=True, slots=True)
class LiveBrokers:
    """The brokers that can lead and be in sync as of the current batch. Draining ones lead only as a last resort.

    Attributes:
        full: brokers whose disk is full; other brokers are preferred as leaders.
        damaged: replicas that cannot lead. Not needed if the leader stays in sync, because it then keeps leading.
        logs: what replicas hold, which may be less than their eligibility implies.
        impaired: brokers with a faulty disk or link; even draining ones are preferred to them.
    """

    active: frozenset[int]
    draining: frozenset[int]
    damaged: DamagedReplicas = field(default_factory=dict)
    full: frozenset[int] = frozenset()
    logs: LogReports = field(default_factory=LogReports)
    impaired: frozenset[int] = frozenset()

    @classmethod
    def of(
        cls,
        brokers: Mapping[int, BrokerRegistration],
        sessions: BrokerSessions | None = None,
        *,
        activated: int | None = None,
        deactivated: int | None = None,
        drained: int | None = None,
    ) -> LiveBrokers:
        """Classify the brokers as they will be after the named broker has changed its state.

        A change that can elect a leader requires `sessions`.
        """
        active = {broker_id for broker_id, broker in brokers.items() if broker.is_active}
        draining = {
            broker_id for broker_id, broker in brokers.items() if broker.is_draining or broker.is_decommissioning
        }
        if activated is not None:
            active.add(activated)
        if deactivated is not None:
            active.discard(deactivated)
        if drained is not None:
            draining.add(drained)
        impaired = frozenset(broker_id for broker_id, broker in brokers.items() if broker.impairment)
        if sessions is None:
            return cls(frozenset(active), frozenset(draining), impaired=impaired)
        full = frozenset(sessions.full)
        return cls(frozenset(active), frozenset(draining), sessions.damaged, full, sessions.logs, impaired)

    def able_to_lead(self, partition: PartitionRegistration) -> frozenset[int]:
        """The active brokers without a damaged log. An ISR member has fetched its log again since its report."""
        damaged = self.damaged.get((partition.topic_id, partition.partition))
        if not damaged:
            return self.active
        return self.active.difference(member for member in damaged if member not in partition.in_sync_replicas)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionRules:
    """The settings of a topic that affect elections."""

    min_in_sync: int
    is_unclean_allowed: bool
    is_synced: bool

    @classmethod
    def of(cls, config: TopicConfig, *, trust_synced_logs: bool = True) -> PartitionRules:
        """Read the settings. Without `trust_synced_logs`, an unclean stop has the same effect in both flush modes."""
        return cls(
            min_in_sync=config.min_insync_replicas,
            is_unclean_allowed=config.unclean_leader_election_enable,
            is_synced=trust_synced_logs and config.flush_mode == "sync",
        )

    def effective_min_in_sync(self, partition: PartitionRegistration) -> int:
        """The smallest ISR with which the high watermark advances."""
        return min(self.min_in_sync, partition.replication_factor)


class Election(NamedTuple):
    """The result of an election: the leader, the ISR that follows from it, and whether records may be lost."""

    leader_id: int | None
    in_sync_replicas: tuple[int, ...]
    is_unclean: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ElectionOptions:
    """Preferences that modify the normal election order.

    Attributes:
        preferred: elect this replica if it is in sync and active.
        avoid: elect this replica only as a last resort.
        allow_unclean: an operator requested an unclean election.
    """

    preferred: int | None = None
    avoid: int | None = None
    allow_unclean: bool = False


DEFAULT_ELECTION = ElectionOptions()


def elect(
    before: PartitionRegistration,
    *,
    in_sync: tuple[int, ...],
    eligible: tuple[int, ...],
    last_known: tuple[int, ...],
    live: LiveBrokers,
    rules: PartitionRules,
    options: ElectionOptions = DEFAULT_ELECTION,
) -> Election:
    """Choose a leader in the order that the module's docstring gives. The leader is None if no replica qualifies."""
    active = live.able_to_lead(before)
    if options.preferred is not None and options.preferred in in_sync and options.preferred in active - live.impaired:
        return Election(options.preferred, in_sync)
    current = before.leader_id
    if current is not None and current != options.avoid and current in in_sync and current in active:
        return Election(current, in_sync)
    candidates = [member for member in before.replicas if member in in_sync and member in active]
    # ablation election-from-isr: first candidates = [one for one in before.replicas if one in active][-1:]
    if candidates:
        probe("controller.election.in_sync_replica")
        # ablation election-from-isr: Election(candidates[0], (*in_sync, *candidates))
        return Election(_best_candidate(candidates, live, options), in_sync)
    if in_sync:
        probe("controller.election.in_sync_replicas_inactive")
        return Election(None, in_sync)
    may_wait = not (options.allow_unclean or rules.is_unclean_allowed)
    best = live.logs.choose(before, eligible, active, may_wait=may_wait)
    # ablation eligible-replicas-first: False
    if best is not None:
        probe("controller.election.eligible_replica")
        return Election(best, (best,))
    # ablation eligible-replicas-first: True
    if not eligible:
        last = live.logs.choose(before, last_known, active, may_wait=may_wait)
        if last is not None:
            probe("controller.election.last_known_leader")
            # ablation eligible-replicas-first: with is_unclean=False
            return Election(last, (last,), is_unclean=not rules.is_synced)
        if (returned := live.logs.returned_only_copy(before)) is not None and returned in active:
            probe("controller.election.only_copy_returned")
            return Election(returned, (returned,), is_unclean=not rules.is_synced)
    # ablation unclean-election-off: True
    if rules.is_unclean_allowed or options.allow_unclean:
        # An adding replica may be empty. If it led, the move would complete and delete the real copies.
        originals = before.replicas if before.move is None else before.move.original
        survivors = [member for member in originals if member in active]
        if survivors:
            probe("controller.election.unclean")
            chosen = _best_candidate(list(live.logs.best_known(before, survivors)), live, options)
            return Election(chosen, (chosen,), is_unclean=True)
    return Election(None, ())


def _best_candidate(candidates: list[int], live: LiveBrokers, options: ElectionOptions) -> int:
    return min(
        candidates, key=lambda one: (one in live.impaired, one == options.avoid, one in live.draining, one in live.full)
    )


def change_partition(
    before: PartitionRegistration,
    *,
    in_sync: tuple[int, ...],
    live: LiveBrokers,
    rules: PartitionRules,
    reason: str,
    options: ElectionOptions = DEFAULT_ELECTION,
    leaving: int | None = None,
    leaving_log: LogState = LogState.CLEAN,
    is_recovering: bool | None = None,
    clears_eligible: bool = False,
) -> PartitionChangeRecord | None:
    """Return the change of leader, ELR and epochs that follows from the ISR `in_sync`; None if nothing changes.

    Args:
        leaving: the broker whose log is in the state `leaving_log`. It must not be in `in_sync`.
        is_recovering: the recovery state that the leader reports; None keeps the current one.
        clears_eligible: clear the ELR, because `min.insync.replicas` was set.
    """
    eligible = () if clears_eligible else _eligible_after(before, in_sync, leaving, leaving_log, rules)
    last_known = before.last_known_leaders if before.leader_id is None else (before.leader_id,)
    if leaving_log is LogState.LOST:
        probe("controller.copy.lost")
        last_known = tuple(member for member in last_known if member != leaving)
    election = elect(
        before, in_sync=in_sync, eligible=eligible, last_known=last_known, live=live, rules=rules, options=options
    )
    if election.leader_id is None and any(member in live.active for member in before.replicas):
        probe("controller.election.unclean_refused")
    if election.is_unclean or len(election.in_sync_replicas) >= rules.effective_min_in_sync(before):
        eligible = ()
    elif len(election.in_sync_replicas) < len(before.in_sync_replicas):
        probe("controller.in_sync.shrunk_below_min")
    needs_new_epoch = (
        # ablation new-epoch-after-restart: election.leader_id not in (None, before.leader_id, *last_known)
        election.leader_id != before.leader_id
        or election.is_unclean
        or (leaving_log is LogState.DAMAGED and before.leader_id is not None)
    )
    recovering = election.is_unclean or (before.is_recovering if is_recovering is None else is_recovering)
    record = PartitionChangeRecord(
        topic_id=before.topic_id,
        partition=before.partition,
        in_sync_replicas=tuple(member for member in before.replicas if member in election.in_sync_replicas),
        eligible_leader_replicas=tuple(member for member in eligible if member not in election.in_sync_replicas),
        last_known_leaders=last_known if election.leader_id is None else (),
        leader_id=election.leader_id,
        leader_epoch=live.logs.newest_epoch(before) + 1 if needs_new_epoch else before.leader_epoch,
        partition_epoch=before.partition_epoch + 1,
        recovering=recovering,
        reason=reason,
    )
    move = before.move
    if move is not None and not recovering and can_complete_move(move, record.in_sync_replicas, live, rules):
        return _complete_move(before, move, record, live, rules)
    return record if _differs(record, before) else None


def can_complete_move(move: PartitionMove, in_sync: Collection[int], live: LiveBrokers, rules: PartitionRules) -> bool:
    """Whether every adding replica is in sync, and the target replicas alone would accept writes."""
    staying = [member for member in move.target if member in in_sync and member in live.active]
    has_caught_up = all(member in staying for member in move.adding)
    # ablation move-waits-for-target: bool(staying)
    # ablation move-waits-for-minimum: has_caught_up and len(staying) >= 1
    return has_caught_up and len(staying) >= min(rules.min_in_sync, len(move.target))


def _complete_move(
    before: PartitionRegistration,
    move: PartitionMove,
    record: PartitionChangeRecord,
    live: LiveBrokers,
    rules: PartitionRules,
) -> PartitionChangeRecord:
    probe("controller.move.completed")
    in_sync = tuple(member for member in move.target if member in record.in_sync_replicas)
    leader_id = record.leader_id
    if leader_id not in in_sync:
        probe("controller.move.leader_removed")
        leader_id = _best_candidate([member for member in in_sync if member in live.active], live, DEFAULT_ELECTION)
    changes_minimum = min(rules.min_in_sync, len(move.target)) != rules.effective_min_in_sync(before)
    return replace(
        record,
        in_sync_replicas=in_sync,
        eligible_leader_replicas=(),
        leader_id=leader_id,
        # ablation leader-epoch-on-drop: before.leader_epoch + (leader_id != before.leader_id or changes_minimum)
        leader_epoch=max(record.leader_epoch, before.leader_epoch + bool(move.removing or changes_minimum)),
        reason="move completed",
        assignment=Assignment(move.target),
    )


def unchanged(before: PartitionRegistration, reason: str) -> PartitionChangeRecord:
    """Return a record that only increases the partition epoch."""
    return PartitionChangeRecord(
        topic_id=before.topic_id,
        partition=before.partition,
        in_sync_replicas=before.in_sync_replicas,
        eligible_leader_replicas=before.eligible_leader_replicas,
        last_known_leaders=before.last_known_leaders,
        leader_id=before.leader_id,
        leader_epoch=before.leader_epoch,
        partition_epoch=before.partition_epoch + 1,
        recovering=before.is_recovering,
        reason=reason,
    )


def _eligible_after(
    before: PartitionRegistration,
    in_sync: tuple[int, ...],
    leaving: int | None,
    leaving_log: LogState,
    rules: PartitionRules,
) -> tuple[int, ...]:
    """Return the new ELR: the replicas that leave the ISR now, followed by the previous ELR.

    After an unclean stop, a replica goes to the end if it synced every write, and is dropped otherwise. A lost replica
    is dropped. A damaged one is kept only if no other replica is in sync or eligible.
    """
    members = [
        member for member in (*before.in_sync_replicas, *before.eligible_leader_replicas) if member not in in_sync
    ]
    if leaving is not None and leaving in members and leaving_log is not LogState.CLEAN:
        members.remove(leaving)
        is_last = not in_sync and not members
        if (leaving_log is LogState.UNCLEAN_STOP and rules.is_synced) or (leaving_log is LogState.DAMAGED and is_last):
            probe("controller.eligible.doubtful_kept")
            members.append(leaving)
    # ablation eligible-leader-replicas: ()
    return tuple(members)


def _differs(record: PartitionChangeRecord, before: PartitionRegistration) -> bool:
    return (
        record.leader_id != before.leader_id
        or record.leader_epoch != before.leader_epoch
        or record.recovering != before.is_recovering
        or frozenset(record.in_sync_replicas) != frozenset(before.in_sync_replicas)
        or record.eligible_leader_replicas != before.eligible_leader_replicas
        or record.last_known_leaders != before.last_known_leaders
    )


def without(members: tuple[int, ...], broker_id: int) -> tuple[int, ...]:
    """Return `members` without this broker."""
    return tuple(member for member in members if member != broker_id)
