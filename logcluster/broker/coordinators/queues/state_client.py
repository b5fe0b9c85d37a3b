"""Reads and writes queue state for partition leaders, on whichever broker has the shard."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeAlias, TypeVar

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.peers import LocalCall, Peers, RetryPolicy
from logcluster.core.coordinators.queues.parts import Part, split_change
from logcluster.core.coordinators.queues.queue_state import name_of, partition_prefix
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import (
    Disconnected,
    FencedQueueState,
    LogClusterError,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueStateChange, StoredQueue
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb, queues_pb2_grpc
from logcluster.wire.queue_records import (
    history_from_message,
    history_to_message,
    progress_from_message,
    progress_to_message,
)

RETRY_POLICY: Final = RetryPolicy(backoff_ms=20, attempt_timeout_ms=2_000, unknown_outcome=Disconnected)

Response = TypeVar("Response")
Stub: TypeAlias = "queues_pb2_grpc.QueueStateServiceAsyncStub"


class QueueStates:
    """The client of the queue state coordinator. Every method retries until it gets a final response or times out.

    A leader reads a queue before it writes, and again after every error of `write`, for as long as it leads. It sends
    one write at a time. Each write has a version one above that of the previous read or write.

    Args:
        local: the shards on this broker.
    """

    def __init__(
        self,
        topic: InternalTopic,
        *,
        local: LocalQueueStates,
        image: Callable[[], MetadataImage],
        broker_id: int,
        channels: Channels,
        clock: Clock,
    ) -> None:
        self._topic = topic
        self._local = local
        self._image = image
        self._peers = Peers(channels, broker_id=broker_id, clock=clock)
        self._clock = clock

    async def locate(self, queues: Sequence[QueuePartitionKey]) -> list[CoordinatorAddress | LogClusterError]:
        """Find the coordinator of each queue, in order. The internal topic is created on first use.

        Raises:
            CoordinatorNotAvailable: the internal topic does not exist and cannot be created now.
        Cancellation: the topic may have been created.
        """
        return await self._topic.locate(queues, name_of)

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        """Read a queue in order to deliver its records. This creates the queue, and fences earlier leaders.

        Args:
            leader_epoch: the epoch in which this broker leads the queue's partition.

        Raises:
            FencedQueueState: a later leader has read the queue.
            LogClusterError: the coordinator is unavailable.
        Cancellation: the read may have taken effect.
        """
        await self._topic.ensure()

        async def remote(stub: Stub, attempt_ms: int) -> StoredQueue:
            request = pb.ReadQueueStateRequest(queue=_queue(queue), leader_epoch=leader_epoch)
            response = await stub.ReadQueueState(request, timeout=attempt_ms / 1000)
            records = [*map(history_from_message, response.records)]
            progress = progress_from_message(response.progress) if response.HasField("progress") else None
            while response.has_more:
                request.version, request.from_offset = response.version, records[-1].offset + 1
                response = await stub.ReadQueueState(request, timeout=attempt_ms / 1000)
                records += map(history_from_message, response.records)
            return StoredQueue(version=response.version, progress=progress, records=tuple(records))

        async def local(attempt_ms: int) -> StoredQueue:
            return await self._local.read(queue, leader_epoch, timeout_ms=attempt_ms)

        return await self._call(name_of(queue), local, remote, timeout_ms=timeout_ms)

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        """Write a change, and return when it is committed.

        Raises:
            FencedQueueState: nothing was written, because a later leader has read the queue or it was deleted. Read it
                again.
            LogClusterError: if it is definite, nothing was written. Otherwise, the change may have been written, or may
                still be until the queue is read again.
        Cancellation: the change may have been written.
        """

        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        ahead, rest = split_change(change)
        parts: list[Part | QueueStateChange] = [*ahead, rest]
        for written_count, part in enumerate(parts):
            try:
                await self._write(queue, leader_epoch, version, part, deadline_ms)
            except LogClusterError as error:
                if written_count and error.definite and not isinstance(error, FencedQueueState):
                    raise Disconnected(f"the queue state was only partly written: {error.message}") from error
                raise

    async def _write(
        self,
        queue: QueuePartitionKey,
        leader_epoch: int,
        version: int,
        change: QueueStateChange | Part,
        deadline_ms: int,
    ) -> None:
        async def remote(stub: Stub, attempt_ms: int) -> None:
            request = pb.WriteQueueStateRequest(
                queue=_queue(queue),
                leader_epoch=leader_epoch,
                version=version,
                progress=None if isinstance(change, Part) else progress_to_message(change.progress),
                records=map(history_to_message, change.records),
                removed_offsets=change.removed_offsets,
            )
            await stub.WriteQueueState(request, timeout=attempt_ms / 1000)

        async def local(attempt_ms: int) -> None:
            if isinstance(change, Part):
                await self._local.write_ahead(queue, leader_epoch, version, change, timeout_ms=attempt_ms)
            else:
                await self._local.write(queue, leader_epoch, version, change, timeout_ms=attempt_ms)

        timeout_ms = max(1, deadline_ms - self._clock.monotonic_ms())
        await self._call(name_of(queue), local, remote, timeout_ms=timeout_ms)

    async def groups_of(self, topic_id: TopicId, partition: int, *, timeout_ms: int) -> list[str]:
        """List the groups that have a queue in a partition, by name, including all that existed before the call.

        Raises:
            LogClusterError: the coordinator is unavailable.
        Cancellation: atomic.
        """
        image = self._image()
        if image.is_loaded and image.topic_by_name(self._topic.name) is None:
            return []  # a leader makes the topic before the first queue begins, and the next leader knows of it
        key = TopicIdPartition(topic_id, partition)

        async def remote(stub: Stub, attempt_ms: int) -> list[str]:
            request = pb.ListPartitionQueuesRequest(topic_id=topic_id, partition=partition)
            return list((await stub.ListPartitionQueues(request, timeout=attempt_ms / 1000)).groups)

        async def local(attempt_ms: int) -> list[str]:
            return await self._local.groups_of(key, timeout_ms=attempt_ms)

        return await self._call(partition_prefix(key), local, remote, timeout_ms=timeout_ms)

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        """Read the progress of a queue on any leader.

        Raises:
            LogClusterError: the coordinator is unavailable.
        Cancellation: atomic.
        """

        async def remote(stub: Stub, attempt_ms: int) -> QueueProgress | None:
            request = pb.PeekQueueProgressRequest(queue=_queue(queue))
            response = await stub.PeekQueueProgress(request, timeout=attempt_ms / 1000)
            return progress_from_message(response.progress) if response.HasField("progress") else None

        async def local(attempt_ms: int) -> QueueProgress | None:
            return await self._local.progress_of(queue, timeout_ms=attempt_ms)

        return await self._call(name_of(queue), local, remote, timeout_ms=timeout_ms)

    def check_available(self, queue: QueuePartitionKey) -> None:
        """Raises CoordinatorNotAvailable if the shard of a queue has no leader in this broker's metadata."""
        if self._topic.exists:
            self._topic.coordinator_of(name_of(queue))

    async def _call(
        self,
        name: str,
        local: LocalCall[Response],
        remote: Callable[[Stub, int], Awaitable[Response]],
        *,
        timeout_ms: int,
    ) -> Response:
        """Send a request to the coordinator of the shard that holds `name`."""

        async def locate() -> CoordinatorAddress:
            return self._topic.coordinator_of(name)

        return await self._peers.call(
            locate,
            local=local,
            remote=lambda channel, attempt_ms: remote(queues_pb2_grpc.QueueStateServiceStub(channel), attempt_ms),
            policy=RETRY_POLICY,
            timeout_ms=timeout_ms,
        )


def _queue(queue: QueuePartitionKey) -> pb.QueuePartition:
    return pb.QueuePartition(group=queue.group, topic_id=queue.topic_id, partition=queue.partition)
