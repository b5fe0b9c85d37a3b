"""Administrative requests on a group: describe, list, delete, and read its events."""

from __future__ import annotations

from logcluster.core.coordinators.groups.classic_requests import (
    ClassicDescription,
    ClassicMemberDescription,
    ClassicState,
)
from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, assigned_partitions, subscribed_topics
from logcluster.core.coordinators.groups.group import Group, topic_names
from logcluster.core.coordinators.groups.offsets import all_offsets
from logcluster.core.coordinators.groups.records import GroupStateRecord
from logcluster.core.coordinators.groups.requests import GroupDescription, GroupEvents, GroupListing, MemberDescription
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import GroupIdNotFound, InvalidRequest, NonEmptyGroup


def describe(group: Group, *, now_ms: int) -> Result[GroupStateRecord, GroupDescription]:
    """Show everything of a group but its events; members in the order of their ids.

    Raises:
        GroupIdNotFound: there is no such group.
    """
    value = group.value
    if value is None:
        raise GroupIdNotFound(f"group {group.name!r} does not exist", group=group.name)
    classic = classic_description(group, now_ms=now_ms) if group.kind == "classic" else None
    return Result(
        response=GroupDescription(
            group=group.name,
            state=group.state,
            group_epoch=value.group_epoch,
            assignment_epoch=value.assignment_epoch,
            assignor=value.assignor if classic is None else classic.protocol,
            members=tuple(_describe_member(group, member_id, now_ms) for member_id in sorted(group.members)),
            offsets=all_offsets(group),
            topic_names=topic_names(group),
            kind=group.kind,
            classic=classic,
        )
    )


def classic_description(group: Group, *, now_ms: int) -> ClassicDescription:
    """What members of a classic group have agreed on; those that are about to join for the first time are left out."""
    generation = None if group.value is None else group.value.generation
    protocol = "" if generation is None else generation.protocol
    return ClassicDescription(
        state=classic_state(group),
        generation=group.epoch,
        protocol_type=protocol_type(group),
        protocol=protocol,
        members=tuple(
            _describe_classic_member(group, member_id, protocol, now_ms) for member_id in sorted(group.classic_members)
        ),
    )


def _describe_classic_member(group: Group, member_id: str, protocol: str, now_ms: int) -> ClassicMemberDescription:
    member = group.classic_members[member_id]
    metadata = dict(member.protocols).get(protocol, b"")
    is_consumer = protocol_type(group) == CONSUMER
    topics = subscribed_topics(metadata) if is_consumer else None
    partitions = assigned_partitions(member.assignment) if is_consumer else None
    return ClassicMemberDescription(
        member_id=member_id,
        instance_id=member.instance_id,
        client_id=member.client_id,
        client_host=member.client_host,
        metadata=metadata,
        assignment=member.assignment,
        topics=None if topics is None else tuple(sorted(topics)),
        partitions=None if partitions is None else tuple(sorted(partitions)),
        silent_ms=_silent_ms(group, member_id, now_ms),
    )


def classic_state(group: Group) -> ClassicState:
    """Where the members of a classic group are between two generations."""
    if group.rounds.round is not None:
        return "preparing-rebalance"
    if not group.classic_members or group.value is None:
        return "empty"
    return "stable" if group.value.assignment_epoch == group.value.group_epoch else "completing-rebalance"


def protocol_type(group: Group) -> str:
    """What members of the group talk about; nothing but "consumer" where the coordinator assigns."""
    generation = None if group.value is None else group.value.generation
    if generation is not None:
        return generation.protocol_type
    return next((request.protocol_type for request in group.rounds.joined.values()), CONSUMER)


def _describe_member(group: Group, member_id: str, now_ms: int) -> MemberDescription:
    current, session = group.currents[member_id], group.sessions.get(member_id)
    return MemberDescription(
        member_id=member_id,
        value=group.members[member_id],
        member_epoch=current.member_epoch,
        state=current.state,
        # What it is giving up is still its own.
        assigned=frozenset((*current.assigned, *current.revoking)),
        target=group.targets[member_id].partitions,
        silent_ms=_silent_ms(group, member_id, now_ms),
        is_connected=session is not None and session.stream_count > 0,
        is_lost=session is not None and session.is_lost,
        processing_since_ms=0 if session is None else session.processing_since_ms,
    )


def _silent_ms(group: Group, member_id: str, now_ms: int) -> int:
    session = group.sessions.get(member_id)
    return 0 if session is None else max(0, now_ms - session.heard_ms)


def listing(group: Group) -> GroupListing | None:
    """The group in a list; None: it does not exist."""
    if group.value is None:
        return None
    return GroupListing(
        group=group.name,
        state=group.state,
        member_count=group.member_count,
        group_epoch=group.value.group_epoch,
        kind=group.kind,
        protocol_type=protocol_type(group),
        classic_state=classic_state(group) if group.kind == "classic" else None,
    )


def delete(group: Group) -> Result[GroupStateRecord, None]:
    """Forget a group, its offsets and its events.

    Raises:
        GroupIdNotFound: there is no such group.
        NonEmptyGroup: it has members; one that is away counts.
    """
    if group.value is None:
        raise GroupIdNotFound(f"group {group.name!r} does not exist", group=group.name)
    if group.member_count:
        raise NonEmptyGroup(f"group {group.name!r} has {group.member_count} members", member_count=group.member_count)
    return Result(records=group.removal(), response=None)


def read_events(group: Group, *, after_sequence: int, count_max: int) -> Result[GroupStateRecord, GroupEvents]:
    """Events after a sequence number, oldest first; of more than `count_max` the newest; 0 is "all".

    Raises:
        GroupIdNotFound: there is no such group.
        InvalidRequest: the count is negative.
    """
    if group.value is None:
        raise GroupIdNotFound(f"group {group.name!r} does not exist", group=group.name)
    if count_max < 0:
        raise InvalidRequest(f"the number of events must be positive, or 0 for all, got {count_max}")
    sequences = [sequence for sequence in sorted(group.events) if sequence > after_sequence]
    newest = sequences[-count_max:] if count_max else sequences
    return Result(response=GroupEvents(events=tuple((sequence, group.events[sequence]) for sequence in newest)))
