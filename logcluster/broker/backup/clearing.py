"""Deletes the coordinators' state of a standby's topics, so that the import at its promotion replaces that state.

A former primary still has the queue progress, schedules and prepared transactions from before its demotion. Committed
offsets are not cleared: an import overwrites them, and groups that read from the standby keep theirs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.schedules.dispatcher import ScheduleDispatcher
from logcluster.core.coordinators.queues.coordinator import forget_queue
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.restored import discard_prepared
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.standby_topics import require_following, standby_source_of
from logcluster.model.errors import InvalidRequest, NotCoordinator
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import QUEUE_TOPIC, SCHEDULE_TOPIC
from logcluster.model.transactions import is_token
from logcluster.runtime.window import for_each

ENTITIES_AT_ONCE_MAX: Final = 64


class StateClearing:
    """Clears the shards that this broker leads.

    Args:
        runtimes: those of queues, schedules and transactions, by internal topic.
    """

    def __init__(
        self,
        runtimes: Mapping[str, CoordinatorRuntime],
        *,
        schedules: ScheduleDispatcher,
        image: Callable[[], MetadataImage],
    ) -> None:
        self._runtimes = runtimes
        self._schedules = schedules
        self._image = image

    async def clear(self, topic: str, partition: int, standby_source: str, *, timeout_ms: int) -> None:
        """Clear one shard of the state of all topics with this `standby.source`. It may be repeated.

        Raises:
            InvalidRequest: the internal topic has no such state, or no topic has that `standby.source`.
            LogClusterError: as `CoordinatorRuntime.active_shard` and `ScheduleDispatcher.clear`.
        Cancellation: some state may be deleted.
        """
        runtime = self._runtimes.get(topic)
        if runtime is None:
            raise InvalidRequest(f"the topic must be one of {', '.join(self._runtimes)}")
        require_following(self._image(), standby_source)
        shard = runtime.active_shard(partition)
        leader = shard.leader

        # Evaluated for each entity, because the standby may be promoted during the call.
        def is_selected(topic_id: TopicId) -> bool:
            return standby_source_of(self._image().topics.get(topic_id)) == standby_source

        def is_selected_name(name: str) -> bool:
            return standby_source_of(self._image().topic_by_name(name)) == standby_source

        async def clear_entity(name: str) -> None:
            submit = partial(runtime.submit, name, timeout_ms=timeout_ms)
            if topic == QUEUE_TOPIC:
                while is_selected(queue_of(name).topic_id) and await submit(lambda state, *_: forget_queue(state)):
                    pass
            elif is_token(name):
                await submit(lambda entity, *_: discard_prepared(entity, is_selected_name))

        if topic == SCHEDULE_TOPIC:
            await self._schedules.clear(shard, is_selected)
        else:
            await for_each(await runtime.entities(shard), clear_entity, count_max=ENTITIES_AT_ONCE_MAX)
        if runtime.active_shard(partition).leader is not leader:
            raise NotCoordinator("the coordinator changed while its state was being cleared")
