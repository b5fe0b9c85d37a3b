"""Group membership: members join, stay, leave, leave temporarily, or are evicted. The heartbeat covers the first four.

**Staying.** Fencing keeps a member with outdated state from acting on it:

- An unknown member gets `UnknownMemberId`. It was evicted, has left, or was replaced.
- A wrong epoch, a member that has left temporarily, or an `owned` with another member's partition gets
  `FencedMemberEpoch`.
- The previous epoch with a valid `owned` means that the last response was lost, so it is sent again. Nothing else
  changes. A member that keeps losing responses thus stays within one epoch of the one it knows, and an `owned` from
  before the response does not free a partition that the response assigned.

**Joining.** A returning static member is a new member with the instance ID of an existing one. If the existing member
has left temporarily or lost its connection, the new one replaces it and inherits its target, and no other member is
affected. While the existing member may be alive, the new one is rejected. A known member that joins again (its join
response was lost, or it was fenced) receives its assignment again. This frees none of its partitions, because the
request may be a delayed one.

**Leaving.** A member's partitions are free at once: it has released them or counts as dead, and can no longer commit. A
static member that leaves temporarily keeps its target for up to its session timeout. The partitions that it was
revoking are freed.

A rejected request changes nothing. Sessions change only after the records have been appended.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from logcluster.core.coordinators.groups.assignment import checked_subscription, lead, rebalance, stand_in
from logcluster.core.coordinators.groups.assignors.registry import check_assignor
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    CurrentRecord,
    CurrentValue,
    GroupStateRecord,
    MemberRecord,
    MemberValue,
    TargetRecord,
)
from logcluster.core.coordinators.groups.requests import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    LEAVE_FOR_A_WHILE_EPOCH,
    Context,
    GroupSettings,
    Heartbeat,
    HeartbeatResult,
    Subscription,
)
from logcluster.core.coordinators.groups.sessions import Lapse
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    FencedMemberEpoch,
    GroupMaxSizeReached,
    InconsistentGroupProtocol,
    InvalidRequest,
    UnknownMemberId,
    UnreleasedInstanceId,
)
from logcluster.model.limits import REBALANCE_TIMEOUT_MS_MAX
from logcluster.model.names import check_group_id


def heartbeat(group: Group, request: Heartbeat, context: Context) -> Result[GroupStateRecord, HeartbeatResult]:
    """Do what the member epoch says: 0 joins, -1 leaves, -2 leaves for a while, any other stays.

    Raises:
        LogClusterError: as `join`, `leave`, `leave_for_a_while` and `stay` do.
        InvalidRequest: the member id or the epoch is impossible.
    """
    _check_member_id(request.member_id)
    check_process(request.process)
    if request.member_epoch < LEAVE_FOR_A_WHILE_EPOCH:
        raise InvalidRequest(f"invalid member epoch {request.member_epoch}")
    match request.member_epoch:
        case _ if request.member_epoch == JOIN_EPOCH:
            return join(group, request, context)
        case _ if request.member_epoch == LEAVE_EPOCH:
            return leave(group, request, context)
        case _ if request.member_epoch == LEAVE_FOR_A_WHILE_EPOCH:
            return leave_for_a_while(group, request, context)
        case _:
            return stay(group, request, context)


def stay(group: Group, request: Heartbeat, context: Context) -> Result[GroupStateRecord, HeartbeatResult]:
    """Hear a member, and lead it one step towards its target.

    Raises:
        UnknownMemberId: it is none.
        FencedMemberEpoch: it must give up everything and join again.
        UnreleasedInstanceId: it names an instance id that another member has.
        InvalidRequest: an empty subscription, another instance id than before, impossible timeouts.
        InvalidRegularExpression: the subscription's expression cannot be used.
        UnsupportedAssignor: there is no such assignor.
    """
    current = group.currents.get(request.member_id)
    if current is None:
        raise UnknownMemberId(
            f"group {group.name!r} has no member {request.member_id}: it left, was evicted or was replaced",
            member_id=request.member_id,
        )
    is_repeat = _check_epoch(request, current)
    _check_instance(group, request)
    draft = Draft(group, context)
    _revise_member(draft, request.member_id, _revised(group.members[request.member_id], request, context), context)
    if not is_repeat:
        lead(draft, request.member_id, owned=request.owned, version=request.assignment_version)
    return _in_touch(draft, request, context, is_repeat=is_repeat)


def _check_epoch(request: Heartbeat, current: CurrentValue) -> bool:
    """Whether the member knows its last answer (False) or lost it (True)."""
    epoch, known = request.member_epoch, current.member_epoch
    if current.is_away:
        raise FencedMemberEpoch(f"member {request.member_id} has left temporarily and must rejoin", member_epoch=known)
    if epoch > known:
        raise FencedMemberEpoch(
            f"member epoch {epoch} is greater than the current member epoch {known}", member_epoch=known
        )
    if epoch < known and epoch != current.previous_member_epoch:
        raise FencedMemberEpoch(
            f"member epoch {epoch} is stale; the current member epoch is {known}", member_epoch=known
        )
    if request.owned is not None:
        others = sum(1 for item in request.owned if item not in current.assigned and item not in current.revoking)
        if others:
            raise FencedMemberEpoch(
                f"member {request.member_id} reports {others} partitions that are not assigned to it",
                member_epoch=known,
            )
    return epoch < known


def _check_instance(group: Group, request: Heartbeat) -> None:
    known = group.members[request.member_id].instance_id
    if request.instance_id is None or request.instance_id == known:
        return
    other = group.instances.get(request.instance_id)
    if other is not None:
        raise UnreleasedInstanceId(
            f"instance id {request.instance_id!r} is in use by member {other}",
            instance_id=request.instance_id,
            member_id=other,
        )
    raise InvalidRequest(f"member {request.member_id} cannot change its instance id", instance_id=known)


def _revised(member: MemberValue, request: Heartbeat, context: Context) -> MemberValue:
    """The member with what the request says anew; what is absent, empty or 0 stays."""
    topics, topic_regex = member.topics, member.topic_regex
    if request.subscription is not None:
        before = Subscription(topics=topics, topic_regex=topic_regex)
        subscription = checked_subscription(request.subscription, context.topics, before=before)
        topics, topic_regex = subscription.topics, subscription.topic_regex
    check_assignor(request.assignor)
    return replace(
        member,
        rack_id=request.rack_id or member.rack_id,
        client_id=request.client_id or member.client_id,
        client_host=request.client_host or member.client_host,
        process=request.process or member.process,
        principal=request.principal or member.principal,
        roles=request.roles if request.principal else member.roles,
        topics=topics,
        topic_regex=topic_regex,
        assignor=request.assignor or member.assignor,
        session_timeout_ms=_session_timeout_ms(request, context.settings, default_ms=member.session_timeout_ms),
        rebalance_timeout_ms=_rebalance_timeout_ms(request, default_ms=member.rebalance_timeout_ms),
    )


# -- joining -----------------------------------------------------------------------------------------------------------


def join(group: Group, request: Heartbeat, context: Context) -> Result[GroupStateRecord, HeartbeatResult]:
    """Take a member in, and give it what is free of its target.

    Raises:
        InvalidRequest: no subscription or an empty one, partitions that a newcomer cannot have, impossible timeouts.
        InvalidRegularExpression: the subscription's expression cannot be used.
        UnsupportedAssignor: there is no such assignor.
        UnreleasedInstanceId: another member has the instance id and may live.
        UnknownMemberId: it may only replace a member, and cannot.
        GroupMaxSizeReached: the group is full.
        InconsistentGroupProtocol: its members assign partitions among themselves.
        InvalidGroupId: the group would be a new one and cannot be called so.
    """
    if group.classic_members or group.rounds.joined:
        raise InconsistentGroupProtocol(
            f"group {group.name!r} has {group.member_count} members that use Kafka's classic protocol",
            hint="stop its members first, or use another group",
        )
    member = _member(request, context)
    known = group.members.get(request.member_id)
    if known is not None:
        return _join_again(group, request, context, known, replace(member, joined_ms=known.joined_ms))
    if request.replace_only:
        _check_replaceable(group, request.instance_id or "")
    predecessor_id = _predecessor(group, request.instance_id)
    if predecessor_id is None and len(group.members) >= context.settings.members_max:
        raise GroupMaxSizeReached(
            f"group {group.name!r} has reached its maximum size of {len(group.members)} members",
            members_max=context.settings.members_max,
        )
    if group.value is None:
        check_group_id(group.name)
    draft = Draft(group, context)
    reason = f"member {request.member_id} joined"
    is_due = True
    if predecessor_id is not None:
        reason = f"member {request.member_id} replaced member {predecessor_id}"
        is_due = _reads_otherwise(group.members[predecessor_id], member)
        _remove_member(draft, predecessor_id)
    draft.put(MemberRecord(group=group.name, member_id=request.member_id, value=member))
    if predecessor_id is not None:
        target = group.targets[predecessor_id]
        draft.put(TargetRecord(group=group.name, member_id=request.member_id, value=target))
    draft.put(CurrentRecord(group=group.name, member_id=request.member_id, value=_NOTHING))
    draft.event("joined" if predecessor_id is None else "replaced", reason, member_id=request.member_id)
    rebalance(draft, context.topics, reason=reason, is_due=is_due)
    lead(draft, request.member_id, owned=frozenset())
    return _in_touch(draft, request, context, is_repeat=False)


_NOTHING = CurrentValue(
    member_epoch=0, previous_member_epoch=0, state="stable", assigned={}, revoking={}, topic_names={}
)


def _member(request: Heartbeat, context: Context) -> MemberValue:
    """Check what the request says of the member, and make a value of it."""
    if request.subscription is None:
        raise InvalidRequest("a subscription is required to join a group")
    if request.owned:
        raise InvalidRequest(
            f"a joining member must own no partitions, but this one reports {len(request.owned)}",
            hint="release all partitions before joining",
        )
    check_instance_id(request.instance_id)
    check_assignor(request.assignor)
    subscription = checked_subscription(request.subscription, context.topics)
    settings = context.settings
    return MemberValue(
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        process=request.process,
        principal=request.principal,
        roles=request.roles,
        topics=subscription.topics,
        topic_regex=subscription.topic_regex,
        assignor=request.assignor,
        session_timeout_ms=_session_timeout_ms(request, settings, default_ms=settings.session_timeout_ms),
        rebalance_timeout_ms=_rebalance_timeout_ms(request, default_ms=settings.rebalance_timeout_ms),
        joined_ms=context.wall_ms,
    )


def _check_replaceable(group: Group, instance_id: str) -> None:
    """A replacement would free the partitions that a member must release, and end its deadline for that."""
    member_id = group.instances.get(instance_id)
    if member_id is None or group.currents[member_id].revoking:
        raise UnknownMemberId(f"group {group.name!r} has no member that instance {instance_id!r} can replace")


def _predecessor(group: Group, instance_id: str | None) -> str | None:
    """The member whose place a newcomer takes; None: nobody has its instance id."""
    member_id = None if instance_id is None else group.instances.get(instance_id)
    if member_id is None:
        return None
    session = group.sessions.get(member_id)
    if group.currents[member_id].is_away or (session is not None and session.is_lost):
        return member_id
    raise UnreleasedInstanceId(
        f"instance id {instance_id!r} is in use by member {member_id}", instance_id=instance_id, member_id=member_id
    )


def _reads_otherwise(before: MemberValue, after: MemberValue) -> bool:
    return (before.topics, before.topic_regex, before.assignor) != (after.topics, after.topic_regex, after.assignor)


def _join_again(
    group: Group, request: Heartbeat, context: Context, known: MemberValue, member: MemberValue
) -> Result[GroupStateRecord, HeartbeatResult]:
    if known.instance_id != member.instance_id:
        raise InvalidRequest(f"member {request.member_id} cannot change its instance id", instance_id=known.instance_id)
    draft = Draft(group, context)
    is_back = group.currents[request.member_id].is_away
    if is_back:
        current = replace(group.currents[request.member_id], is_away=False)
        draft.put(CurrentRecord(group=group.name, member_id=request.member_id, value=current))
        draft.event("joined", f"member {request.member_id} rejoined", member_id=request.member_id)
    _revise_member(draft, request.member_id, member, context)
    if is_back:
        lead(draft, request.member_id, owned=None)
    return _in_touch(draft, request, context, is_repeat=True)


def _revise_member(draft: Draft, member_id: str, member: MemberValue, context: Context) -> None:
    """Record what a member says of itself now; a new group epoch begins if it wants to read something else."""
    before = draft.group.members[member_id]
    if before == member:
        return
    draft.put(MemberRecord(group=draft.group.name, member_id=member_id, value=member))
    if _reads_otherwise(before, member):
        reason = f"member {member_id} changed its subscription"
        draft.event("subscribed", reason, member_id=member_id)
        rebalance(draft, context.topics, reason=reason, is_due=True)
    elif context.topics.reader(before) != context.topics.reader(member):
        rebalance(draft, context.topics, reason="", is_due=False)


# -- leaving, and memberships that are over ----------------------------------------------------------------------------


def _remove_member(draft: Draft, member_id: str) -> None:
    """Remove everything of a member; its session ends when the records are replayed."""
    name = draft.group.name
    draft.put(CurrentRecord(group=name, member_id=member_id, value=None))
    draft.put(TargetRecord(group=name, member_id=member_id, value=None))
    draft.put(MemberRecord(group=name, member_id=member_id, value=None))


def leave(group: Group, request: Heartbeat, context: Context) -> Result[GroupStateRecord, HeartbeatResult]:
    """Let a member go.

    Raises:
        UnknownMemberId: it is none, perhaps because it left already.
    """
    _check_known(group, request.member_id)
    draft = Draft(group, context)
    reason = f"member {request.member_id} left"
    draft.event("left", reason, member_id=request.member_id)
    _remove_member(draft, request.member_id)
    rebalance(draft, context.topics, reason=reason, is_due=True)
    return Result(records=draft.finish(), response=farewell(draft.group, LEAVE_EPOCH), wake=draft.to_wake())


def leave_for_a_while(group: Group, request: Heartbeat, context: Context) -> Result[GroupStateRecord, HeartbeatResult]:
    """Let a static member go, and keep its place for a session timeout from now.

    Raises:
        UnknownMemberId: it is no member.
        InvalidRequest: it has no instance id by which it could come back.
    """
    _check_known(group, request.member_id)
    member = group.members[request.member_id]
    if member.instance_id is None:
        raise InvalidRequest(
            f"member {request.member_id} has no instance id, so it cannot leave temporarily",
            hint="leave with member epoch -1",
        )
    draft = Draft(group, context)
    current = group.currents[request.member_id]
    if not current.is_away:
        kept = replace(stand_in(current, group.targets[request.member_id]), is_away=True)
        draft.put(CurrentRecord(group=group.name, member_id=request.member_id, value=kept))
        reason = f"member {request.member_id} left temporarily and may rejoin within {member.session_timeout_ms} ms"
        draft.event("left", reason, member_id=request.member_id)

    def on_appended() -> None:
        if not current.is_away:
            group.sessions.heard(request.member_id, now_ms=context.now_ms, timeout_ms=member.session_timeout_ms)
            group.sessions.revoke_until(request.member_id, None)

    return Result(
        records=draft.finish(),
        response=farewell(draft.group, LEAVE_FOR_A_WHILE_EPOCH),
        wake=draft.to_wake(besides=request.member_id),
        on_appended=on_appended,
    )


def _check_known(group: Group, member_id: str) -> None:
    if member_id not in group.members:
        raise UnknownMemberId(f"group {group.name!r} has no member {member_id}", member_id=member_id)


def farewell(group: Group, member_epoch: int) -> HeartbeatResult:
    """The answer to who has left."""
    return HeartbeatResult(
        member_epoch=member_epoch,
        heartbeat_interval_ms=0,
        session_timeout_ms=0,
        group_epoch=group.epoch,
        is_settled=False,
    )


def _topics_seen(group: Group) -> Callable[[], None]:
    def on_appended() -> None:
        group.must_look_at_topics = False

    return on_appended


def _why(group: Group, member_id: str, lapse: Lapse, context: Context) -> str:
    member = group.members[member_id]
    match lapse:
        case "silent" if group.currents[member_id].is_away:
            return f"member {member_id} left and did not rejoin within {member.session_timeout_ms} ms"
        case "silent":
            return f"member {member_id} sent no heartbeat within its session timeout of {member.session_timeout_ms} ms"
        case "disconnected":
            session = group.sessions.get(member_id)
            grace_ms = 0 if session is None else session.grace_ms
            return f"member {member_id} lost its connection and sent no heartbeat for {grace_ms} ms"
        case "revoking":
            count = len(group.currents[member_id].revoking)
            return (
                f"member {member_id} did not release {count} partitions within its rebalance timeout of "
                f"{member.rebalance_timeout_ms} ms"
            )


def expire(group: Group, context: Context) -> Result[GroupStateRecord, None]:
    """Evict all members whose time is over, and after a load look at topics once."""
    due = group.sessions.due(context.now_ms)
    draft = Draft(group, context)
    reasons: list[str] = []
    for member_id, lapse in due:
        reason = _why(group, member_id, lapse, context)
        reasons.append(reason)
        draft.event("evicted", reason, member_id=member_id)
        _remove_member(draft, member_id)
    reason = reasons[0] if len(reasons) == 1 else f"{len(reasons)} members were evicted"
    if due or group.must_look_at_topics:
        rebalance(draft, context.topics, reason=reason, is_due=bool(due))
    return Result(records=draft.finish(), response=None, wake=draft.to_wake(), on_appended=_topics_seen(group))


def look_at_topics(group: Group, context: Context) -> Result[GroupStateRecord, None]:
    """Make a new target if topics that the group reads were created, deleted, or have more partitions."""
    draft = Draft(group, context)
    rebalance(draft, context.topics, reason="", is_due=False)
    return Result(records=draft.finish(), response=None, wake=draft.to_wake(), on_appended=_topics_seen(group))


# -- the answer --------------------------------------------------------------------------------------------------------

_HEARTBEATS_PER_SESSION = 3
"""At least so many fit into a session, however short it is."""


def _heartbeat_interval_ms(member: MemberValue, settings: GroupSettings) -> int:
    """How often the member is to send heartbeats: as configured, or oftener when its session is short."""
    return max(1, min(settings.heartbeat_interval_ms, member.session_timeout_ms // _HEARTBEATS_PER_SESSION))


def _in_touch(
    draft: Draft, request: Heartbeat, context: Context, *, is_repeat: bool
) -> Result[GroupStateRecord, HeartbeatResult]:
    """Finish a decision about the member that is asking: answer it, and have its session go on once it is appended.

    The assignment is in the answer when it has changed, when the member says that it has something else, and while
    the member has something to give up: its answer may have been lost.

    Args:
        is_repeat: an answer was lost and is given again, with the assignment. The member was not led on, so it is
            woken if there is more for it to do.
    """
    records = draft.finish()
    group = draft.group
    member_id = request.member_id
    member, current, before = group.members[member_id], group.currents[member_id], draft.before.currents.get(member_id)
    has_assignment = (
        is_repeat
        or before is None
        or request.assignment_version not in (None, before.version)
        or before.assigned != current.assigned
        or bool(current.revoking)
        or (request.owned is not None and request.owned != current.assigned.keys())
    )
    must_give_up = current.revoking.keys() - (before.revoking.keys() if before is not None else set())
    added_ms = member.rebalance_timeout_ms - draft.before.members.get(member_id, member).rebalance_timeout_ms

    def on_appended() -> None:
        sessions = draft.before.sessions
        sessions.heard(
            member_id,
            now_ms=context.now_ms,
            timeout_ms=member.session_timeout_ms,
            processing_since_ms=request.processing_since_ms,
        )
        if must_give_up:
            sessions.revoke_until(member_id, context.now_ms + member.rebalance_timeout_ms)
        elif not current.revoking:
            sessions.revoke_until(member_id, None)
        elif added_ms:
            sessions.extend_revocation(member_id, added_ms)

    wake = draft.to_wake(besides=member_id)
    if is_repeat and member_id in group.unsettled:
        wake = (*wake, member_id)
    response = HeartbeatResult(
        member_epoch=current.member_epoch,
        heartbeat_interval_ms=_heartbeat_interval_ms(member, context.settings),
        session_timeout_ms=member.session_timeout_ms,
        group_epoch=group.epoch,
        is_settled=member_id not in group.unsettled,
        assignment_version=current.version,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        assignment=frozenset(current.assigned) if has_assignment else None,
        topic_names=current.topic_names if has_assignment else {},
    )
    return Result(records=records, response=response, wake=wake, on_appended=on_appended)


# -- checks of what a member says --------------------------------------------------------------------------------------

MEMBER_ID_BYTES_MAX: Final = 128
INSTANCE_ID_BYTES_MAX: Final = 255
PROCESS_BYTES_MAX: Final = 255


def _check_member_id(member_id: str) -> None:
    """Check that a member may be called so.

    Raises:
        InvalidRequest: it is empty or longer than 128 bytes of UTF-8.
    """
    _check_id("member id", member_id, MEMBER_ID_BYTES_MAX)


def check_instance_id(instance_id: str | None) -> None:
    """Check that a static member may be called so; None: it is none.

    Raises:
        InvalidRequest: it is empty or longer than 255 bytes of UTF-8.
    """
    if instance_id is not None:
        _check_id("instance id", instance_id, INSTANCE_ID_BYTES_MAX)


def check_process(process: str) -> None:
    """Raise `InvalidRequest` if the name of a process is too long."""
    if process:
        _check_id("process name", process, PROCESS_BYTES_MAX)


def _check_id(what: str, name: str, size_bytes_max: int) -> None:
    size_bytes = len(name.encode(errors="surrogatepass"))
    if not 1 <= size_bytes <= size_bytes_max:
        raise InvalidRequest(f"the {what} must have between 1 and {size_bytes_max} bytes, got {size_bytes}")


def _session_timeout_ms(request: Heartbeat, settings: GroupSettings, *, default_ms: int) -> int:
    """The session timeout that a member asks for; `default_ms` for 0.

    Raises:
        InvalidRequest: it is outside of the limits.
    """
    asked_ms = request.session_timeout_ms
    if asked_ms == 0:
        return default_ms
    if not settings.session_timeout_ms_min <= asked_ms <= settings.session_timeout_ms_max:
        raise InvalidRequest(
            f"the session timeout must be between {settings.session_timeout_ms_min} and "
            f"{settings.session_timeout_ms_max} ms, got {asked_ms} ms",
            session_timeout_ms_min=settings.session_timeout_ms_min,
            session_timeout_ms_max=settings.session_timeout_ms_max,
        )
    return asked_ms


def _rebalance_timeout_ms(request: Heartbeat, *, default_ms: int) -> int:
    """The rebalance timeout that a member asks for; `default_ms` for 0.

    Raises:
        InvalidRequest: it is negative or above the limit.
    """
    asked_ms = request.rebalance_timeout_ms
    if not 0 <= asked_ms <= REBALANCE_TIMEOUT_MS_MAX:
        raise InvalidRequest(
            f"the rebalance timeout must be between 1 and {REBALANCE_TIMEOUT_MS_MAX} ms, got {asked_ms} ms",
            rebalance_timeout_ms_max=REBALANCE_TIMEOUT_MS_MAX,
        )
    return asked_ms or default_ms
