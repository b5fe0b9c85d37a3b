"""Decides whether a dead letter may be sent back to the place that its headers name.

Any client with the right to write dead letters chooses those headers, while a redrive writes with the operator's
rights. So a letter only returns to a topic that its group reads, or that the operator has named.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.descriptions import is_compacted
from logcluster.client.admin.topic_readers import committed_topics, queued_topics
from logcluster.model.error_families import RequestError
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.record.dead_letters import LetterHistory

DENIED: Final = "not authorized to access topic"
DELETED: Final = "the original record is no longer in the log; redrive it with `--to TOPIC`, or to all groups"


class Compaction(NamedTuple):
    """The destinations in which a copy would replace newer values of its key, and those for which that is unknown."""

    compacted: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()


async def find_compaction(admin: Admin, topics: Iterable[str]) -> Compaction:
    """Read the topics' settings, which the right to write to them does not cover."""
    compacted, unknown = [], []
    for topic in sorted(topics):
        try:
            if is_compacted(await admin.describe_config(topic)):
                compacted.append(topic)
        except TopicAuthorizationFailed:
            unknown.append(topic)
    return Compaction(tuple(compacted), tuple(unknown))


class RedriveTargets:
    """Checks the letters of one redrive, and caches what it has looked up.

    Args:
        named_topic: a topic that the operator has named, and which therefore needs no proof.
        only_group: the group's queue is to deliver the original record again.
        sources: if the group is a dead-letter queue, the queues that use it. Its letters return only to those.
    """

    def __init__(
        self,
        admin: Admin,
        group: str,
        *,
        named_topic: str | None,
        only_group: bool,
        sources: Collection[str] | None = None,
    ) -> None:
        self._sources = sources
        self._admin = admin
        self._group = group
        self._named_topic = named_topic
        self._only_group = only_group
        self._read_topics: set[str] | None = None
        self._are_topics_complete = False
        self._start_offsets: dict[str, list[int]] = {}
        self._partition_counts: dict[str, int | None] = {}

    async def obstacle(self, history: LetterHistory) -> str | None:
        """Why the letter cannot be sent back; None if it can."""
        topic, group = history.topic, self._group
        if not topic:
            return "the message does not say which queue it came from; name a destination with `--to`"
        partition_count = await self._partition_count(topic)
        if partition_count is None:
            return f"{DENIED} {topic!r}"
        if history.partition >= partition_count:
            return f"{topic}-{history.partition} does not exist"
        if self._sources is not None and topic != self._named_topic:
            hint = f"to send them anyway, add `--where topic={topic}`"
            return None if topic in self._sources else f"{topic!r} does not use this dead-letter queue; {hint}"
        if not self._only_group:
            if topic == self._named_topic or await self._reads(topic):
                return None
            return f"group {group!r} does not read topic {topic!r}; to send them anyway, add `--where topic={topic}`"
        if not await self._reads(topic):
            return f"group {group!r} has no queue on topic {topic!r}; for a consumer group, use `--to TOPIC`"
        if topic not in self._start_offsets:
            self._start_offsets[topic] = await self._admin.list_offsets(topic, "earliest")
        return DELETED if history.offset < self._start_offsets[topic][history.partition] else None

    async def _partition_count(self, topic: str) -> int | None:
        """0 for a topic that does not exist, None for one that is hidden from the caller."""
        if topic not in self._partition_counts:
            try:
                self._partition_counts[topic] = len((await self._admin.describe_topic(topic)).partitions)
            except TopicAuthorizationFailed:
                self._partition_counts[topic] = None
            except RequestError:
                self._partition_counts[topic] = 0
        return self._partition_counts[topic]

    async def _reads(self, topic: str) -> bool:
        """Whether the group reads the topic. Only a negative answer needs all coordinators."""
        if self._read_topics is None:
            self._read_topics = await queued_topics(self._admin, self._group, allow_partial=True)
        if topic not in self._read_topics and not self._are_topics_complete:
            if self._read_topics:  # an empty result is already complete
                self._read_topics |= await queued_topics(self._admin, self._group)
            if not self._only_group:
                self._read_topics |= await committed_topics(self._admin, self._group)
            self._are_topics_complete = True
        return topic in self._read_topics
