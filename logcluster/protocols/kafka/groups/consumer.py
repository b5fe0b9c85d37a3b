"""ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848): groups with coordinator-side assignment.

The native protocol is modelled on this one, with two additions that are emulated here; docs/protocol/groups.md
gives the reasons.

- A native member reports in each heartbeat which version of its assignment it has received. Here, that is the
  version in the last response on the same connection: a client has one heartbeat in flight, and a connection
  preserves order. Partitions that a client releases in the first heartbeat of a connection count from the second
  heartbeat.
- A native member holds a stream whose closing shortens its session. Here, the connection that carries the
  heartbeats has that role.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from logcluster.broker.requests.groups import GroupRequests, check_count
from logcluster.core.coordinators.groups.requests import (
    JOIN_EPOCH,
    GroupDescription,
    Heartbeat,
    HeartbeatResult,
    MemberDescription,
    SubscriptionChange,
)
from logcluster.model.caller import Caller
from logcluster.model.errors import GroupIdNotFound, LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX, OFFSETS_PER_REQUEST_MAX
from logcluster.protocols.kafka.authorized_operations import NOT_ASKED, bits
from logcluster.protocols.kafka.codec.messages import MessageApi, from_uuid, to_uuid
from logcluster.protocols.kafka.errors import GROUP_HEARTBEAT_CODES, coordinator_error_code
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Presence, Request, Served

CONSUMER_GROUP_HEARTBEAT: Final = MessageApi("ConsumerGroupHeartbeat", (0, 1))
CONSUMER_GROUP_DESCRIBE: Final = MessageApi("ConsumerGroupDescribe", (0, 1))
SESSION_TIMEOUT_MS: Final = 45_000
"""As in Kafka: a client may wait 30 s for an answer of a broker that is gone before it asks the next one."""
NO_VERSION: Final = -1
CONSUMER_MEMBER: Final = 1
"""A member of this protocol."""

_Group: Final = CONSUMER_GROUP_DESCRIBE.response.DescribedGroup
_Member: Final = _Group.Member


class _Said(NamedTuple):
    """What a member and this broker last exchanged on one connection.

    Attributes:
        version: the assignment version in the last response.
        owned: the partitions that the client last reported; it reports them again only when they change.
    """

    version: int = NO_VERSION
    owned: frozenset[TopicIdPartition] | None = None


class ConsumerGroupRequests:
    """Handles KIP-848 requests for the groups that this broker coordinates.

    Args:
        new_member_id: generates ids for clients that do not generate their own.
        session_timeout_ms: the session timeout of all members; the protocol does not let clients choose one.
    """

    def __init__(
        self,
        groups: GroupRequests,
        *,
        new_member_id: Callable[[], str],
        session_timeout_ms: int = SESSION_TIMEOUT_MS,
    ) -> None:
        self._groups = groups
        self._new_member_id = new_member_id
        self.session_timeout_ms = session_timeout_ms
        self._said: dict[Presence, dict[tuple[str, str], _Said]] = {}
        self._newest: dict[tuple[str, str], Presence] = {}
        """Over which connection a member spoke last: the end of an earlier one says nothing about it."""

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            CONSUMER_GROUP_HEARTBEAT.served_to(self.heartbeat),
            CONSUMER_GROUP_DESCRIBE.served(self.describe),
        )

    # -- members ---------------------------------------------------------------------------------------------------

    async def heartbeat(self, message: Any, request: Request) -> Any:
        """Let a member join, stay or leave."""
        response = CONSUMER_GROUP_HEARTBEAT.response
        members = self._members(request.presence)
        is_new = message.member_epoch == JOIN_EPOCH and not message.member_id
        member_id = self._new_member_id() if is_new else message.member_id
        key = message.group_id, member_id
        said = members.get(key, _Said())
        try:
            owned = said.owned if message.topic_partitions is None else _owned(message.topic_partitions)
            beat = self._heartbeat(message, member_id, owned, said.version, request.caller)
            result = await self._groups.heartbeat(request.caller, beat, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return response(error_code=GROUP_HEARTBEAT_CODES(error), error_message=error.message)
        if result.member_epoch > JOIN_EPOCH:
            members[key] = _Said(result.assignment_version, owned)
            if request.presence is not None:
                self._newest[key] = request.presence
        else:
            members.pop(key, None)
            self._newest.pop(key, None)
        return response(
            member_id=member_id,
            member_epoch=result.member_epoch,
            heartbeat_interval_ms=result.heartbeat_interval_ms,
            assignment=_assignment(result),
        )

    def _members(self, presence: Presence | None) -> dict[tuple[str, str], _Said]:
        """Who speaks over a connection: by group and member id."""
        if presence is None:
            return {}
        if presence not in self._said:
            self._said[presence] = {}
            presence.on_end += (lambda: self._lose(presence),)
        return self._said[presence]

    def _lose(self, presence: Presence) -> None:
        for key in self._said.pop(presence):
            if self._newest.get(key) is presence:
                del self._newest[key]
                self._groups.lose(*key)

    def _heartbeat(
        self, message: Any, member_id: str, owned: frozenset[TopicIdPartition] | None, version: int, caller: Caller
    ) -> Heartbeat:
        names, regex = message.subscribed_topic_names, message.subscribed_topic_regex
        change = SubscriptionChange(topics=None if names is None else tuple(names), topic_regex=regex)
        return Heartbeat(
            group=message.group_id,
            member_id=member_id,
            member_epoch=message.member_epoch,
            instance_id=message.instance_id,
            rack_id=message.rack_id or "",
            client_id=caller.client_id,
            client_host=caller.address,
            subscription=None if names is None and regex is None else change,
            owned=owned,
            assignor=message.server_assignor or "",
            session_timeout_ms=self.session_timeout_ms if message.member_epoch == JOIN_EPOCH else 0,
            rebalance_timeout_ms=max(0, message.rebalance_timeout_ms),
            assignment_version=version,
        )

    # -- tools -----------------------------------------------------------------------------------------------------

    async def describe(self, request: Any, caller: Caller) -> Any:
        """Show groups; errors are per group. Those of other kinds are not found: tools then ask DescribeGroups."""
        return CONSUMER_GROUP_DESCRIBE.response(
            groups=[await self._describe(group, request, caller) for group in request.group_ids]
        )

    async def _describe(self, group: str, request: Any, caller: Caller) -> Any:
        try:
            check_count(len(request.group_ids), GROUPS_PER_REQUEST_MAX, "groups")
            found = await self._groups.describe_members(
                caller, group, refuses_if_hidden=True, timeout_ms=REQUEST_TIMEOUT_MS
            )
            if found.kind != "consumer":
                raise GroupIdNotFound(f"group {group!r} is not a consumer group", group=group)
        except LogClusterError as error:
            return _Group(group_id=group, error_code=coordinator_error_code(error), error_message=error.message)
        return _Group(
            group_id=group,
            group_state=found.state.capitalize(),
            group_epoch=found.group_epoch,
            assignment_epoch=found.assignment_epoch,
            assignor_name=found.assignor,
            members=[_member(member, found) for member in found.members],
            authorized_operations=bits(self._groups.allowed_operations(caller, group))
            if request.include_authorized_operations
            else NOT_ASKED,
        )


def _owned(topics: Iterable[Any]) -> frozenset[TopicIdPartition]:
    topics = list(topics)
    check_count(sum(len(topic.partitions) for topic in topics), OFFSETS_PER_REQUEST_MAX, "partitions")
    return frozenset(
        TopicIdPartition(TopicId(from_uuid(topic.topic_id)), partition)
        for topic in topics
        for partition in topic.partitions
    )


def _by_topic(partitions: Iterable[TopicIdPartition]) -> Mapping[TopicId, list[int]]:
    topics: dict[TopicId, list[int]] = {}
    for topic_id, partition in sorted(partitions):
        topics.setdefault(topic_id, []).append(partition)
    return topics


def _assignment(result: HeartbeatResult) -> Any:
    """None: unchanged."""
    if result.assignment is None:
        return None
    assignment = CONSUMER_GROUP_HEARTBEAT.response.Assignment
    return assignment(
        topic_partitions=[
            assignment.TopicPartitions(topic_id=to_uuid(topic_id), partitions=partitions)
            for topic_id, partitions in _by_topic(result.assignment).items()
        ]
    )


def _member(member: MemberDescription, group: GroupDescription) -> Any:
    value = member.value

    def assignment(partitions: Iterable[TopicIdPartition]) -> Any:
        return _Member.Assignment(
            topic_partitions=[
                _Member.Assignment.TopicPartitions(
                    topic_id=to_uuid(topic_id), topic_name=group.topic_names.get(topic_id, ""), partitions=numbers
                )
                for topic_id, numbers in _by_topic(partitions).items()
            ]
        )

    return _Member(
        member_id=member.member_id,
        instance_id=value.instance_id,
        rack_id=value.rack_id or None,
        member_epoch=member.member_epoch,
        client_id=value.client_id,
        client_host=value.client_host,
        subscribed_topic_names=list(value.topics),
        subscribed_topic_regex=value.topic_regex,
        assignment=assignment(member.assigned),
        target_assignment=assignment(member.target),
        member_type=CONSUMER_MEMBER,
    )
