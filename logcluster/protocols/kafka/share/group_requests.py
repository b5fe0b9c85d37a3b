"""Requests about share groups, which consist of queues and a coordinator's member list. See ADR 0019."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from logcluster.broker.coordinators.groups.share_members import LocalShareMembers
from logcluster.broker.queues.all_queues import AllQueues, GroupFacts, QueuedPartition, Worker
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.groups import may_see_group
from logcluster.broker.requests.visibility import (
    hidden_topics_error,
)
from logcluster.core.coordinators.groups.share_groups import ShareHeartbeat, ShareHeartbeatResult, ShareMember
from logcluster.model.caller import Caller
from logcluster.model.errors import GroupIdNotFound, LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import AclOperation, ResourceType


class ShareGroupDescription(NamedTuple):
    """The consumers of a share group.

    Attributes:
        members: Kafka's share consumers.
        workers: native queue workers.
    """

    members: list[ShareMember]
    workers: list[Worker]


class ShareGroupAdmin:
    """Describes and deletes the share groups that this broker coordinates. Methods raise what `Access.check` does."""

    def __init__(self, members: LocalShareMembers, queues: AllQueues, *, access: Access) -> None:
        self._members = members
        self._queues = queues
        self._access = access

    @property
    def heartbeat_interval_ms(self) -> int:
        """How often members must send a heartbeat."""
        return self._members.heartbeat_interval_ms

    def heartbeat(self, caller: Caller, request: ShareHeartbeat) -> ShareHeartbeatResult:
        """Join, stay or leave. Raises: as `LocalShareMembers.heartbeat`."""
        self._access.check(caller, Operation.READ_GROUP, request.group)
        for topic in request.topics or ():
            self._access.check(caller, Operation.DESCRIBE_TOPIC, topic)
        return self._members.heartbeat(request._replace(principal=caller.principal))

    def allowed_operations(self, caller: Caller, group: str) -> frozenset[AclOperation]:
        """What the caller may do with a group."""
        return self._access.allowed_operations(caller, ResourceType.GROUP, group)

    async def list_groups(self, caller: Caller, *, timeout_ms: int) -> dict[str, bool]:
        """Groups that the caller may see, by name, and whether anybody takes records for them.

        Raises:
            LogClusterError: as `AllQueues.list_groups`.
        Cancellation: atomic.
        """
        self._access.check(caller, Operation.CONNECT)
        groups = await self._queues.list_groups(timeout_ms=timeout_ms)
        found = {group: known.has_workers for group, known in groups.items() if self._members.is_coordinated(group)}
        found |= dict.fromkeys(self._members.groups(), True)
        return {group: is_busy for group, is_busy in found.items() if may_see_group(self._access, caller, group)}

    async def describe(self, caller: Caller, group: str, *, timeout_ms: int) -> ShareGroupDescription:
        """Show who is there.

        Raises:
            GroupIdNotFound: there is no such group.
            TopicAuthorizationFailed: a member has a topic that the caller may not describe, as in Kafka.
            LogClusterError: as `LocalShareMembers.members`, and as the methods of `AllQueues`.
        Cancellation: atomic.
        """
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        members = self._members.members(group)
        topics = {topic for member in members for topic in member.topics}
        if not all(self._access.may(caller, Operation.DESCRIBE_TOPIC, topic) for topic in topics):
            raise hidden_topics_error(caller, f"group {group!r}")
        facts = await self._facts(group, (), is_known=bool(members), timeout_ms=timeout_ms)
        known = {member.member_id for member in members}
        return ShareGroupDescription(members, [one for one in facts.workers if one.session_id not in known])

    async def progress(
        self, caller: Caller, group: str, partitions: Sequence[TopicPartition] | None, *, timeout_ms: int
    ) -> dict[TopicPartition, QueuedPartition | LogClusterError | None]:
        """The group's progress in these partitions (None: it has none), or in all that the caller may describe.

        Raises and cancellation: as `describe`; a topic that was named and may not be described has its own error.
        """
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        topics = None
        if partitions is not None:
            topics = {key.topic for key in partitions if self._access.may(caller, Operation.DESCRIBE_TOPIC, key.topic)}
        is_known = bool(self._members.members(group))
        found = (await self._facts(group, topics, is_known=is_known, timeout_ms=timeout_ms)).partitions
        if partitions is None:
            partitions = [key for key in sorted(found) if self._access.may(caller, Operation.DESCRIBE_TOPIC, key.topic)]
        progress: dict[TopicPartition, QueuedPartition | LogClusterError | None] = {}
        for key in partitions:
            try:
                self._access.check(caller, Operation.DESCRIBE_TOPIC, key.topic)
                progress[key] = found.get(key)
            except LogClusterError as error:
                progress[key] = error
        return progress

    async def _facts(
        self, group: str, topics: Collection[str] | None, *, is_known: bool, timeout_ms: int
    ) -> GroupFacts:
        found = await self._queues.find(group, topics=topics, is_known=is_known, timeout_ms=timeout_ms)
        if found is None and not is_known:
            raise GroupIdNotFound(f"share group {group!r} does not exist", group=group)
        return await self._queues.describe(group, () if found is None else found.topics, timeout_ms=timeout_ms)

    async def delete(self, caller: Caller, group: str, *, timeout_ms: int) -> None:
        """Forget how far a group is.

        Raises:
            GroupIdNotFound: there is nothing to forget.
            LogClusterError: as `AllQueues.delete`.
        Cancellation: some of it may be forgotten.
        """
        self._access.check(caller, Operation.DELETE_GROUP, group)
        with audited(caller, "delete_group", group):
            if not await self._queues.delete(group, timeout_ms=timeout_ms):
                raise GroupIdNotFound(f"group {group!r} does not exist", group=group)
