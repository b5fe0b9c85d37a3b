"""Members of a classic group after they have joined: sync, heartbeat, commit and leave.

The leader's assignment is recorded before any member receives it, so a generation has one assignment even if the
coordinator changes. When a member leaves, its generation ends. Both facts are recorded together, and a round starts in
which the others rejoin. They learn of it through `RebalanceInProgress`.

Some rejections still change state: a member that must rejoin has nevertheless sent a heartbeat. They are returned as
responses, and the host raises them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial

from logcluster.core.coordinators.groups import classic_joining as joining
from logcluster.core.coordinators.groups.classic_joining import begin_round, begin_session, check_member
from logcluster.core.coordinators.groups.classic_requests import (
    NO_GENERATION,
    ClassicHeartbeat,
    LeaveGroup,
    LeaveResult,
    LeavingMember,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.classic_topics import recreated_topic, with_assigned
from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, assigned_partitions
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    ClassicMemberRecord,
    EventKind,
    Generation,
    GroupStateRecord,
)
from logcluster.core.coordinators.groups.requests import CommitOffsets, Context, Topics
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    IllegalGeneration,
    InconsistentGroupProtocol,
    LogClusterError,
    NonEmptyGroup,
    RebalanceInProgress,
    UnknownMemberId,
)


def _generation(group: Group, member_id: str, instance_id: str | None, number: int) -> Generation:
    """The present generation, if that is the member's.

    Raises:
        UnknownMemberId, FencedInstanceId: as `check_member`.
        IllegalGeneration: the member is of another one, or of none yet.
    """
    check_member(group, member_id, instance_id)
    value = group.value
    if value is None or value.generation is None or member_id not in group.classic_members:
        raise IllegalGeneration(f"member {member_id} has not joined a generation yet")
    if number != value.group_epoch:
        raise IllegalGeneration(
            f"generation {number} is not the current generation of group {group.name!r}, which is {value.group_epoch}",
            generation=value.group_epoch,
        )
    return value.generation


def _check_topics(group: Group, topics: Topics) -> None:
    if (name := recreated_topic(group, topics)) is not None:
        raise IllegalGeneration(
            f"topic {name!r} was deleted and created again, so the members of group {group.name!r} must rejoin",
            generation=group.epoch,
        )


def _is_assigned(group: Group) -> bool:
    return group.value is not None and group.value.assignment_epoch == group.value.group_epoch


def _join_again(group: Group) -> RebalanceInProgress:
    return RebalanceInProgress(f"group {group.name!r} is rebalancing; the member must rejoin")


def heartbeat(
    group: Group, request: ClassicHeartbeat, context: Context
) -> Result[GroupStateRecord, RebalanceInProgress | None]:
    """Hear a member; the response is what it has to be told.

    Raises:
        UnknownMemberId, FencedInstanceId, IllegalGeneration: its membership is over.
    """
    _generation(group, request.member_id, request.instance_id, request.generation)
    _check_topics(group, context.topics)
    is_over = group.rounds.round is not None
    return Result(
        response=_join_again(group) if is_over else None,
        on_appended=partial(heard_from, group, request.member_id, context.now_ms),
    )


def heard_from(group: Group, member_id: str, now_ms: int) -> None:
    """A member lives; one that waits for an answer has no session."""
    if member_id not in group.rounds.joined and member_id not in group.rounds.syncing:
        begin_session(group, member_id, now_ms)


# -- the assignment ----------------------------------------------------------------------------------------------------


def sync(group: Group, request: SyncGroup, context: Context) -> Result[GroupStateRecord, SyncResult | None]:
    """Take the assignment from the leader, and give each member its own; None: it is not there yet, ask when woken.

    Raises:
        UnknownMemberId, FencedInstanceId, IllegalGeneration: the membership is over.
        RebalanceInProgress: the generation is.
        InconsistentGroupProtocol: the member believes in another protocol.
    """
    member_id = request.member_id
    generation = _generation(group, member_id, request.instance_id, request.generation)
    _check_topics(group, context.topics)
    for said, known in ((request.protocol_type, generation.protocol_type), (request.protocol, generation.protocol)):
        if said is not None and said != known:
            raise InconsistentGroupProtocol(f"group {group.name!r} uses {known!r}, not {said!r}")
    if group.rounds.round is not None:
        raise _join_again(group)
    if not _is_assigned(group):
        # ablation classic-leader-assigns: True
        if member_id == generation.leader_id:
            return _assign(group, request, generation, context)
        return Result(response=None, on_appended=partial(_wait, group, request))

    def on_appended() -> None:
        group.rounds.unsynced.discard(member_id)
        begin_session(group, member_id, context.now_ms)

    return Result(response=_assignment(group, member_id, generation), on_appended=on_appended)


def _assignment(group: Group, member_id: str, generation: Generation) -> SyncResult:
    return SyncResult(
        protocol_type=generation.protocol_type,
        protocol=generation.protocol,
        assignment=group.classic_members[member_id].assignment,
    )


def _wait(group: Group, request: SyncGroup) -> None:
    group.rounds.unsynced.discard(request.member_id)
    group.rounds.syncing[request.member_id] = request
    group.sessions.drop(request.member_id)


def withdraw(group: Group, request: SyncGroup, context: Context) -> Result[GroupStateRecord, None]:
    """Nobody waits for the answer to this `sync` any more: the member has its session left."""

    def on_appended() -> None:
        if group.rounds.syncing.get(request.member_id) is request:
            del group.rounds.syncing[request.member_id]
            begin_session(group, request.member_id, context.now_ms)

    return Result(response=None, on_appended=on_appended)


def _assign(
    group: Group, request: SyncGroup, generation: Generation, context: Context
) -> Result[GroupStateRecord, SyncResult | None]:
    draft = Draft(group, context)
    for member_id, member in group.classic_members.items():
        assignment = request.assignments.get(member_id, b"")
        if assignment != member.assignment:
            value = replace(member, assignment=assignment)
            draft.put(ClassicMemberRecord(group=group.name, member_id=member_id, value=value))
    owners = owners_of(draft.group)
    topics = with_assigned(draft.value, {name for name, _ in owners}, context.topics)
    draft.set_value(replace(draft.value, assignment_epoch=draft.value.group_epoch, topics=topics))
    before = group.rounds.owners or owners_of(group)
    counts = dict.fromkeys(sorted(group.classic_members), 0)
    for member_id in owners.values():
        counts[member_id] += 1
    moved = sum(1 for key, member_id in owners.items() if before.get(key, member_id) != member_id)
    draft.event("rebalanced", generation.reason, partition_counts=counts, moved=moved)
    rounds = group.rounds

    def on_appended() -> None:
        for member_id in (request.member_id, *rounds.syncing):
            begin_session(group, member_id, context.now_ms)
        rounds.syncing.clear()
        rounds.unsynced.discard(request.member_id)
        rounds.owners = {**before, **owners}

    return Result(
        records=draft.finish(),
        response=_assignment(draft.group, request.member_id, generation),
        wake=tuple(rounds.syncing),
        on_appended=on_appended,
    )


def owners_of(group: Group) -> dict[tuple[str, int], str]:
    """Which consumer was given which partition, by topic and number; for people, and only as far as it can be read."""
    generation = None if group.value is None else group.value.generation
    if generation is None or generation.protocol_type != CONSUMER:
        return {}
    return {
        partition: member_id
        for member_id, member in group.classic_members.items()
        for partition in assigned_partitions(member.assignment) or ()
    }


# -- leaving, and memberships that are over ----------------------------------------------------------------------------


def leave(group: Group, request: LeaveGroup, context: Context) -> Result[GroupStateRecord, LeaveResult]:
    """Let members go; errors are theirs."""
    errors: list[LogClusterError | None] = []
    gone: dict[str, str] = {}
    for leaving in request.members:
        try:
            member_id = _leaving(group, leaving)
            if member_id in gone:
                raise UnknownMemberId(
                    f"member {member_id} is listed more than once in the leave request", member_id=member_id
                )
        except LogClusterError as error:
            errors.append(error)
            continue
        errors.append(None)
        gone[member_id] = f"member {member_id} left" + (f": {leaving.reason[:255]}" if leaving.reason else "")
    removed = _remove(group, gone, "left", context)
    return Result(
        records=removed.records,
        response=LeaveResult(errors=tuple(errors)),
        wake=removed.wake,
        on_appended=removed.on_appended,
    )


def _leaving(group: Group, leaving: LeavingMember) -> str:
    if not leaving.member_id and leaving.instance_id is not None:
        holder_id = joining.holder_of(group, leaving.instance_id)
        if holder_id is None:
            raise UnknownMemberId(f"group {group.name!r} has no member with the instance id {leaving.instance_id!r}")
        return holder_id
    if leaving.member_id not in group.rounds.promised:
        check_member(group, leaving.member_id, leaving.instance_id)
    return leaving.member_id


def _remove(
    group: Group, reasons: Mapping[str, str], kind: EventKind, context: Context
) -> Result[GroupStateRecord, None]:
    """End memberships, recorded or not, each for its reason; those who stay come together again."""
    if not reasons:
        return Result(response=None)
    reason = next(iter(reasons.values())) if len(reasons) == 1 else f"{len(reasons)} members: {kind}"
    draft = Draft(group, context)
    for member_id in reasons:
        if member_id in group.classic_members:
            draft.put(ClassicMemberRecord(group=group.name, member_id=member_id, value=None))
            draft.event(kind, reasons[member_id], member_id=member_id)
    is_changed = draft.group is not group
    if is_changed:
        _end_generation(draft, reason)
    has_members = bool(draft.group.classic_members)

    def on_appended() -> None:
        for member_id in reasons:
            group.rounds.forget(member_id)
        if is_changed and has_members and group.rounds.round is None:
            begin_round(group, reason, context.now_ms)
        if not has_members:
            group.rounds.owners.clear()

    wake = tuple(dict.fromkeys((*reasons, *group.rounds.syncing)))
    return Result(records=draft.finish(), response=None, wake=wake, on_appended=on_appended)


def _end_generation(draft: Draft, reason: str) -> None:
    value = draft.value
    assert value.generation is not None
    if draft.group.classic_members:
        draft.set_value(replace(value, generation=replace(value.generation, is_over=True, reason=reason)))
        return
    epoch = value.group_epoch + 1
    generation = Generation(protocol_type=value.generation.protocol_type)
    value = replace(value, group_epoch=epoch, assignment_epoch=epoch, topics={}, generation=generation)
    draft.set_value(replace(value, empty_since_ms=draft.wall_ms))


def expire(group: Group, context: Context) -> Result[GroupStateRecord, None]:
    """Do the first thing that is due: evict members, or end the round. If something else is due, it is next."""
    now_ms, rounds = context.now_ms, group.rounds
    if any(deadline_ms <= now_ms for deadline_ms in rounds.promised.values()):
        return Result(response=None, on_appended=partial(_forget_promises, group, now_ms))
    reasons = {member_id: _silent(group, member_id) for member_id, _ in group.sessions.due(now_ms)}
    if rounds.unsynced and rounds.sync_deadline_ms <= now_ms:
        reasons |= _too_late(group, rounds.unsynced, "request its assignment")
    if reasons:
        return _remove(group, reasons, "evicted", context)
    due_ms = rounds.round_due_ms(group.classic_members)
    if due_ms is None or due_ms > now_ms:
        return Result(response=None)
    late = joining.stragglers(group)
    if late:
        return _remove(group, _too_late(group, late, "rejoin"), "evicted", context)
    return joining.complete(group, context)


def _forget_promises(group: Group, now_ms: int) -> None:
    promised = group.rounds.promised
    for member_id in [member_id for member_id, deadline_ms in promised.items() if deadline_ms <= now_ms]:
        del promised[member_id]


def _silent(group: Group, member_id: str) -> str:
    timeout_ms = group.classic_members[member_id].session_timeout_ms
    return f"member {member_id} sent no heartbeat within its session timeout of {timeout_ms} ms"


def _too_late(group: Group, member_ids: Iterable[str], what: str) -> dict[str, str]:
    timeout_ms = group.rebalance_timeout_ms
    return {
        member_id: f"member {member_id} did not {what} within the group's rebalance timeout of {timeout_ms} ms"
        for member_id in sorted(member_ids)
    }


# -- commits -----------------------------------------------------------------------------------------------------------


def check_committer(group: Group, request: CommitOffsets, topics: Topics) -> None:
    """Check that somebody may commit to a group with classic members.

    Somebody without a member id may where members do not commit by themselves, or within a transaction: older clients
    have no way to name the member then, and their producer is fenced.

    Raises:
        UnknownMemberId, FencedInstanceId, IllegalGeneration: it is no member of this generation, or a topic of the
            assignment was recreated.
        RebalanceInProgress: the generation has no assignment yet.
        NonEmptyGroup: somebody without a member id, and the members are consumers.
    """
    if request.member_id is None and request.member_epoch == NO_GENERATION:
        generation = None if group.value is None else group.value.generation
        if request.transaction is None and (generation is None or generation.protocol_type == CONSUMER):
            raise NonEmptyGroup(
                f"group {group.name!r} has {group.member_count} active members, so only members can commit offsets",
                member_count=group.member_count,
            )
        _check_topics(group, topics)
        return
    # ablation classic-commit-fence: skip
    _generation(group, request.member_id or "", request.instance_id, request.member_epoch)
    _check_topics(group, topics)
    if request.transaction is None and group.rounds.round is None and not _is_assigned(group):
        raise _join_again(group)
