"""Empties a topic: finds what can be deleted and who is affected, and deletes exactly that."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar

from logcluster.client.admin.descriptions import is_compacted
from logcluster.model.errors import (
    GroupAuthorizationFailed,
    InvalidRequest,
    InvalidTopic,
    LogClusterError,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
    UnsupportedVersion,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import SCHEMAS_TOPIC, is_internal
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.client.admin.cluster import Admin

_GROUPS_AT_A_TIME: Final = 8
Found = TypeVar("Found")


@dataclass(frozen=True, slots=True, kw_only=True)
class EmptiedPartition:
    """The range of offsets that `Admin.empty_topic` deletes in one partition."""

    partition: int
    """The partition number."""
    start_offset: int
    """The first offset before the deletion."""
    before_offset: int
    """The first offset that is kept."""
    kept_count: int
    """The number of offsets that stay because an open transaction starts at `before_offset`."""

    @property
    def record_count(self) -> int:
        """The number of deleted offsets. It includes transaction markers and records that compaction has removed."""
        return self.before_offset - self.start_offset


@dataclass(frozen=True, slots=True, kw_only=True)
class EmptiedTopic:
    """The result of `Admin.empty_topic`."""

    topic: str
    """The topic name."""
    topic_id: bytes
    """The topic id, which tells the topic from a later one of the same name."""
    partitions: tuple[EmptiedPartition, ...]
    """The selected partitions."""
    is_compacted: bool | None
    """Whether the topic is compacted, or `None` if its settings could not be read."""
    groups: tuple[str, ...] | None
    """The groups with a committed offset before the first kept record, or `None` if not all could be checked."""
    queues: tuple[str, ...] | None
    """The groups that have a queue on the topic, or `None` if not all could be checked."""
    visible_groups: Mapping[str, tuple[int, ...]]
    """Those of `groups` that the caller could see, each with the partitions in which it is behind."""
    visible_queues: tuple[str, ...]
    """Those of `queues` that the caller could see."""
    delayed_count: int | None
    """The number of delayed records, which stay and are delivered later, or `None` if they could not be counted."""

    @property
    def record_count(self) -> int:
        """The sum of the partitions' `record_count`."""
        return sum(one.record_count for one in self.partitions)


async def empty_topic(
    admin: Admin,
    topic: str,
    *,
    partitions: Iterable[int] | None,
    dry_run: bool,
    plan: EmptiedTopic | None,
    survey_ms: int,
) -> EmptiedTopic:
    """See `Admin.empty_topic`. `survey_ms` limits the search for affected groups, queues and schedules."""
    if is_internal(topic):
        raise InvalidTopic(f"topic {topic!r} holds the cluster's own state and cannot be emptied", hint="")
    if topic == SCHEMAS_TOPIC:
        raise InvalidTopic(
            f"topic {topic!r} holds the schema registry's state; without it, stored records cannot be decoded",
            hint="delete single subjects through the registry instead",
        )
    if plan is None:
        plan = await _plan(admin, topic, partitions, survey_ms)
    elif partitions is not None or plan.topic != topic:
        raise InvalidRequest(f"the plan already selects the partitions of topic {plan.topic!r}", hint="")
    elif (await admin.describe_topic(topic)).topic_id != plan.topic_id:
        raise InvalidRequest(
            f"topic {topic!r} was deleted and created again after its records were counted",
            hint="nothing was deleted; count the records again",
        )
    before = {(topic, one.partition): one.before_offset for one in plan.partitions if one.record_count}
    if before and not dry_run:
        await admin.delete_records(before)
    return plan


async def _plan(admin: Admin, topic: str, partitions: Iterable[int] | None, survey_ms: int) -> EmptiedTopic:
    facts = await admin.describe_topic(topic)
    existing = range(len(facts.partitions))
    numbers = list(existing if partitions is None else dict.fromkeys(partitions))
    for number in numbers:
        if number not in existing:
            raise UnknownTopicOrPartition(
                f"topic {topic!r} has partitions 0 to {existing[-1]}, not {number!r}",
                hint=f"`logcluster topic describe {topic}` lists them",
            )
    # In this order, a stable offset below the end is caused by a transaction, and never by records that just arrived.
    ends = await admin.list_offsets(topic, "latest")
    stable = await admin.list_offsets(topic, "latest", isolation="read_committed")
    starts = await admin.list_offsets(topic, "earliest")
    ranges = []
    for number in sorted(numbers):
        before = max(starts[number], min(ends[number], stable[number]))
        kept_count = max(0, ends[number] - before)
        ranges.append(
            EmptiedPartition(partition=number, start_offset=starts[number], before_offset=before, kept_count=kept_count)
        )
    config = await _unless_refused(admin.describe_config(topic))
    sees_all = await _unless_refused(_lists_all_groups(admin))
    # These only inform, so offline coordinators must not use up the time that the deletion needs.
    async with TaskScope("empty-topic") as scope:
        listing = scope.spawn(_unless_refused(admin.queues.list(), survey_ms), name="queues")
        counting = scope.spawn(_unless_refused(admin.schedules.count(topic), survey_ms), name="schedules")
        behind, is_complete = await _unless_refused(_groups_behind(admin, topic, ranges), survey_ms) or ({}, False)
        queues, delayed = await listing, await counting
    visible_queues = tuple(sorted({one.group for one in queues or () if one.topic == topic}))
    return EmptiedTopic(
        topic=topic,
        topic_id=facts.topic_id,
        partitions=tuple(ranges),
        is_compacted=None if config is None else is_compacted(config),
        groups=tuple(behind) if sees_all and is_complete else None,
        queues=visible_queues if sees_all and queues is not None else None,
        visible_groups=behind,
        visible_queues=visible_queues,
        delayed_count=None if delayed is None else sum(delayed.get(number, 0) for number in numbers),
    )


async def _unless_refused(call: Awaitable[Found], timeout_ms: int | None = None) -> Found | None:
    """The right to delete records does not include the right to see everything around them."""
    try:
        async with asyncio.timeout(None if timeout_ms is None else timeout_ms / 1000):
            return await call
    except (LogClusterError, TimeoutError):
        return None


async def _lists_all_groups(admin: Admin) -> bool:
    """Listings silently omit what the caller may not describe, unless it may describe the cluster."""
    try:
        caller = await admin.who_am_i()
    except UnsupportedVersion:
        return True  # a version without users
    if caller.is_super or not caller.rights_apply:
        return True
    return (await admin.check_acl(AclOperation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)).is_allowed


async def _groups_behind(
    admin: Admin, topic: str, ranges: Sequence[EmptiedPartition]
) -> tuple[dict[str, tuple[int, ...]], bool]:
    """The partitions in which each group is behind, and whether all listed groups could be checked."""
    firsts = {TopicPartition(topic, one.partition): one.before_offset for one in ranges}
    behind = {}

    async def check(group: str) -> bool:
        try:
            offsets = await admin.groups.offsets(group)
        except TopicAuthorizationFailed:
            return True  # it reads only topics that are hidden, and so not this one
        except GroupAuthorizationFailed:
            return False
        if numbers := [name.partition for name, committed in offsets.items() if committed.offset < firsts.get(name, 0)]:
            behind[group] = tuple(sorted(numbers))
        return True

    checked = await fan_out(check, [listing.group for listing in await admin.groups.list()], limit=_GROUPS_AT_A_TIME)
    return dict(sorted(behind.items())), all(checked)
