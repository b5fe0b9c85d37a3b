"""Refuses to add partitions to a topic while a queue that is ordered by key has unfinished records in it.

More partitions move keys, also between the old partitions (P7). `boundary_gate` orders the records of our own
producers across the change, but Kafka producers ignore the boundary, and standbys and backups lack it.
"""

from __future__ import annotations

from typing import Final

from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.queues.all_queues import AllQueues
from logcluster.broker.queues.environment import Environment
from logcluster.broker.queues.state_writer import STATE_TIMEOUT_MS
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.controller.requests import CreatePartitions
from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.named_queues import is_named_queue_topic, policy_of_group
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidPartitions, LogClusterError
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.runtime.fan_out import fan_out

ASKED_AT_ONCE_MAX: Final = 16


class KeyOrderCheck:
    """Checks requests for more partitions against the queues of the whole cluster."""

    def __init__(self, environment: Environment, queues: AllQueues, ends: EndOffsets, access: Access) -> None:
        self._environment = environment
        self._queues = queues
        self._ends = ends
        self._access = access

    async def check(self, caller: Caller, request: CreatePartitions) -> None:
        """Return if no ordered queue has unfinished records in the topic.

        Raises:
            InvalidPartitions: one has.
            LogClusterError: the state of a queue is unavailable.
        Cancellation: atomic.
        """
        topic = self._environment.image().topic_by_name(request.topic)
        if (
            topic is None
            or request.partitions <= len(topic.partitions)
            or is_named_queue_topic(topic.name, topic.config)
        ):
            return  # the controller refuses it
        if request.if_standby_source:
            return  # a copy follows its source
        for group in await self._ordered_groups(topic):
            if (partition := await self._first_with_records(group, topic)) is not None:
                is_shown = self._access.may(caller, Operation.DESCRIBE_GROUP, group)
                raise InvalidPartitions(
                    f"cannot add partitions to topic {topic.name!r}: {f'queue {group!r}' if is_shown else 'a queue'} "
                    f"is ordered by key and has unfinished records in partition {partition}, which later records of "
                    "their keys would overtake",
                    hint="stop the producers until the workers have finished them, or delete the queue if it is unused",
                )

    async def _ordered_groups(self, topic: TopicImage) -> list[str]:
        states = self._environment.states

        async def groups_of(partition: int) -> list[str]:
            return await states.groups_of(topic.topic_id, partition, timeout_ms=STATE_TIMEOUT_MS)

        async def is_ordered(queue: QueuePartitionKey) -> bool:
            progress = await states.progress_of(queue, timeout_ms=STATE_TIMEOUT_MS)
            return progress is not None and progress.is_ordered

        found = await fan_out(groups_of, range(len(topic.partitions)), limit=ASKED_AT_ONCE_MAX)
        queues = [QueuePartitionKey(group, topic.topic_id, index) for index, own in enumerate(found) for group in own]
        flags = await fan_out(is_ordered, queues, limit=ASKED_AT_ONCE_MAX)
        ordered = {queue.group for queue, flag in zip(queues, flags, strict=True) if flag}
        groups = {queue.group for queue in queues} | {topic.settings.queue_group} - {""}
        image = self._environment.image()
        return sorted(ordered | {group for group in groups if policy_of_group(image, group).is_ordered})

    async def _first_with_records(self, group: str, topic: TopicImage) -> int | None:
        described = (await self._queues.describe(group, [topic.name], timeout_ms=STATE_TIMEOUT_MS)).partitions
        seen_ends: dict[TopicIdPartition, int] = {}
        for index in range(len(topic.partitions)):
            queue = described.get(TopicPartition(topic.name, index))
            if isinstance(queue, LogClusterError):
                raise queue
            if queue is not None and queue.depth:
                return index
            seen_ends[TopicIdPartition(topic.topic_id, index)] = 0 if queue is None else queue.end_offset
        # A depth leaves out the records behind an open transaction, and partitions in which the queue has not begun.
        ends = await self._ends.beyond((key, end_offset + 1) for key, end_offset in seen_ends.items())
        return next((key.partition for key, seen in seen_ends.items() if key not in ends or ends[key] > seen), None)
