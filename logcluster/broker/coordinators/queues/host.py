"""Routes requests from partition leaders and operators to the queue state shards on this broker."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple, TypeVar

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.coordinators.queues.stored_queues import StoredQueues
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.queues.coordinator import QueueCoordinator
from logcluster.core.coordinators.queues.parts import Part
from logcluster.core.coordinators.queues.queue_state import QueueState, name_of, partition_prefix, queue_of
from logcluster.core.coordinators.queues.records import QueueRecord
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import CoordinatorLoadInProgress, NotCoordinator
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.names import check_group_id
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueRecordState, QueueStateChange, StoredQueue
from logcluster.runtime.clock import Clock
from logcluster.runtime.interval import Interval

SWEEP_TIMEOUT_MS: Final = 10_000

Response = TypeVar("Response")
StateHandler = Callable[[QueueState, int, int], Result[QueueRecord, Response]]


class QueueListing(NamedTuple):
    """A group on a topic, and the partitions whose state is stored here."""

    group: str
    topic: str
    topic_id: TopicId
    partitions: tuple[int, ...]


class LocalQueueStates:
    """The queue state that this broker coordinates.

    Args:
        stored: reads queues that are not in memory.
        sweep_interval_ms: the time between two searches for queues to remove.
    """

    def __init__(
        self,
        coordinator: QueueCoordinator,
        runtime: CoordinatorRuntime,
        *,
        image: Callable[[], MetadataImage],
        clock: Clock,
        stored: StoredQueues,
        sweep_interval_ms: int,
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._image = image
        self._clock = clock
        self._stored = stored
        self.sweep_interval = Interval(clock, sweep_interval_ms)

    # -- leaders of partitions -----------------------------------------------------------------------------------------

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        """Give a leader what there is. Raises: as `QueueCoordinator.read` and `CoordinatorRuntime.submit`."""
        check_group_id(queue.group)
        decide, stored = self._coordinator.read, None
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while stored is None:
            stored = await self._ask(
                queue, lambda state, *now: decide(state, leader_epoch, *now), timeout_ms=self._remaining_ms(deadline_ms)
            )
        return stored

    async def read_on(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, from_offset: int, *, timeout_ms: int
    ) -> tuple[QueueRecordState, ...]:
        """Give histories that belong to what was read. Raises: as `QueueCoordinator.read_on`."""
        decide = self._coordinator.read_on
        return await self._ask(
            queue, lambda state, *now: decide(state, leader_epoch, version, from_offset, *now), timeout_ms=timeout_ms
        )

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        """Keep what a leader says. Raises: as `QueueCoordinator.write` and `CoordinatorRuntime.submit`."""
        decide = self._coordinator.write
        await self._ask(
            queue, lambda state, *now: decide(state, leader_epoch, version, change, *now), timeout_ms=timeout_ms
        )

    async def write_ahead(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, part: Part, *, timeout_ms: int
    ) -> None:
        """Keep a part of the write that comes next. Raises: as `write`."""
        decide = self._coordinator.write_ahead
        await self._ask(
            queue, lambda state, *now: decide(state, leader_epoch, version, part, *now), timeout_ms=timeout_ms
        )

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        """A queue's progress; fences no leader. Raises: as `CoordinatorRuntime.submit`."""
        return await self._ask(queue, self._coordinator.progress_of, timeout_ms=timeout_ms)

    async def _ask(self, queue: QueuePartitionKey, handler: StateHandler[Response], *, timeout_ms: int) -> Response:
        """Let a queue handle a request. No answer, and no refusal, comes from a leader that was deposed unawares."""
        return await self._runtime.submit(name_of(queue), handler, timeout_ms=timeout_ms, is_linearizable=True)

    def _remaining_ms(self, deadline_ms: int) -> int:
        return max(1, deadline_ms - self._clock.monotonic_ms())

    async def groups_of(self, partition: TopicIdPartition, *, timeout_ms: int) -> list[str]:
        """Groups that have a queue in a partition, by name; all that were there before the call.

        Raises:
            LogClusterError: as `CoordinatorRuntime.submit`.
        """
        prefix = partition_prefix(partition)
        shard = self._runtime.shard_of(prefix)
        epoch = shard.epoch
        if shard.state == "loading":
            raise CoordinatorLoadInProgress("the coordinator is still loading its latest state")
        names = await self._names(shard, prefix)
        # Nobody else has led the shard meanwhile when this is committed, in the same epoch.
        await self._runtime.submit(prefix, _nothing, timeout_ms=timeout_ms, is_linearizable=True)
        if epoch is None or shard.epoch != epoch:
            raise NotCoordinator("the queue state of the partition has moved to another coordinator")
        return [queue_of(name).group for name in names]

    # -- people --------------------------------------------------------------------------------------------------------

    async def list_queues(self) -> tuple[list[QueueListing], Coverage]:
        """Queues of which something is kept here, by group and topic, and the shards that they cover.

        Raises:
            LogClusterError: a shard could not be read.
        """
        names, coverage = await self._runtime.list_shards(self._names)
        found: dict[tuple[str, TopicId], list[int]] = {}
        for group, topic_id, index in map(queue_of, names):
            found.setdefault((group, topic_id), []).append(index)
        topics = self._image().topics
        listings = [
            QueueListing(group, topics[topic_id].name, topic_id, tuple(sorted(partitions)))
            for (group, topic_id), partitions in found.items()
            if topic_id in topics  # the others go with the next sweep
        ]
        return sorted(listings), coverage

    async def delete(
        self, group: str, topic_ids: Collection[TopicId] | None, *, timeout_ms: int
    ) -> tuple[int, Coverage]:
        """Delete the state of a group's queues here. Returns the number of partitions, and the shards searched.

        Args:
            topic_ids: None: all.

        Raises:
            NonEmptyGroup: there are workers; those of other partitions may be forgotten.
            CoordinatorLoadInProgress: nothing was done; ask again.
            LogClusterError: as `CoordinatorRuntime.submit`.
        Cancellation: some may be forgotten.
        """
        names, coverage = await self._runtime.list_shards(self._names)
        if coverage.loading:
            raise CoordinatorLoadInProgress("the coordinator is still loading its latest state")
        queues = [queue for queue in map(queue_of, names) if queue.group == group]
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        count = 0
        for queue in queues:
            if topic_ids is None or queue.topic_id in topic_ids:
                await self._delete(queue, deadline_ms)
                count += 1
        return count, coverage

    async def _delete(self, queue: QueuePartitionKey, deadline_ms: int) -> None:
        decide, leader_epoch, is_left = self._coordinator.delete, self._leader_epoch(queue), True
        while is_left:
            is_left = await self._ask(
                queue, lambda state, *now: decide(state, leader_epoch, *now), timeout_ms=self._remaining_ms(deadline_ms)
            )

    def _leader_epoch(self, queue: QueuePartitionKey) -> int | None:
        registration = self._image().partition(queue.topic_id, queue.partition)
        return None if registration is None else registration.leader_epoch

    async def _names(self, shard: Shard, prefix: str = "") -> list[str]:
        """Names of the queues that a shard has, sorted. What is in memory is newer than what is stored."""
        found = {name for name, held in shard.held.items() if held.entity.value is not None}
        async for page in self._stored.pages(shard.partition.topic_id_partition, prefix):
            found.update(queue.name for queue in page)
        for name, held in shard.held.items():
            if held.entity.value is None:
                found.discard(name)
            else:
                found.add(name)
        return sorted(name for name in found if name.startswith(prefix))

    # -- queues that nobody uses ---------------------------------------------------------------------------------------

    async def run_sweeps(self) -> None:
        """Periodically remove the queues of deleted topics, and those without progress, until cancelled."""
        await self._runtime.run_sweeps(self._sweep, interval=self.sweep_interval)

    async def _sweep(self, shard: Shard) -> None:
        decide = self._coordinator.forget_unused
        async for page in self._stored.pages(shard.partition.topic_id_partition):
            wall_ms = expiry_ms(self._clock)
            for name, value in page:
                queue = queue_of(name)
                is_deleted = queue.topic_id in self._image().deleted_topic_ids
                if is_deleted or self._coordinator.is_stale(value, wall_ms):
                    is_left = True
                    while is_left:
                        is_left = await self._ask(
                            queue,
                            lambda state, *now, is_deleted=is_deleted: decide(state, is_deleted, *now),
                            timeout_ms=SWEEP_TIMEOUT_MS,
                        )


def _nothing(_state: QueueState, _now_ms: int, _wall_ms: int) -> Result[Any, None]:
    return Result(response=None)
