"""The queue state service, through which partition leaders read and write the stored state of their queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from logcluster.core.coordinators.queues.parts import ANSWER_SIZE_BYTES_MAX, Part, take_part
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueRecordState, QueueStateChange, StoredQueue
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb, queues_pb2_grpc
from logcluster.wire.queue_records import (
    history_from_message,
    history_to_message,
    progress_from_message,
    progress_to_message,
)

TOPIC_ID_SIZE_BYTES: Final = 16

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class QueueStateHost(Protocol):
    """The queue state that this broker stores; see `broker.coordinators.queues.host`."""

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        """Give a leader what there is."""
        ...

    async def read_on(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, from_offset: int, *, timeout_ms: int
    ) -> Sequence[QueueRecordState]:
        """Give histories that belong to what was read."""
        ...

    async def write_ahead(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, part: Part, *, timeout_ms: int
    ) -> None:
        """Keep a part of the write that comes next."""
        ...

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        """Keep what a leader says."""
        ...

    async def groups_of(self, partition: TopicIdPartition, *, timeout_ms: int) -> list[str]:
        """Groups that have a queue in a partition."""
        ...

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        """A queue's progress; fences no leader."""
        ...


class QueueStateServicer(queues_pb2_grpc.QueueStateServiceServicer):
    """Serves `QueueStateService` to other brokers."""

    def __init__(self, host: QueueStateHost) -> None:
        self._host = host

    async def ReadQueueState(  # noqa: N802  # the service's name
        self, request: pb.ReadQueueStateRequest, context: Context
    ) -> pb.ReadQueueStateResponse:
        """Give a leader what there is. Cancellation: as if it was read."""
        queue, leader_epoch, timeout_ms = _queue(request.queue), request.leader_epoch, _time_ms(context)
        if request.version:
            version, from_offset = request.version, request.from_offset
            records = await self._host.read_on(queue, leader_epoch, version, from_offset, timeout_ms=timeout_ms)
            stored = StoredQueue(version=version, records=tuple(records))
        else:
            stored = await self._host.read(queue, leader_epoch, timeout_ms=timeout_ms)
        count = take_part(stored.records, size_bytes_max=ANSWER_SIZE_BYTES_MAX)
        return pb.ReadQueueStateResponse(
            version=stored.version,
            progress=None if stored.progress is None else progress_to_message(stored.progress),
            records=map(history_to_message, stored.records[:count]),
            has_more=count < len(stored.records),
        )

    async def WriteQueueState(  # noqa: N802
        self, request: pb.WriteQueueStateRequest, context: Context
    ) -> pb.WriteQueueStateResponse:
        """Keep what a leader says. Cancellation: it may be written."""
        part = Part(tuple(map(history_from_message, request.records)), tuple(request.removed_offsets))
        place = (_queue(request.queue), request.leader_epoch, request.version)
        if request.HasField("progress"):
            progress = progress_from_message(request.progress)
            change = QueueStateChange(progress=progress, records=part.records, removed_offsets=part.removed_offsets)
            await self._host.write(*place, change, timeout_ms=_time_ms(context))
        else:
            await self._host.write_ahead(*place, part, timeout_ms=_time_ms(context))
        return pb.WriteQueueStateResponse()

    async def ListPartitionQueues(  # noqa: N802
        self, request: pb.ListPartitionQueuesRequest, context: Context
    ) -> pb.ListPartitionQueuesResponse:
        """Say which groups have a queue in a partition. Cancellation: atomic."""
        key = TopicIdPartition(_topic_id(request.topic_id), request.partition)
        return pb.ListPartitionQueuesResponse(groups=await self._host.groups_of(key, timeout_ms=_time_ms(context)))

    async def PeekQueueProgress(  # noqa: N802
        self, request: pb.PeekQueueProgressRequest, context: Context
    ) -> pb.PeekQueueProgressResponse:
        """Return a queue's progress without taking the queue over. Cancellation: atomic."""
        progress = await self._host.progress_of(_queue(request.queue), timeout_ms=_time_ms(context))
        return pb.PeekQueueProgressResponse(progress=None if progress is None else progress_to_message(progress))


class QueueBoundaryServicer(queues_pb2_grpc.QueueBoundaryServiceServicer):
    """Serves `QueueBoundaryService` to other brokers; see `Boundaries.count_finished`."""

    def __init__(self, count_finished: Callable[[str, TopicId, int, Sequence[int]], Awaitable[int]]) -> None:
        self._count_finished = count_finished

    async def CheckBoundary(  # noqa: N802
        self, request: pb.CheckBoundaryRequest, context: Context
    ) -> pb.CheckBoundaryResponse:
        """Count the partitions that have reached a boundary. Cancellation: atomic."""
        topic_id = _topic_id(request.topic_id)
        count = await self._count_finished(request.group, topic_id, request.former_count, request.partitions)
        return pb.CheckBoundaryResponse(finished_count=count)


def _time_ms(context: Context) -> int:
    """Its refusal says more than the caller's own impatience."""
    return max(1, remaining_ms(context) * 9 // 10)


def _queue(message: pb.QueuePartition) -> QueuePartitionKey:
    return QueuePartitionKey(message.group, _topic_id(message.topic_id), message.partition)


def _topic_id(topic_id: bytes) -> TopicId:
    if len(topic_id) != TOPIC_ID_SIZE_BYTES:
        raise InvalidRequest("queue partitions must be identified by topic id")
    return TopicId(topic_id)
