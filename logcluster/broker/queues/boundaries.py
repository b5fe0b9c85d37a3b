"""Finds out which partitions of a queue have finished the records from before an expansion; see `boundary_gate`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from logcluster.broker.queues.boundary_gate import ASK_TIMEOUT_MS
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.core.metadata.expansions import Expansion
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId


class Boundaries:
    """Serves `QueueBoundaryService`."""

    def __init__(self, queues: LocalQueues, partitions: PartitionFinder) -> None:
        self._queues, self._partitions = queues, partitions

    async def count_finished(self, group: str, topic_id: TopicId, expansion: int, partitions: Sequence[int]) -> int:
        """Count the leading partitions of this list that are known to be finished. Cancellation: atomic."""
        environment = self._queues.environment
        topic, count = environment.image().topics.get(topic_id), 0
        if topic is None or not 0 <= expansion < len(topic.expansions):
            return 0
        deadline_ms = environment.clock.monotonic_ms() + ASK_TIMEOUT_MS // 2
        with suppress(LogClusterError):
            for index in partitions:
                is_late = environment.clock.monotonic_ms() > deadline_ms
                if is_late or not await self._is_finished(group, topic_id, index, topic.expansions[expansion]):
                    break
                count += 1
        return count

    async def _is_finished(self, group: str, topic_id: TopicId, index: int, expansion: Expansion) -> bool:
        leadership = self._partitions.partition_by_id(topic_id, index).require_leader()
        replica, epoch = leadership.replica, expansion[index]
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
