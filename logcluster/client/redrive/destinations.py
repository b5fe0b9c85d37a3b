"""Checks that the copies of a redrive can do no harm in a queue that they enter."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from logcluster.client.admin.cluster import Admin
from logcluster.client.redrive import held
from logcluster.client.redrive.values import DeadLetter
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import QueueNotFound, UnknownTopicOrPartition
from logcluster.model.rights import AclOperation, ResourceType


class Destinations:
    """The destinations of one redrive.

    Args:
        to: the topic for all copies. By default, each returns to its own.
    """

    def __init__(self, admin: Admin, to: str | None) -> None:
        self._admin = admin
        self._to = to
        self._may_write: dict[str, bool] = {}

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

    async def without_room(self, batch: Sequence[DeadLetter]) -> dict[int, str]:
        """Return, by index, the letters that would take a queue over its length limit and so push others out."""
        rooms: dict[str, int | None] = {}
        found = {}
        for index, letter in enumerate(batch):
            topic = self._to or letter.history.topic
            room = rooms[topic] if topic in rooms else await self._room(topic)
            rooms[topic] = None if room is None else room - 1
            if room is not None and room <= 0:
                found[index] = f"the queue in topic {topic!r} has reached its length limit"
        return found

    async def _room(self, topic: str) -> int | None:
        """None if there is no limit, or if the caller may not read it."""
        with suppress(UnknownTopicOrPartition, *DENIAL_TYPES.values()):
            config = await self._admin.describe_config(topic)
            if "queue.length.max" in config and (limit := int(config["queue.length.max"].value)) >= 0:
                try:
                    facts = await self._admin.queues.describe(config["queue.group"].value)
                except QueueNotFound:
                    return limit
                # The limit applies to the ready records of each partition, and all copies may go to one.
                ready = [one.depth - one.in_flight_count for one in facts.partitions if one.topic == topic]
                return 0 if facts.failures else limit - max(ready, default=0)
        return None
