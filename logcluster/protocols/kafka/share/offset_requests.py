"""Resets and deletes the progress of a share group, at the group's coordinator. The group must have no members."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from logcluster.broker.coordinators.groups.share_members import LocalShareMembers
from logcluster.broker.queues.all_queues import AllQueues, GroupTopics
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.caller import Caller
from logcluster.model.errors import GroupIdNotFound, LogClusterError, NonEmptyGroup, UnknownTopicOrPartition
from logcluster.model.ids import TopicId, TopicPartition


class ShareOffsetAdmin:
    """Authorizes the changes, and passes them to the brokers that own the queues."""

    def __init__(
        self, members: LocalShareMembers, queues: AllQueues, *, image: Callable[[], MetadataImage], access: Access
    ) -> None:
        self._members = members
        self._queues = queues
        self._image = image
        self._access = access

    def topic_id(self, caller: Caller, topic: str) -> TopicId | None:
        """The id of a topic, if it exists and the caller may describe it."""
        return self._image().topic_ids.get(topic) if self._access.may(caller, Operation.DESCRIBE_TOPIC, topic) else None

    async def alter(
        self, caller: Caller, group: str, offsets: Mapping[TopicPartition, int], *, timeout_ms: int
    ) -> dict[TopicPartition, LogClusterError]:
        """Restart the group's queues at these offsets, creating them if necessary; returns the partitions that failed.

        Raises:
            NonEmptyGroup: the group has members or workers.
            LogClusterError: as `Access.check`, `LocalShareMembers.members` and `AllQueues.find`.
        Cancellation: some partitions may be reset.
        """
        self._access.check(caller, Operation.READ_GROUP, group)
        await self._require_empty(group, (), timeout_ms)
        errors: dict[TopicPartition, LogClusterError] = {}
        for key in offsets:
            try:
                self._access.check(caller, Operation.READ_TOPIC, key.topic)
            except LogClusterError as error:
                errors[key] = error
        allowed = {key: offset for key, offset in offsets.items() if key not in errors}
        with audited(caller, "reset_queue", group, topics=sorted({key.topic for key in allowed})):
            return errors | await self._queues.reset(group, allowed, timeout_ms=timeout_ms)

    async def delete(
        self, caller: Caller, group: str, topics: Sequence[str], *, timeout_ms: int
    ) -> dict[str, LogClusterError]:
        """Delete the group's progress in these topics; returns the topics that failed.

        Raises:
            GroupIdNotFound: there is no such group.
            LogClusterError: as `alter` and `AllQueues.delete`.
        Cancellation: some of it may be deleted.
        """
        self._access.check(caller, Operation.DELETE_GROUP, group)
        known = await self._require_empty(group, None, timeout_ms)
        if known is None:
            raise GroupIdNotFound(f"share group {group!r} does not exist", group=group)
        errors: dict[str, LogClusterError] = {}
        for topic in topics:
            try:
                self._access.check(caller, Operation.READ_TOPIC, topic)
                if topic not in known.topics:
                    raise UnknownTopicOrPartition(f"group {group!r} has no offsets for topic {topic!r}", topic=topic)
            except LogClusterError as error:
                errors[topic] = error
        if allowed := sorted(set(topics) - errors.keys()):  # an empty list would delete every topic
            with audited(caller, "delete_queue", group, topics=allowed):
                await self._queues.delete(group, allowed, timeout_ms=timeout_ms)
        return errors

    async def _require_empty(self, group: str, topics: Sequence[str] | None, timeout_ms: int) -> GroupTopics | None:
        members = self._members.members(group)
        known = await self._queues.find(group, topics=topics, timeout_ms=timeout_ms)
        if members or (known is not None and known.has_workers):
            raise NonEmptyGroup(
                f"share group {group!r} has active members", hint="stop its consumers and workers first"
            )
        return known
