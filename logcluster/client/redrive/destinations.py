"""Checks that the copies of a redrive can do no harm in the topic or queue that they enter."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import NamedTuple

from logcluster.client.admin.cluster import Admin
from logcluster.client.redrive import held
from logcluster.client.redrive.values import DeadLetter
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import QueueNotFound, UnknownTopicOrPartition
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import RESOURCE_PREFIXES


class _Room(NamedTuple):
    """What a queue can take without dropping a message."""

    record_count: float = inf
    size_bytes: float = inf
    doubt: str | None = None

    def after(self, size_bytes: int) -> _Room:
        return self._replace(record_count=self.record_count - 1, size_bytes=self.size_bytes - size_bytes)


class Destinations:
    """The destinations of one redrive.

    Args:
        to: the topic for all copies. By default, each returns to its own.
    """

    def __init__(self, admin: Admin, to: str | None) -> None:
        self._admin = admin
        self._to = to
        self._may_write: dict[str, bool] = {}
        self._is_compacted: dict[str, bool] = {}

    async def compaction_obstacle(self, letter: DeadLetter) -> str | None:
        """A copy becomes the newest value of its key. Looking for a newer one first would race with the producers."""
        topic = self._to or letter.history.topic
        if letter.record.key is None or topic.startswith(NAMED_QUEUE_PREFIXES):
            return None
        if topic not in self._is_compacted:
            self._is_compacted[topic] = (await self._admin.describe_topic(topic)).is_compacted
        if not self._is_compacted[topic]:
            return None
        problem = f"topic {topic!r} is compacted, so a copy would replace any newer value of its key"
        return f"{problem}; use --only-group or `--to TOPIC`, or accept that with --allow-loss"

    async def route_obstacle(self, letter: DeadLetter) -> str | None:
        """Brokers remove an AMQP routing key that its writer may not use. The next rejection could then be lost."""
        resource = held.route_of(letter.record, self._to or letter.history.topic)
        if resource is None:
            return None
        if resource not in self._may_write:
            decision = await self._admin.check_acl(AclOperation.WRITE, ResourceType.TOPIC, resource)
            self._may_write[resource] = decision.is_allowed
        if self._may_write[resource]:
            return None
        return f"the copy would lose its routing key, because you may not write to {resource!r}"

    async def without_room(self, batch: Sequence[DeadLetter], only_group: str | None) -> dict[int, str]:
        """Return, by index, the letters that could take a queue over a limit and so push others out."""
        rooms: dict[str, _Room] = {}
        found = {}
        for index, letter in enumerate(batch):
            topic = self._to or letter.history.topic
            room = rooms[topic] if topic in rooms else await self._room(topic, only_group)
            rooms[topic] = room = room.after(len(letter.record.value or b""))
            if room.record_count < 0 or room.size_bytes < 0:
                found[index] = room.doubt or f"the queue in topic {topic!r} could exceed its length limit"
        return found

    async def _room(self, topic: str, only_group: str | None) -> _Room:
        try:
            return await self._known_room(topic, only_group)
        except UnknownTopicOrPartition:
            return _Room()
        except tuple(DENIAL_TYPES.values()):
            if not topic.startswith(RESOURCE_PREFIXES):
                return _Room()  # these rights were never needed for a topic
            doubt = f"the queue may have a length limit; you need describe-configs on topic and group {topic!r}"
            return _Room(record_count=0, doubt=doubt)

    async def _known_room(self, topic: str, only_group: str | None) -> _Room:
        config = {name: one.value for name, one in (await self._admin.describe_config(topic)).items()}
        count_max, size_max = (int(config.get(name, -1)) for name in ("queue.length.max", "queue.bytes.max"))
        if (count_max < 0 and size_max < 0) or only_group not in (None, config["queue.group"]):
            return _Room()
        depth = 0
        with suppress(QueueNotFound):
            facts = await self._admin.queues.describe(config["queue.group"])
            if facts.failures:
                return _Room(record_count=0)
            # The limits apply to each partition, and all copies may go to one. Held records may become ready again.
            depth = max((one.depth for one in facts.partitions if one.topic == topic), default=0)
        # Brokers do not report the size of the unfinished records, so each counts as the largest possible.
        is_dropping = size_max >= 0 and config["queue.overflow"] == "drop-head"
        return _Room(
            record_count=count_max - depth if count_max >= 0 else inf,
            size_bytes=size_max - depth * int(config["max.message.bytes"]) if is_dropping else inf,
        )
