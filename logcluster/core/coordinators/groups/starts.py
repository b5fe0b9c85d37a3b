"""Stores where a group starts in the partitions that have no committed offset, so that the start cannot move.

A client that resolves `latest` by itself skips whatever arrives before it does so. The coordinator therefore stores the
start as an ordinary offset in three cases:

- A partition or topic is created while the group reads or awaits it. It starts at offset 0.
- A native member asks to start at the end. It starts where the partition ended when the member joined.
- A Kafka client asks for the offset of a partition that has no records from before the member joined. The protocol does
  not carry `auto.offset.reset`, but `earliest` and `latest` then mean the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Final, NamedTuple

from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, subscribed_topics
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import GroupStateRecord, OffsetRecord, OffsetValue, TopicSize
from logcluster.core.coordinators.groups.requests import Context, Start, Topics
from logcluster.core.coordinators.machine import Result
from logcluster.model.ids import TopicId, TopicIdPartition

PROMPT_MS: Final = 1_000
"""For this long after a member has joined, a partition's end counts as its end at that time."""
_MISSING: Final = TopicId(b"")

_Matching = Callable[[str], Iterable[str]]
Wanted = dict[TopicIdPartition, int | None]
"""Partitions to look up. A time means that records from then on are new, although they precede the end."""


class Bounds(NamedTuple):
    """A partition's first offset, the offset of its first new record or else its end, and its end."""

    earliest: int
    new: int
    latest: int


def _subscriptions(group: Group, matching: _Matching) -> Iterator[tuple[int, Iterable[str]]]:
    """Yield when each member joined, and the names that it subscribes to, whatever its rights."""
    for member in group.members.values():
        yield member.joined_ms, (*member.topics, *(matching(member.topic_regex) if member.topic_regex else ()))
    if group.value is not None and (generation := group.value.generation) and generation.protocol_type == CONSUMER:
        for classic in group.classic_members.values():
            for metadata in {metadata for _, metadata in classic.protocols}:
                yield classic.joined_ms, subscribed_topics(metadata) or ()


def _subscribed_since(group: Group, matching: _Matching) -> dict[str, int]:
    since: dict[str, int] = {}
    for joined_ms, names in sorted(_subscriptions(group, matching), key=lambda one: -one[0]):
        since.update(dict.fromkeys(names, joined_ms))
    return since


def is_followed(group: Group, name: str, topics: Topics) -> bool:
    """Return whether the group knows the topic as it is now."""
    known = None if group.value is None or group.value.known_topics is None else group.value.known_topics.get(name)
    return known is not None and (known.topic_id, known.partitions) == topics.size(name)


def follow_topics(draft: Draft, topics: Topics) -> None:
    """Start the partitions that were created since the last call, and record the group's topics as they are now."""
    group, before = draft.group, draft.value.known_topics
    if group.value is None:
        return
    matching = cache(topics.matching)
    with_offsets = {offset.topic for offset in group.offsets.values()}
    # A name that an earlier member's expression matches, and that was not known, is that of a new topic.
    awaited = {name for one in draft.before.members.values() if one.topic_regex for name in matching(one.topic_regex)}
    known: dict[str, TopicSize] = {}
    for name in sorted(with_offsets | _subscribed_since(group, matching).keys()):
        topic_id, count = topics.size(name) or (_MISSING, 0)
        known[name] = TopicSize(topic=name, topic_id=topic_id, partitions=count)
        if before is None or (name not in before and name not in awaited):
            continue
        old_count = before[name].partitions if name in before and before[name].topic_id == topic_id else 0
        may_read = name in with_offsets or bool(group.classic_members) or topic_id in group.value.topics
        # ablation added-partition-start: False
        if old_count < count and may_read and not topics.is_copy(topic_id):
            for index in range(old_count, count):
                if (partition := TopicIdPartition(topic_id, index)) not in group.offsets:
                    _put(draft, partition, name, 0)
    draft.set_value(replace(draft.value, known_topics=known))


def _put(draft: Draft, partition: TopicIdPartition, name: str, offset: int) -> None:
    value = OffsetValue(offset=offset, leader_epoch=None, metadata="", commit_time_ms=draft.wall_ms, topic=name)
    draft.put(OffsetRecord(group=draft.group.name, partition=partition, value=value))


def _needs_start(group: Group, partition: TopicIdPartition, start: Start) -> bool:
    committed = group.offsets.get(partition)
    if start == "latest":
        return partition in group.holders and (committed is None or committed.offset < 0)
    return committed is None  # with a negative offset, a Kafka client has asked for its reset policy


def prepare(
    group: Group, partitions: Iterable[TopicIdPartition], start: Start, context: Context
) -> Result[GroupStateRecord, Wanted]:
    """Start the added partitions, and return those of the others whose start depends on their logs."""
    draft, wanted = Draft(group, context), Wanted()
    follow_topics(draft, context.topics)
    since = _subscribed_since(group, context.topics.matching)
    begun = {partition.topic_id for partition in group.offsets}
    for partition in partitions:
        joined_ms = since.get(context.topics.name(partition.topic_id) or "")
        if joined_ms is not None and _needs_start(draft.group, partition, start):
            is_late = partition.topic_id in begun or context.wall_ms - joined_ms > PROMPT_MS
            wanted[partition] = joined_ms if is_late else None
    return Result(records=draft.finish(), response=wanted)


def store(
    group: Group, found: Mapping[TopicIdPartition, Bounds], start: Start, context: Context
) -> Result[GroupStateRecord, None]:
    """Store the starts that follow from the logs, unless a commit or another member was first."""
    draft = Draft(group, context)
    for partition, bounds in sorted(found.items()):
        name = context.topics.name(partition.topic_id)
        # If retention has deleted the older records, the remaining ones do not show that the topic is new.
        is_all_new = bounds.new == 0 or bounds.earliest == bounds.latest
        if name and group.member_count and _needs_start(group, partition, start) and (start == "latest" or is_all_new):
            _put(draft, partition, name, bounds.new)
    return Result(records=draft.finish(), response=None)
