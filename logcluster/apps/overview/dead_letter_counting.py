"""Counts dead letters repeatedly: only in topics that have changed, and only in those that the caller may read."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.core.metadata.group_config import dead_letter_topic
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.queues import QueuePolicy
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from logcluster.apps.overview.snapshot import EndOffset
    from logcluster.client.admin.queue_directory import QueueDirectory
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.client.redrive.values import DeadLetterListing
    from logcluster.runtime.clock import Clock

RECHECK_MS: Final = 60_000
"""How long a count, a permission and the name of a queue's dead-letter topic are reused. Retention changes a count
without moving the end of its topic."""
_TOPIC_SETTING: Final = "queue.dead.letter.topic"

Version = tuple[object, ...]


class DeadLetterCounts(NamedTuple):
    """The counts of the readable topics, and what is missing from them."""

    listings: tuple[DeadLetterListing, ...]
    hidden_topics: frozenset[str]
    hidden_groups: frozenset[str]
    """The queues whose dead-letter topic is among `hidden_topics`."""
    cloud_queues: Mapping[str, str]
    """The SQS dead-letter queue of each queue that has one."""


class DeadLetterCounter:
    """Keeps the counts of all topics whose names start with `dlq.`, and of those that queues are configured with."""

    def __init__(self, client: Client, clock: Clock) -> None:
        self._client = client
        self._clock = clock
        self._topics_of: dict[str, tuple[str, ...]] = {}
        self._readable: dict[str, bool] = {}
        self._counted: dict[str, tuple[Version | None, list[DeadLetterListing]]] = {}
        self._checked_ms = 0
        self._is_expired = True

    def expire(self) -> None:
        """Make the next count reuse nothing."""
        self._is_expired = True

    def versions(
        self,
        topics: Mapping[str, TopicFacts],
        end_offsets: Mapping[Any, EndOffset],
        content_of: Callable[[str], object],
    ) -> dict[str, Version]:
        """Return for each dead-letter topic a value that changes with its count.

        Args:
            content_of: A value that changes with a queue. Messages leave a dead-letter queue without a write to it.
        """
        configured = self._configured()
        return {
            name: (
                topic.topic_id,
                content_of(name),
                *(end_offsets.get((name, one.partition), (None,))[0] for one in topic.partitions),
            )
            for name, topic in topics.items()
            if name.startswith(DEAD_LETTER_TOPICS) or name in configured
        }

    async def count(
        self,
        versions: Mapping[str, Version],
        queue_groups: Collection[str],
        *,
        sees_all: bool,
        directory: QueueDirectory,
    ) -> DeadLetterCounts:
        """Bring the counts up to date.

        Args:
            sees_all: Whether the caller has all permissions. If not, each is asked about before it is used.
        """
        if self._is_expired or self._clock.monotonic_ms() - self._checked_ms >= RECHECK_MS:
            self._is_expired, self._checked_ms = False, self._clock.monotonic_ms()
            self._topics_of, self._readable, self._counted = {}, {}, {}
        for group in queue_groups:
            if directory.name_of(group).protocol == "amqp":
                self._topics_of[group] = directory.dead_letter_queues.get(group, ())
            elif group not in self._topics_of:
                self._topics_of[group] = (await self._ask_topic(group, sees_all=sees_all),)
        names = sorted({*versions, *self._configured()})
        for name in names:
            if name not in self._readable:
                self._readable[name] = sees_all or await self._may_count(name)
            if self._readable[name] and (name not in self._counted or self._counted[name][0] != versions.get(name)):
                self._counted[name] = (
                    versions.get(name),
                    await self._client.dead_letters.groups(topics=[name], directory=directory),
                )
        hidden = frozenset(name for name in names if not self._readable[name])
        return DeadLetterCounts(
            tuple(listing for name in names if name not in hidden for listing in self._counted[name][1]),
            hidden,
            directory.hidden_dead_letters
            | {group for group, own in self._topics_of.items() if hidden.intersection(own)},
            {group: name for group, own in self._topics_of.items() for name in own if name.startswith(TOPIC_PREFIX)},
        )

    def _configured(self) -> set[str]:
        return {name for own in self._topics_of.values() for name in own}

    async def _may_count(self, topic: str) -> bool:
        if topic.startswith(NAMED_QUEUE_PREFIXES) and not await self._may(
            AclOperation.DESCRIBE, ResourceType.GROUP, topic
        ):
            return False
        return await self._may(AclOperation.READ, ResourceType.TOPIC, topic)

    async def _ask_topic(self, group: str, *, sees_all: bool) -> str:
        if sees_all or await self._may(AclOperation.DESCRIBE_CONFIGS, ResourceType.GROUP, group):
            return (await self._client.admin.describe_group_config(group))[_TOPIC_SETTING].value
        return dead_letter_topic(group, QueuePolicy())

    async def _may(self, operation: AclOperation, resource_type: ResourceType, name: str) -> bool:
        return (await self._client.admin.check_acl(operation, resource_type, name)).is_allowed
