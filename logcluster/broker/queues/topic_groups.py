"""Finds the groups that have a queue in any partition of a topic.

The partitions of one broker share a search for a few seconds. Otherwise its cost would be quadratic.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.state_writer import STATE_TIMEOUT_MS
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.model.ids import TopicId
from logcluster.runtime.fan_out import fan_out

SHARED_MS: Final = 5_000
ASKED_AT_ONCE_MAX: Final = 16


class TopicGroups:
    """The recent searches of one broker."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._searches: dict[tuple[TopicId, int], asyncio.Task[dict[str, int] | None]] = {}
        """By topic and partition count."""

    async def find(self, topic_id: TopicId) -> dict[str, int]:
        """Return the groups, sorted, each with a partition that has its queue. A single partition is not searched.

        Raises:
            CoordinatorNotAvailable: the state of a partition cannot be read.
        Cancellation: atomic.
        """
        topic = self._environment.image().topics.get(topic_id)
        if topic is None or len(topic.partitions) == 1:
            return {}
        key, scope = (topic_id, len(topic.partitions)), self._environment.scope
        if key not in self._searches and not scope.is_closed:
            self._searches[key] = scope.spawn(self._search(*key), name="topic-groups")
        found = None if scope.is_closed else await asyncio.shield(self._searches[key])
        if found is None:
            raise CoordinatorNotAvailable(f"the queues of topic {topic.name!r} cannot be listed")
        return found

    async def _search(self, topic_id: TopicId, count: int) -> dict[str, int] | None:
        ask = partial(self._environment.states.groups_of, topic_id, timeout_ms=STATE_TIMEOUT_MS)
        try:
            found = await fan_out(ask, range(count), limit=ASKED_AT_ONCE_MAX)
        except LogClusterError:
            del self._searches[topic_id, count]
            return None
        asyncio.get_running_loop().call_later(SHARED_MS / 1000, self._searches.__delitem__, (topic_id, count))
        return dict(sorted((group, partition) for partition, groups in enumerate(found) for group in groups))
