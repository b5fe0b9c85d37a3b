"""How members join a classic group. Each round of joining ends with a new generation.

A new member first receives a member ID, so that a lost response does not leave a phantom member behind (KIP-394). A
member that joins while nothing has changed receives the current generation. Any other join starts a round in which all
members must rejoin. The round ends when they have, or when the longest rebalance timeout expires. Missing members are
then evicted, except for static members, which remain until their session expires.

**Static members** (KIP-345). A returning static member has a new member ID. It replaces the old member, which is fenced
even if it is still alive. If its subscription is unchanged and the others are not waiting for an assignment, no
rebalance occurs (KIP-814).

`joined` is recorded only at the end of a round. A new coordinator therefore knows the last generation, and makes its
members rejoin if that generation had ended.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.core.coordinators.groups.classic_requests import JoinedMember, JoinGroup, JoinResult
from logcluster.core.coordinators.groups.classic_rounds import Round, allowed_timeout_ms
from logcluster.core.coordinators.groups.classic_topics import recreated_topic, still_owned
from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, subscribed_topics
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.members import check_instance_id
from logcluster.core.coordinators.groups.records import (
    ClassicMemberRecord,
    ClassicMemberValue,
    Generation,
    GroupStateRecord,
)
from logcluster.core.coordinators.groups.requests import Context, GroupSettings
from logcluster.core.coordinators.groups.starts import follow_topics
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import (
    FencedInstanceId,
    GroupMaxSizeReached,
    InconsistentGroupProtocol,
    InvalidSessionTimeout,
    MemberIdRequired,
    UnknownMemberId,
)
from logcluster.model.limits import CLASSIC_METADATA_BYTES_MAX
from logcluster.model.names import check_group_id

PROMISE_MS: Final = 5_000
"""So long a round waits for a newcomer that was told its member id; clients come back at once."""
REASON_LENGTH_MAX: Final = 255
PROTOCOLS_NAMED_MAX: Final = 5
"""In an error."""
Protocols = tuple[tuple[str, bytes], ...]


def join(
    group: Group, request: JoinGroup, context: Context, *, is_newcomer: bool
) -> Result[GroupStateRecord, JoinResult | MemberIdRequired | None]:
    """Take part in the next generation, or hear of the present one; None: the round goes on, see `outcome`.

    Args:
        is_newcomer: the member did not know the member id in its request; it is what it is to be called.

    Raises:
        InvalidSessionTimeout: it is outside of the limits.
        InvalidRequest: the instance id is empty or too long.
        InconsistentGroupProtocol: the group is of another kind or type, or no protocol is common to all.
        UnknownMemberId: nobody has this member id (any more).
        FencedInstanceId: another member has taken the place of this one.
        GroupMaxSizeReached: the group is full.
        InvalidGroupId: the group would be a new one and cannot be called so.
    """
    _check_timeout(request, context.settings)
    check_instance_id(request.instance_id)
    _check_protocols(group, request)
    if group.value is None:
        check_group_id(group.name)
    if not is_newcomer:
        return _join_known(group, request, context)
    holder_id = None if request.instance_id is None else holder_of(group, request.instance_id)
    if holder_id is not None:
        return _replace(group, request, holder_id, context)
    _check_size(group, context.settings)
    if request.must_know_member_id and request.instance_id is None:
        return Result(
            response=MemberIdRequired(
                f"rejoin group {group.name!r} with the member id from this response", member_id=request.member_id
            ),
            on_appended=partial(group.rounds.promised.__setitem__, request.member_id, context.now_ms + PROMISE_MS),
        )
    return _wait(group, request, context)


def outcome(group: Group, member_id: str, instance_id: str | None) -> Result[GroupStateRecord, JoinResult | None]:
    """What has come of a `join` that had to wait; None: the round goes on.

    Raises:
        UnknownMemberId: it left, or was evicted.
        FencedInstanceId: another member has taken its place.
    """
    check_member(group, member_id, instance_id)
    return Result(response=None if member_id in group.rounds.joined else _result(group, member_id))


def withdraw(group: Group, request: JoinGroup, context: Context) -> Result[GroupStateRecord, None]:
    """Nobody waits for the answer to this `join` any more: a member has its session left, a newcomer is gone."""

    def on_appended() -> None:
        if group.rounds.joined.get(request.member_id) is request:
            del group.rounds.joined[request.member_id]
            begin_session(group, request.member_id, context.now_ms)

    return Result(response=None, on_appended=on_appended)


# -- who joins ---------------------------------------------------------------------------------------------------------


def holder_of(group: Group, instance_id: str) -> str | None:
    """The member that has an instance id, be it in the generation or in the round only."""
    holder_id = group.instances.get(instance_id)
    if holder_id is not None:
        return holder_id
    joined = group.rounds.joined.items()
    return next((member_id for member_id, request in joined if request.instance_id == instance_id), None)


def check_member(group: Group, member_id: str, instance_id: str | None) -> None:
    """Check that somebody is who it says.

    Raises:
        UnknownMemberId: the group has no such member.
        FencedInstanceId: the instance id is another member's.
    """
    holder_id = None if instance_id is None else holder_of(group, instance_id)
    if holder_id is not None and holder_id != member_id:
        raise FencedInstanceId(
            f"member {holder_id} has replaced member {member_id} as instance {instance_id!r}",
            instance_id=instance_id,
            member_id=holder_id,
        )
    if member_id not in group.classic_members and member_id not in group.rounds.joined:
        raise UnknownMemberId(
            f"group {group.name!r} has no member {member_id!r}: it left, was evicted or was replaced",
            hint="rejoin without a member id",
            member_id=member_id,
        )


def begin_session(group: Group, member_id: str, now_ms: int) -> None:
    """Count from now how long a member is silent; nothing for one that the generation does not have."""
    member = group.classic_members.get(member_id)
    if member is not None:
        group.sessions.heard(member_id, now_ms=now_ms, timeout_ms=member.session_timeout_ms)


def _check_timeout(request: JoinGroup, settings: GroupSettings) -> None:
    shortest_ms, longest_ms = settings.session_timeout_ms_min, settings.session_timeout_ms_max
    if not shortest_ms <= request.session_timeout_ms <= longest_ms:
        raise InvalidSessionTimeout(
            f"the session timeout must be between {shortest_ms} and {longest_ms} ms, got {request.session_timeout_ms} "
            "ms",
            session_timeout_ms_min=shortest_ms,
            session_timeout_ms_max=longest_ms,
        )


def _check_protocols(group: Group, request: JoinGroup) -> None:
    if group.members:
        raise InconsistentGroupProtocol(
            f"group {group.name!r} uses server-side assignment, so a member with Kafka's classic protocol cannot join"
        )
    if not request.protocol_type or not request.protocols:
        raise InconsistentGroupProtocol("a protocol type and at least one protocol are required")
    others = {member_id: member.protocols for member_id, member in group.classic_members.items()}
    others.update((member_id, joined.protocols) for member_id, joined in group.rounds.joined.items())
    others.pop(request.member_id, None)
    if request.instance_id is not None:
        others.pop(holder_of(group, request.instance_id) or "", None)
    size_bytes = sum(
        len(name.encode()) + len(metadata)
        for protocols in (*others.values(), request.protocols)
        for name, metadata in protocols
    )
    if size_bytes > CLASSIC_METADATA_BYTES_MAX:
        raise GroupMaxSizeReached(
            f"the member metadata of group {group.name!r} has {size_bytes} bytes in total, but the limit is "
            f"{CLASSIC_METADATA_BYTES_MAX}",
            hint="use fewer members, or an assignor with smaller metadata",
        )
    if not others:
        return
    protocol_type = _protocol_type(group)
    if request.protocol_type != protocol_type:
        raise InconsistentGroupProtocol(f"group {group.name!r} uses protocol type {protocol_type!r}")
    if not _common((*others.values(), request.protocols)):
        names = ", ".join(name for name, _ in request.protocols[:PROTOCOLS_NAMED_MAX])
        raise InconsistentGroupProtocol(f"none of this member's protocols ({names}) is supported by all other members")


def _protocol_type(group: Group) -> str:
    """That of the members, of whom there are some."""
    if group.classic_members and group.value is not None and group.value.generation is not None:
        return group.value.generation.protocol_type
    return next(iter(group.rounds.joined.values())).protocol_type


def _common(protocols: Iterable[Protocols]) -> set[str]:
    """Names that all of them have."""
    names = [{name for name, _ in member} for member in protocols]
    return set.intersection(*names)


def _check_size(group: Group, settings: GroupSettings) -> None:
    count = group.member_count + len(group.rounds.promised)
    if count >= settings.members_max:
        raise GroupMaxSizeReached(
            f"group {group.name!r} has reached its maximum size of {count} members",
            members_max=settings.members_max,
        )


def _join_known(
    group: Group, request: JoinGroup, context: Context
) -> Result[GroupStateRecord, JoinResult | MemberIdRequired | None]:
    member_id = request.member_id
    if member_id in group.rounds.promised:
        return _wait(group, request, context)
    check_member(group, member_id, request.instance_id)
    known = group.classic_members.get(member_id)
    if known is None or group.rounds.round is not None or recreated_topic(group, context.topics) is not None:
        return _wait(group, request, context)
    assert group.value is not None
    assert group.value.generation is not None
    is_assigned = group.value.assignment_epoch == group.value.group_epoch
    # The leader joins again when it sees that there is something else to assign.
    if known.protocols != request.protocols or (is_assigned and member_id == group.value.generation.leader_id):
        return _wait(group, request, context)
    return Result(
        response=_result(group, member_id), on_appended=partial(begin_session, group, member_id, context.now_ms)
    )


def _wait(
    group: Group, request: JoinGroup, context: Context, records: tuple[GroupStateRecord, ...] = (), replaced: str = ""
) -> Result[GroupStateRecord, JoinResult | MemberIdRequired | None]:
    """Have a member wait for the end of the round, which begins if there is none."""
    is_new = request.member_id not in group.classic_members and not replaced
    reason = f"member {request.member_id} joined"
    if not is_new:  # newcomers only say that they were told a member id
        reason += " again" + (f": {request.reason[:REASON_LENGTH_MAX]}" if request.reason else "")
    to_wake = tuple(group.rounds.syncing) if group.rounds.round is None else ()

    def on_appended() -> None:
        rounds = group.rounds
        if replaced:
            rounds.forget(replaced)
        rounds.promised.pop(request.member_id, None)
        if rounds.round is None:
            begin_round(group, reason, context.now_ms)
        assert rounds.round is not None
        rounds.round.join(request)
        if not group.classic_members and is_new:
            rounds.round.not_before_ms = context.now_ms + context.settings.initial_rebalance_delay_ms
        group.sessions.drop(request.member_id)

    wake = (*to_wake, replaced) if replaced else to_wake
    return Result(records=records, response=None, wake=wake, on_appended=on_appended)


def begin_round(group: Group, reason: str, now_ms: int) -> None:
    """From now on members have to join again; whoever waits for an assignment will not get it."""
    rounds = group.rounds
    for member_id in rounds.syncing:
        begin_session(group, member_id, now_ms)
    rounds.syncing.clear()
    rounds.unsynced.clear()
    deadline_ms = now_ms + group.rebalance_timeout_ms
    rounds.round = Round(reason=reason, began_ms=now_ms, not_before_ms=now_ms, deadline_ms=deadline_ms)


# -- static members that come back -------------------------------------------------------------------------------------


def _replace(
    group: Group, request: JoinGroup, old_id: str, context: Context
) -> Result[GroupStateRecord, JoinResult | MemberIdRequired | None]:
    """Give a static member that comes back the place that it had."""
    old = group.classic_members.get(old_id)
    if old is None:
        return _wait(group, request, context, replaced=old_id)
    assert group.value is not None
    assert group.value.generation is not None
    generation, member_id = group.value.generation, request.member_id
    is_settled = group.rounds.round is None and group.value.assignment_epoch == group.value.group_epoch
    is_quiet = is_settled and _wants_the_same(old.protocols, request.protocols, generation)
    draft = Draft(group, context)
    reason = f"member {member_id} replaced member {old_id}"
    draft.put(ClassicMemberRecord(group=group.name, member_id=old_id, value=None))
    value = replace(_member(request, joined_ms=context.wall_ms), assignment=old.assignment)
    draft.put(ClassicMemberRecord(group=group.name, member_id=member_id, value=value))
    was_leader = generation.leader_id == old_id
    generation = replace(
        generation,
        leader_id=member_id if was_leader else generation.leader_id,
        is_over=not is_quiet,
        reason=generation.reason if is_quiet else reason,
    )
    draft.set_value(replace(draft.value, generation=generation))
    draft.event("replaced", reason, member_id=member_id)
    records = draft.finish()
    if not is_quiet:
        return _wait(group, request, context, records, replaced=old_id)

    def on_appended() -> None:
        group.rounds.forget(old_id)
        begin_session(group, member_id, context.now_ms)

    response = _result(draft.group, member_id)
    if not was_leader:
        pass
    elif request.can_skip_assignment:
        response = replace(response, skips_assignment=True)
    else:
        # It would assign anew if it knew that it leads.
        response = replace(response, leader_id=old_id, members=())
    return Result(records=records, response=response, wake=(old_id,), on_appended=on_appended)


def _wants_the_same(old: Protocols, new: Protocols, generation: Generation) -> bool:
    """Would the assignment be made as it was? What a consumer owned when it joined is of no interest then."""
    if [name for name, _ in old] != [name for name, _ in new]:
        return False
    if generation.protocol_type == CONSUMER:
        before, after = (subscribed_topics(dict(protocols)[generation.protocol]) for protocols in (old, new))
        if before is not None:
            return before == after
    return old == new


# -- the end of a round ------------------------------------------------------------------------------------------------


def complete(group: Group, context: Context) -> Result[GroupStateRecord, None]:
    """Make a generation of those who have joined, and of static members that are away; nothing without the former."""
    rounds = group.rounds
    present = rounds.round
    assert present is not None
    if not present.joined:
        return Result(response=None, on_appended=partial(_postpone, group, context.now_ms))
    draft = Draft(group, context)
    for member_id, request in present.joined.items():
        known = group.classic_members.get(member_id)
        member = _member(request, joined_ms=context.wall_ms if known is None else known.joined_ms)
        member = member if known is None else replace(member, assignment=known.assignment)
        if member != known:
            draft.put(ClassicMemberRecord(group=group.name, member_id=member_id, value=member))
        if known is None:
            draft.event("joined", f"member {member_id} joined", member_id=member_id)
    last = draft.value.generation
    leader_id = "" if last is None else last.leader_id
    if leader_id not in present.joined:
        leader_id = next(iter(present.joined))
    generation = Generation(
        protocol_type=present.joined[leader_id].protocol_type,
        protocol=_choose_protocol(draft.group.classic_members, leader_id),
        leader_id=leader_id,
        reason=present.reason,
    )
    owned = still_owned(draft.value, (dict(one.protocols)[generation.protocol] for one in present.joined.values()))
    epoch = draft.value.group_epoch + 1
    # ablation classic-new-assignment: first draft.set_value(replace(draft.value, assignment_epoch=epoch))
    draft.set_value(replace(draft.value, group_epoch=epoch, empty_since_ms=None, topics=owned, generation=generation))
    follow_topics(draft, context.topics)

    def on_appended() -> None:
        rounds.round = None
        rounds.unsynced = set(present.joined)
        rounds.sync_deadline_ms = context.now_ms + group.rebalance_timeout_ms
        for member_id in present.joined:
            begin_session(group, member_id, context.now_ms)

    return Result(records=draft.finish(), response=None, wake=tuple(present.joined), on_appended=on_appended)


def _postpone(group: Group, now_ms: int) -> None:
    """Nobody is there to lead: static members have their sessions left, and without any there is nothing to do."""
    if not group.classic_members:
        group.rounds.round = None
    elif group.rounds.round is not None:
        group.rounds.round.deadline_ms = now_ms + group.rebalance_timeout_ms


def stragglers(group: Group) -> list[str]:
    """Members that have not joined the round, and cannot be part of what comes after it.

    Static ones can, as long as they speak a protocol of those who have joined: they may come back.
    """
    joined = group.rounds.joined
    common = _common(request.protocols for request in joined.values()) if joined else None
    found: list[str] = []
    for member_id in sorted(group.classic_members.keys() - joined.keys()):
        member = group.classic_members[member_id]
        names = {name for name, _ in member.protocols}
        if member.instance_id is None or (common is not None and not common & names):
            found.append(member_id)
        else:
            common = names if common is None else common & names
    return found


def _member(request: JoinGroup, *, joined_ms: int) -> ClassicMemberValue:
    return ClassicMemberValue(
        instance_id=request.instance_id,
        client_id=request.client_id,
        client_host=request.client_host,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=allowed_timeout_ms(request),
        protocols=request.protocols,
        joined_ms=joined_ms,
        principal=request.principal,
    )


def _choose_protocol(members: Mapping[str, ClassicMemberValue], leader_id: str) -> str:
    """Of the protocols that all speak, the one that most prefer; the leader's preference decides between equals."""
    common = _common(member.protocols for member in members.values())
    votes = Counter(next(name for name, _ in member.protocols if name in common) for member in members.values())
    preferences = [name for name, _ in members[leader_id].protocols if name in common]
    return max(preferences, key=lambda name: votes[name])


def _result(group: Group, member_id: str) -> JoinResult:
    """The present generation, as one of its members hears of it."""
    assert group.value is not None
    generation = group.value.generation
    assert generation is not None
    members = [
        JoinedMember(
            member_id=other_id,
            instance_id=other.instance_id,
            metadata=dict(other.protocols).get(generation.protocol, b""),
        )
        for other_id, other in group.classic_members.items()
        if member_id == generation.leader_id
    ]
    return JoinResult(
        generation=group.value.group_epoch,
        protocol_type=generation.protocol_type,
        protocol=generation.protocol,
        leader_id=generation.leader_id,
        member_id=member_id,
        members=tuple(members),
    )
