"""Finds the groups that read given topics, among the groups that the caller may describe."""

from __future__ import annotations

from collections.abc import Collection

from logcluster.client.admin.cluster import Admin
from logcluster.model.errors import GroupIdNotFound, LogClusterError, QueueNotFound
from logcluster.model.rights import AclOperation, ResourceType


async def queued_topics(admin: Admin, group: str, *, allow_partial: bool = False) -> set[str]:
    """The topics on which the group has a queue. Raises an authorization error if the group is hidden.

    Args:
        allow_partial: whether some of them suffice while a coordinator is offline. An empty result is complete.
    """
    try:
        facts = await admin.queues.describe(group)
    except QueueNotFound:
        return set()
    if facts.offline_coordinator_count and not allow_partial:
        return {queue.topic for queue in await admin.queues.list() if queue.group == group}  # waits for all, or raises
    return {partition.topic for partition in facts.partitions} | {name.topic for name in facts.failures}


async def committed_topics(admin: Admin, group: str) -> set[str]:
    """The topics for which the group has committed offsets. Committing requires the right to read the topic."""
    return {name.topic for name in await admin.groups.offsets(group)}


async def first_unread(admin: Admin, topic: str, partition_count: int) -> dict[int, int]:
    """By partition, the first offset that some group has yet to process. It is 0 where that cannot be told."""
    unread: list[tuple[int, int]] = []
    try:
        if not (await admin.check_acl(AclOperation.DESCRIBE, ResourceType.GROUP, "*")).is_allowed:
            return dict.fromkeys(range(partition_count), 0)  # a group may be hidden from the caller
        for group in sorted((await groups_reading(admin, [topic]))[topic]):
            if topic not in await queued_topics(admin, group):
                committed = await admin.groups.offsets(group)
                unread += [(name.partition, one.offset) for name, one in committed.items() if name.topic == topic]
                continue
            for partition in range(partition_count):
                found = await admin.queues.peek_once(group, topic, partition, 0, 1)
                unread += [(partition, one.record.offset) for one in found]
    except LogClusterError:
        return dict.fromkeys(range(partition_count), 0)
    return dict(sorted(unread, reverse=True))


async def groups_reading(admin: Admin, topics: Collection[str]) -> dict[str, set[str]]:
    """For each topic, the groups that have a queue, an offset or an assigned partition there."""
    readers: dict[str, set[str]] = {topic: set() for topic in topics}
    if not topics:
        return readers
    pairs = {(queue.topic, queue.group) for queue in await admin.queues.list()}
    for listing in await admin.groups.list():
        try:
            [facts] = await admin.groups.describe(listing.group)
        except GroupIdNotFound:
            continue  # deleted since it was listed
        pairs.update((offset.topic, facts.group) for offset in facts.offsets)
        pairs.update((name.topic, facts.group) for member in facts.members for name in member.target)
    for topic, group in pairs:
        if topic in readers:
            readers[topic].add(group)
    return readers
