"""Stores where a group starts in the partitions that have no committed offset, so that the start cannot move.

A client that resolves `latest` by itself skips whatever arrives before it does so. The coordinator therefore stores the
start as an ordinary offset in three cases:

- A partition or topic is created that the group's subscription covers, also while it has no members. It starts at 0.
- A native member asks to start at the end. It starts where the partition ended when the group subscribed.
- A Kafka client asks for the offset of a partition that has no earlier records. The protocol does not carry
  `auto.offset.reset`, but `earliest` and `latest` then mean the same.

Records are earlier or later by the time of their append, never by their timestamps.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Final, NamedTuple

from logcluster.core.coordinators.groups.consumer_protocol import CONSUMER, subscribed_topics
from logcluster.core.coordinators.groups.draft import Draft
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    GroupStateRecord,
    KnownTopic,
    KnownTopics,
    OffsetRecord,
    OffsetValue,
)
from logcluster.core.coordinators.groups.requests import Context, Start, Topics
from logcluster.core.coordinators.machine import Result
from logcluster.model.ids import TopicId, TopicIdPartition

DISCOVERY_MS: Final = 3_600_000
"""How late a Kafka client may notice a topic that matches its pattern. It is librdkafka's longest refresh interval."""
_MISSING: Final = TopicId(b"")

_Matching = Callable[[str], Iterable[str]]
Wanted = dict[TopicIdPartition, int]
"""Partitions to look up, each with the time after which records are new."""


class Bounds(NamedTuple):
    """A partition's first offset, the end of its old records, which can be lower, and its end."""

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


def _known(group: Group) -> KnownTopics | None:
    return None if group.value is None else group.value.known_topics


def is_followed(group: Group, name: str, topics: Topics) -> bool:
    """Return whether the group knows the topic as it is now."""
    topic = None if (known := _known(group)) is None else known.by_name.get(name)
    return topic is not None and (topic.topic_id, topic.partitions) == topics.size(name)


def follow_topics(draft: Draft, topics: Topics) -> None:
    """Start the partitions that were created since the last call, and record the group's topics as they are now."""
    group = draft.group
    if group.value is None:
        return
    before = group.value.known_topics or KnownTopics()
    matching = cache(topics.matching)
    with_offsets = {offset.topic for offset in group.offsets.values()}
    joined = _subscribed_since(group, matching)
    # A name that an earlier expression matches, and that was not known, is that of a new topic.
    awaited = {name for regex in before.regexes for name in matching(regex)}
    unseen_ms = _unseen_since_ms(draft, before, joined, topics)
    # Other topics of a group without members stay as they were, until a member shows whether it still reads them.
    has_members = bool(group.members or group.classic_members)
    known = {} if has_members else {name: one for name, one in before.by_name.items() if one.subscribed_ms}
    for name in sorted(with_offsets | joined.keys()):
        old = before.by_name.get(name)
        topic_id, count = topics.size(name) or (_MISSING, 0)
        if not has_members and old is not None and topics.is_copy(topic_id):
            known[name] = old  # the starts wait until the copy has brought its offsets
            continue
        known[name] = KnownTopic(topic_id=topic_id, partitions=count)
        if old is not None and old.subscribed_ms:
            known[name] = replace(old, topic_id=topic_id, partitions=count)
        elif old is None and name in awaited:
            known[name] = replace(known[name], subscribed_ms=before.first_joined_ms, unseen_ms=before.first_joined_ms)
        elif name in joined:
            subscribed_ms = draft.wall_ms if group.value.known_topics else joined[name]
            since_ms = subscribed_ms if old else min(unseen_ms, joined[name])
            known[name] = replace(known[name], subscribed_ms=subscribed_ms, unseen_ms=since_ms)
        if old is None and name not in awaited:
            continue
        old_count = old.partitions if old is not None and old.topic_id == topic_id else 0
        may_read = name in with_offsets or bool(group.classic_members) or topic_id in group.value.topics
        # ablation added-partition-start: False
        if old_count < count and may_read and not topics.is_copy(topic_id):
            for index in range(old_count, count):
                if (partition := TopicIdPartition(topic_id, index)) not in group.offsets:
                    _put(draft, partition, name, 0)
    if has_members:
        regexes = tuple(sorted({one.topic_regex for one in group.members.values() if one.topic_regex}))
        before = replace(before, regexes=regexes, first_joined_ms=before.first_joined_ms or draft.wall_ms)
    draft.set_value(replace(draft.value, known_topics=replace(before, by_name=known)))


def _unseen_since_ms(draft: Draft, before: KnownTopics, names: Collection[str], topics: Topics) -> int:
    """Return since when a topic may have matched a pattern without appearing in the group's subscription.

    Most Kafka clients match patterns themselves and send only names. A group that has dropped all its topics has
    changed its subscription instead.
    """
    earlier = {name for name, one in before.by_name.items() if one.subscribed_ms and topics.size(name)}
    if draft.before.value is None or not before.first_joined_ms or (earlier and earlier.isdisjoint(names)):
        return draft.wall_ms
    return max(before.first_joined_ms, (draft.before.value.empty_since_ms or draft.wall_ms) - DISCOVERY_MS)


def start_anew(draft: Draft, names: Collection[str]) -> None:
    """Forget when the group subscribed to these topics, because it has given up offsets in them."""
    if (known := draft.value.known_topics) is not None:
        reset = {
            name: replace(one, subscribed_ms=0, unseen_ms=0) for name, one in known.by_name.items() if name in names
        }
        draft.set_value(replace(draft.value, known_topics=replace(known, by_name={**known.by_name, **reset})))


def _put(draft: Draft, partition: TopicIdPartition, name: str, offset: int) -> None:
    value = OffsetValue(offset=offset, leader_epoch=None, metadata="", commit_time_ms=draft.wall_ms, topic=name)
    draft.put(OffsetRecord(group=draft.group.name, partition=partition, value=value))


def _needs_start(group: Group, partition: TopicIdPartition, start: Start) -> bool:
    committed = group.offsets.get(partition)
    if start == "latest":
        return partition in group.holders and (committed is None or committed.offset < 0)
    return committed is None  # with a negative offset, a Kafka client has asked for its reset policy


def prepare(
    group: Group, partitions: Iterable[TopicIdPartition], start: Start, context: Context, connected_ms: int = 0
) -> Result[GroupStateRecord, Wanted]:
    """Start the added partitions, and return those of the others whose start depends on their logs."""
    draft, wanted = Draft(group, context), Wanted()
    follow_topics(draft, context.topics)
    joined, known = _subscribed_since(group, context.topics.matching), _known(draft.group)
    for partition in partitions:
        name = context.topics.name(partition.topic_id) or ""
        if known is None or name not in joined or not _needs_start(draft.group, partition, start):
            continue
        if partition in group.offsets or context.topics.is_copy(partition.topic_id):
            wanted[partition] = context.wall_ms  # the offset was withdrawn, or the records are old despite their append
        elif start == "latest":
            wanted[partition] = known.by_name[name].subscribed_ms
        elif (topic := known.by_name[name]).subscribed_ms <= known.first_joined_ms:
            # librdkafka connects at once, but joins only when one of its topics exists.
            wanted[partition] = min(topic.unseen_ms, context.wall_ms - min(connected_ms, DISCOVERY_MS))
        else:
            wanted[partition] = topic.unseen_ms
    return Result(records=draft.finish(), response=wanted)


def store(
    group: Group, found: Mapping[TopicIdPartition, Bounds], start: Start, context: Context
) -> Result[GroupStateRecord, None]:
    """Store the starts that follow from the logs, unless a commit or another member was first."""
    draft = Draft(group, context)
    for partition, bounds in sorted(found.items()):
        name = context.topics.name(partition.topic_id)
        is_all_new = bounds.new in {0, bounds.earliest} or bounds.earliest == bounds.latest
        if name and group.member_count and _needs_start(group, partition, start) and (start == "latest" or is_all_new):
            _put(draft, partition, name, max(bounds.new, bounds.earliest))
    return Result(records=draft.finish(), response=None)
