"""Finds out which partitions of a queue have finished the records from before a growth; see `boundary_gate`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.core.metadata.growths import Growth
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint, TopicId
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb, queues_pb2_grpc

ASK_TIMEOUT_MS: Final = 3_000


class Boundaries:
    """Both sides of `QueueBoundaryService`."""

    def __init__(self, queues: LocalQueues, partitions: PartitionFinder, channels: Channels) -> None:
        self._queues, self._partitions, self._channels = queues, partitions, channels

    async def first_unfinished(self, group: str, topic_id: TopicId, growth: int, partitions: list[int]) -> int | None:
        """Remove finished partitions from the list, and return one that is unfinished or unavailable, if any is left.

        Cancellation: atomic.
        """
        while partitions:
            leader_of = self._queues.environment.image().leader_broker
            if (leader := leader_of(topic_id, partitions[0])) is None:
                return partitions[0]
            led = [partition for partition in partitions if leader_of(topic_id, partition) is leader]
            request = pb.CheckBoundaryRequest(group=group, topic_id=topic_id, growth=growth, partitions=led)
            try:
                channel = self._channels.channel(Endpoint(leader.host, leader.lane_port))
                stub: Any = queues_pb2_grpc.QueueBoundaryServiceStub(channel)
                count: int = (await stub.CheckBoundary(request, timeout=ASK_TIMEOUT_MS / 1000)).finished_count
            except (grpc.aio.AioRpcError, LogClusterError):
                count = 0
            finished = set(led[:count])
            partitions[:] = [partition for partition in partitions if partition not in finished]
            if count < len(led):
                return led[count]
        return None

    async def count_finished(self, group: str, topic_id: TopicId, growth: int, partitions: Sequence[int]) -> int:
        """Count the leading partitions of this list that are known to be finished. Cancellation: atomic."""
        environment = self._queues.environment
        topic, count = environment.image().topics.get(topic_id), 0
        if topic is None or not 0 <= growth < len(topic.growths):
            return 0
        deadline_ms = environment.clock.monotonic_ms() + ASK_TIMEOUT_MS // 2
        with suppress(LogClusterError):
            for index in partitions:
                is_late = environment.clock.monotonic_ms() > deadline_ms
                if is_late or not await self._is_finished(group, topic_id, index, topic.growths[growth]):
                    break
                count += 1
        return count

    async def _is_finished(self, group: str, topic_id: TopicId, index: int, growth: Growth) -> bool:
        leadership = self._partitions.partition_by_id(topic_id, index).require_leader()
        replica, epoch = leadership.replica, growth[index]
        if leadership.leader_epoch < epoch:
            return False
        # If the boundary is only in the object store, this is a later offset: the start of the local log.
        end = replica.log.end_offset_for_epoch(epoch - 1)
        if end is None or end.end_offset <= replica.start_offset:
            return True
        queue = await self._queues.existing(group, leadership, timeout_ms=ASK_TIMEOUT_MS)
        if queue is None:
            return False
        core = await queue.require_core(timeout_ms=ASK_TIMEOUT_MS)
        first_offset = min(core.unfinished(0, 1), default=core.read_offset)
        if first_offset < end.end_offset:
            if first_offset >= replica.log.log_start_offset:
                return False
            found = await queue.reader.scan(first_offset, 1, lambda _: True)
            if not found or found[0].batch.cut.header.leader_epoch < epoch:
                return False
        await queue.keep()  # otherwise the next leader could deliver them again
        return True
