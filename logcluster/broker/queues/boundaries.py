"""Finds out which partitions of a queue have finished the records from before an expansion; see `boundary_gate`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from logcluster.broker.queues.boundary_gate import ASK_TIMEOUT_MS
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.core.metadata.expansions import Boundary
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId


class Boundaries:
    """Serves `QueueBoundaryService`."""

    def __init__(self, queues: LocalQueues, partitions: PartitionFinder) -> None:
        self._queues, self._partitions = queues, partitions

    async def count_finished(self, group: str, topic_id: TopicId, former_count: int, partitions: Sequence[int]) -> int:
        """Count the leading partitions of this list that are known to be finished. Cancellation: atomic."""
        environment = self._queues.environment
        topic, count = environment.image().topics.get(topic_id), 0
        boundaries = [] if topic is None else topic.boundaries
        boundary = next((one for one in boundaries if len(one.positions) == former_count), None)
        if boundary is None:
            return 0
        deadline_ms = environment.clock.monotonic_ms() + ASK_TIMEOUT_MS // 2
        with suppress(LogClusterError):
            for index in partitions:
                is_late = environment.clock.monotonic_ms() > deadline_ms
                if is_late or not await self._is_finished(group, topic_id, index, boundary):
                    break
                count += 1
        return count

    async def _is_finished(self, group: str, topic_id: TopicId, index: int, boundary: Boundary) -> bool:
        leadership = self._partitions.partition_by_id(topic_id, index).require_leader()
        replica, position = leadership.replica, boundary.positions[index]
        if boundary.is_copied:
            end_offset = min(position, replica.log.log_end_offset)  # a standby may have been promoted before it
        elif leadership.leader_epoch < position:
            return False
        else:
            end_offset = replica.log.start_offset_for_epoch(position)
        if end_offset <= replica.start_offset:
            return True
        queue = await self._queues.existing(group, leadership, timeout_ms=ASK_TIMEOUT_MS)
        if queue is None:
            return False
        core = await queue.require_core(timeout_ms=ASK_TIMEOUT_MS)
        first_offset = min(core.unfinished(0, 1), default=core.read_offset)
        if first_offset < end_offset:
            if boundary.is_copied or first_offset >= replica.log.log_start_offset:
                return False
            found = await queue.reader.scan(first_offset, 1, lambda _: True)
            if not found or found[0].batch.cut.header.leader_epoch < position:
                return False
        await queue.keep()  # otherwise the next leader could deliver them again
        return True
