"""Removes from responses the names that a caller may not see.

A partial response says how much was left out. If nothing would be left, the request fails instead: an empty response
would claim that nothing exists.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from logcluster.core.coordinators.groups.classic_requests import ClassicMemberDescription
from logcluster.core.coordinators.groups.requests import GroupDescription, GroupEvents, MemberDescription
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.denials import grant_hint, lacks
from logcluster.model.errors import LogClusterError, TopicAuthorizationFailed
from logcluster.model.ids import TopicId
from logcluster.model.rights import AclOperation, ResourceType

MaySee = Callable[[str], bool]
HIDDEN: Final = "(hidden topic)"
_TOPIC_IN_REASON: Final = re.compile(
    r"[^ ,]+(?= was added| was removed| changed from \d+ to \d+ partitions)|(?<=no longer allowed to read )\S+"
    # The wording of earlier versions.
    r"|[^ ,]+(?= is new| is gone| has \d+ partitions)|(?<=may not read )\S+(?= any more)"
)
"""Where `core.coordinators.groups.assignment` names a topic. Events are stored as text, also those of old versions."""


def hidden_topics_error(caller: Caller, what: str) -> TopicAuthorizationFailed:
    """The refusal to describe `what` (such as "group 'billing'"); it does not name the topics."""
    return TopicAuthorizationFailed(
        lacks(caller.principal, AclOperation.DESCRIBE, f"topics that {what} uses"),
        hint=grant_hint(caller.principal, AclOperation.DESCRIBE, ResourceType.TOPIC),
        principal=caller.principal,
        operation="DESCRIBE",
    )


def refusal_by_id(caller: Caller, topic_id: TopicId, denied: LogClusterError) -> TopicAuthorizationFailed:
    """Restate `denied` for a topic that the caller identified by its id, without revealing the name."""
    operation = AclOperation[str(denied.facts.get("operation", AclOperation.DESCRIBE.name))]
    return TopicAuthorizationFailed(
        lacks(caller.principal, operation, f"the topic with id {topic_id.hex()}"),
        hint=grant_hint(caller.principal, operation, ResourceType.TOPIC),
        principal=caller.principal,
    )


def message_without_name(denied: TopicAuthorizationFailed, operation: AclOperation) -> str:
    """The message of `denied` for a response that identifies the topic by its id."""
    return lacks(str(denied.facts.get("principal", ANONYMOUS)), operation, "this topic")


def topics_of(group: GroupDescription) -> set[str]:
    """Every topic that a description names."""
    named = {item.topic for item in group.offsets}
    for member in group.members:
        named.update(member.value.topics)
        named.update(group.topic_names.get(item.topic_id, "") for item in member.assigned | member.target)
    for classic in () if group.classic is None else group.classic.members:
        named.update(classic.topics or (), (topic for topic, _ in classic.partitions or ()))
    return named - {""}


def visible_group(group: GroupDescription, may_see: MaySee) -> GroupDescription:
    """The description without the hidden topics, which are counted."""
    hidden = {topic for topic in topics_of(group) if not may_see(topic)}
    if not hidden:
        return group
    hidden_ids = {topic_id for topic_id, name in group.topic_names.items() if name in hidden}
    classic = group.classic
    if classic is not None:
        classic = replace(classic, members=tuple(_classic_member(member, hidden) for member in classic.members))
    return replace(
        group,
        topic_names={topic_id: name for topic_id, name in group.topic_names.items() if name not in hidden},
        offsets=tuple(item for item in group.offsets if item.topic not in hidden),
        members=tuple(_member(member, hidden, hidden_ids) for member in group.members),
        classic=classic,
        hidden_topic_count=len(hidden),
    )


def _member(member: MemberDescription, hidden: set[str], hidden_ids: set[TopicId]) -> MemberDescription:
    return replace(
        member,
        value=replace(member.value, topics=tuple(name for name in member.value.topics if name not in hidden)),
        assigned=frozenset(item for item in member.assigned if item.topic_id not in hidden_ids),
        target=frozenset(item for item in member.target if item.topic_id not in hidden_ids),
    )


def _classic_member(member: ClassicMemberDescription, hidden: set[str]) -> ClassicMemberDescription:
    """A consumer's own bytes are dropped, because their user data may name topics too."""
    if member.topics is not None:
        member = replace(member, metadata=b"", topics=tuple(name for name in member.topics if name not in hidden))
    if member.partitions is not None:
        partitions = tuple(item for item in member.partitions if item[0] not in hidden)
        member = replace(member, assignment=b"", partitions=partitions)
    return member


def visible_events(found: GroupEvents, may_see: MaySee) -> GroupEvents:
    """The events, with a placeholder for each hidden topic in their reasons."""

    def shown(reason: str) -> str:
        return _TOPIC_IN_REASON.sub(lambda match: match[0] if may_see(match[0]) else HIDDEN, reason)

    return GroupEvents(
        events=tuple((sequence, replace(event, reason=shown(event.reason))) for sequence, event in found.events)
    )
