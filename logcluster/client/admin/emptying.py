"""Deletes the oldest or all records of a topic: finds what would go and who is affected, and deletes exactly that."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from logcluster.client.admin.descriptions import is_compacted
from logcluster.client.admin.group_descriptions import LastRecords, Shift
from logcluster.client.records import Point, Timestamp, normalize_point
from logcluster.model.errors import (
    GroupAuthorizationFailed,
    InvalidRequest,
    InvalidTopic,
    LogClusterError,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import SCHEMAS_TOPIC, is_internal
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit

if TYPE_CHECKING:
    # import circle: this is the body of a method of `Admin`, and uses nine of its other members
    from logcluster.client.admin.cluster import Admin
    from logcluster.client.admin.queue_descriptions import QueueListing

_GROUPS_AT_A_TIME: Final = 8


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
    """The groups that have a queue on the topic, or `None` if not all could be checked. With `before`, queues that are
    known to have finished the deleted records are omitted."""
    visible_groups: Mapping[str, tuple[int, ...]]
    """Those of `groups` that the caller could see, each with the partitions in which it is behind."""
    visible_queues: tuple[str, ...]
    """Those of `queues` that the caller could see."""
    delayed_count: int | None
    """The number of delayed records, which stay and are delivered later, or `None` if they could not be counted."""
    uncommitted_groups: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    """The visible groups that read the topic, each with the affected partitions in which it has no committed offset."""

    @property
    def record_count(self) -> int:
        """The sum of the partitions' `record_count`."""
        return sum(one.record_count for one in self.partitions)


async def empty_topic(
    admin: Admin,
    topic: str,
    *,
    partitions: Iterable[int] | None,
    before: Point | LastRecords | None,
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
        plan = await _plan(admin, topic, partitions, before, survey_ms)
    elif partitions is not None or before is not None or plan.topic != topic:
        raise InvalidRequest(f"the plan already selects the records of topic {plan.topic!r}", hint="")
    elif (await admin.describe_topic(topic)).topic_id != plan.topic_id:
        raise InvalidRequest(
            f"topic {topic!r} was deleted and created again after its records were counted",
            hint="nothing was deleted; count the records again",
        )
    offsets = {(topic, one.partition): one.before_offset for one in plan.partitions if one.record_count}
    if offsets and not dry_run:
        await admin.delete_records(offsets)
    return plan


async def _plan(
    admin: Admin, topic: str, partitions: Iterable[int] | None, before: Point | LastRecords | None, survey_ms: int
) -> EmptiedTopic:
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
    wanted = ends if before is None else await _offsets_at(admin, topic, before, ends, numbers, partitions is not None)
    ranges = []
    for number in sorted(numbers):
        limit = min(wanted[number], ends[number])
        offset = max(starts[number], min(limit, stable[number]))
        kept_count = max(0, limit - offset)
        ranges.append(
            EmptiedPartition(partition=number, start_offset=starts[number], before_offset=offset, kept_count=kept_count)
        )
    config = await _unless_refused(admin.describe_config(topic))
    sees_all = await _unless_refused(_lists_all_groups(admin))
    firsts = {TopicPartition(topic, one.partition): one.before_offset for one in ranges if one.record_count}
    # These only inform, so offline coordinators must not use up the time that the deletion needs.
    async with TaskScope("empty-topic") as scope:
        listing = scope.spawn(_queues_on(admin, topic, None if before is None else firsts, survey_ms), name="queues")
        counting = scope.spawn(_unless_refused(admin.schedules.count(topic), survey_ms), name="schedules")
        groups = await _unless_refused(_groups_behind(admin, topic, firsts), survey_ms)
        behind, uncommitted, is_complete = groups or ({}, {}, False)
        queues, delayed = await listing, await counting
    return EmptiedTopic(
        topic=topic,
        topic_id=facts.topic_id,
        partitions=tuple(ranges),
        is_compacted=None if config is None else is_compacted(config),
        groups=tuple(behind) if sees_all and is_complete else None,
        queues=queues if sees_all else None,
        visible_groups=behind,
        visible_queues=queues or (),
        delayed_count=None if delayed is None else sum(delayed.get(number, 0) for number in numbers),
        uncommitted_groups=uncommitted,
    )


async def _offsets_at(
    admin: Admin, topic: str, point: Point | LastRecords, ends: list[int], numbers: Sequence[int], are_named: bool
) -> list[int]:
    """Resolve a position in each partition. A doubtful offset is refused, because a deletion cannot be undone."""
    if isinstance(point, Shift):
        raise InvalidRequest("a shift is relative to a group's offsets, so it cannot select records", hint="")
    normal = normalize_point(point)
    if isinstance(normal, LastRecords):
        return [end - normal for end in ends]
    if isinstance(normal, str | Timestamp):
        return await admin.list_offsets(topic, normal)
    if len(ends) > 1 and not are_named:
        raise InvalidRequest(
            f"each of the {len(ends)} partitions of topic {topic!r} has its own offsets",
            hint=f"name the partitions to which offset {normal} applies, or use a time",
        )
    for number in numbers:
        if normal > ends[number]:
            raise OffsetOutOfRange(
                f"offset {normal} is beyond the end of {topic}-{number}, which is {ends[number]}; nothing was deleted",
                hint=f"`logcluster topic describe {topic}` shows the offsets",
                offset=normal,
            )
    return [normal] * len(ends)


async def _unless_refused[Found](call: Awaitable[Found], timeout_ms: int | None = None) -> Found | None:
    """The right to delete records does not include the right to see everything around them."""
    try:
        async with time_limit(timeout_ms):
            return await call
    except LogClusterError, TimeoutError:
        return None


async def _lists_all_groups(admin: Admin) -> bool:
    """Listings silently omit what the caller may not describe, unless it may describe the cluster."""
    caller = await admin.who_am_i()
    if caller.is_super or not caller.rights_apply:
        return True
    return (await admin.check_acl(AclOperation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)).is_allowed


async def _groups_behind(
    admin: Admin, topic: str, firsts: Mapping[TopicPartition, int]
) -> tuple[dict[str, tuple[int, ...]], dict[str, tuple[int, ...]], bool]:
    """The partitions in which each group is behind, those without its commit, and whether all groups were checked."""
    behind, uncommitted = {}, {}

    async def check(group: str) -> bool:
        try:
            offsets = await admin.groups.offsets(group)
        except TopicAuthorizationFailed:
            return True  # it reads only topics that are hidden, and so not this one
        except GroupAuthorizationFailed:
            return False
        if numbers := [name.partition for name, committed in offsets.items() if committed.offset < firsts.get(name, 0)]:
            behind[group] = tuple(sorted(numbers))
        if any(name.topic == topic for name in offsets) and (missing := firsts.keys() - offsets.keys()):
            uncommitted[group] = tuple(sorted(name.partition for name in missing))
        return True

    checked = await fan_out(check, [listing.group for listing in await admin.groups.list()], limit=_GROUPS_AT_A_TIME)
    return dict(sorted(behind.items())), dict(sorted(uncommitted.items())), all(checked)


async def _queues_on(
    admin: Admin, topic: str, firsts: Mapping[TopicPartition, int] | None, survey_ms: int
) -> tuple[str, ...] | None:
    """The groups with a queue on the topic, except those known to have finished all records before `firsts`."""
    finished = set()
    listings: list[QueueListing] | None = None

    async def check(group: str) -> None:
        own = [one for one in listings or () if one.group == group]
        if firsts is not None and await _unless_refused(_has_finished(admin, own, firsts)):
            finished.add(group)

    async def survey() -> None:
        nonlocal listings
        listings = [one for one in await admin.queues.list() if one.topic == topic]
        await fan_out(check, sorted({one.group for one in listings}), limit=_GROUPS_AT_A_TIME)

    await _unless_refused(survey(), survey_ms)
    return None if listings is None else tuple(sorted({one.group for one in listings} - finished))


async def _has_finished(admin: Admin, listings: Sequence[QueueListing], firsts: Mapping[TopicPartition, int]) -> bool:
    group = listings[0].group
    facts = await admin.queues.describe(group, listings=listings)
    states = {TopicPartition(one.topic, one.partition): one for one in facts.partitions}
    for name, first in firsts.items():
        state = states.get(name)
        if state is None or (state.depth and state.start_offset < first):
            return False
        if state.depth:  # records that await redelivery can be below the queue's start offset
            oldest = await admin.queues.peek(group, name.topic, partition=name.partition, limit=1)
            if oldest and oldest[0].record.offset < first:
                return False
    return True
