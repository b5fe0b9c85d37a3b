"""Keeps the state of queues for the leaders of partitions: here, or with whichever broker has the shard."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeAlias, TypeVar

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.coordinators.queues.parts import Part, split_change
from logcluster.core.coordinators.queues.queue_state import name_of, partition_prefix
from logcluster.core.metadata.feature_levels import QUEUES_LEVEL
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import (
    Disconnected,
    FencedQueueState,
    LogClusterError,
)
from logcluster.model.ids import Endpoint, TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey, QueueProgress, QueueStateChange, StoredQueue
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.internal.v1 import queues_pb2 as pb, queues_pb2_grpc
from logcluster.wire.queue_records import (
    history_from_message,
    history_to_message,
    progress_from_message,
    progress_to_message,
)
from logcluster.wire.status import error_from_rpc

PAUSE_MS: Final = 20
ATTEMPT_MS: Final = 2_000
"""A broker that does not answer for so long is asked again, or another one that has taken over; each time it gets twice
as long."""

Answer = TypeVar("Answer")
Stub: TypeAlias = "queues_pb2_grpc.QueueStateServiceAsyncStub"


class QueueStates:
    """See the top of the file. Every method asks until there is an answer, or the time is over.

    A leader reads a queue before it writes, and again after every error of `write`, for as long as it leads. One
    write at a time: each has a version that is one above that of the read or write before it.

    Args:
        local: what this broker keeps.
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
        self._broker_id = broker_id
        self._channels = channels
        self._clock = clock

    async def locate(self, queues: Sequence[QueuePartitionKey]) -> list[CoordinatorAddress | LogClusterError]:
        """Who keeps these, in their order; makes the internal topic when it is first asked for.

        Raises:
            UnsupportedVersion: some nodes of the cluster do not know queues.
            CoordinatorNotAvailable: there is no internal topic, and it cannot be made now.
        Cancellation: the topic may be made.
        """
        self._image().check_feature_level(QUEUES_LEVEL, "queues")
        return await self._topic.locate(queues, name_of)

    async def read(self, queue: QueuePartitionKey, leader_epoch: int, *, timeout_ms: int) -> StoredQueue:
        """Read a queue, so as to hand its records out; it exists from then on. Earlier leaders can write no more.

        Args:
            leader_epoch: of the queue's partition, which this broker leads.

        Raises:
            FencedQueueState: a later leader has read it.
            UnsupportedVersion: some nodes of the cluster do not know queues.
            LogClusterError: not now.
        Cancellation: as if it was read.
        """
        self._image().check_feature_level(QUEUES_LEVEL, "queues")
        await self._topic.ensure()

        async def ask(stub: Stub, attempt_ms: int) -> StoredQueue:
            request = pb.ReadQueueStateRequest(queue=_queue(queue), leader_epoch=leader_epoch)
            answer = await stub.ReadQueueState(request, timeout=attempt_ms / 1000)
            records = [*map(history_from_message, answer.records)]
            progress = progress_from_message(answer.progress) if answer.HasField("progress") else None
            while answer.has_more:
                request.version, request.from_offset = answer.version, records[-1].offset + 1
                answer = await stub.ReadQueueState(request, timeout=attempt_ms / 1000)
                records += map(history_from_message, answer.records)
            return StoredQueue(version=answer.version, progress=progress, records=tuple(records))

        async def ask_here(attempt_ms: int) -> StoredQueue:
            return await self._local.read(queue, leader_epoch, timeout_ms=attempt_ms)

        return await self._ask(name_of(queue), ask_here, ask, timeout_ms=timeout_ms)

    async def write(
        self, queue: QueuePartitionKey, leader_epoch: int, version: int, change: QueueStateChange, *, timeout_ms: int
    ) -> None:
        """Keep a change; returns when it is committed.

        Raises:
            FencedQueueState: nothing was written; a later leader has read the queue, or it was deleted. Read it again.
            LogClusterError: if it is definite, nothing was written. Otherwise it may be, or may come to be until the
                queue is read again.
        Cancellation: it may be written.
        """

        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        ahead, rest = split_change(change)
        parts: list[Part | QueueStateChange] = [*ahead, rest]
        for written_count, part in enumerate(parts):
            try:
                await self._write(queue, leader_epoch, version, part, deadline_ms)
            except LogClusterError as error:
                if written_count and error.definite and not isinstance(error, FencedQueueState):
                    raise Disconnected(f"written in part: {error.message}") from error
                raise

    async def _write(
        self,
        queue: QueuePartitionKey,
        leader_epoch: int,
        version: int,
        change: QueueStateChange | Part,
        deadline_ms: int,
    ) -> None:
        async def ask(stub: Stub, attempt_ms: int) -> None:
            request = pb.WriteQueueStateRequest(
                queue=_queue(queue),
                leader_epoch=leader_epoch,
                version=version,
                progress=None if isinstance(change, Part) else progress_to_message(change.progress),
                records=map(history_to_message, change.records),
                removed_offsets=change.removed_offsets,
            )
            await stub.WriteQueueState(request, timeout=attempt_ms / 1000)

        async def ask_here(attempt_ms: int) -> None:
            if isinstance(change, Part):
                await self._local.write_ahead(queue, leader_epoch, version, change, timeout_ms=attempt_ms)
            else:
                await self._local.write(queue, leader_epoch, version, change, timeout_ms=attempt_ms)

        timeout_ms = max(1, deadline_ms - self._clock.monotonic_ms())
        await self._ask(name_of(queue), ask_here, ask, timeout_ms=timeout_ms)

    async def groups_of(self, topic_id: TopicId, partition: int, *, timeout_ms: int) -> list[str]:
        """Groups that have a queue in a partition, by name; all that were there before the call.

        Raises:
            LogClusterError: not now.
        Cancellation: atomic.
        """
        image = self._image()
        if image.offset and image.topic_by_name(self._topic.name) is None:
            return []  # a leader makes the topic before the first queue begins, and the next leader knows of it
        key = TopicIdPartition(topic_id, partition)

        async def ask(stub: Stub, attempt_ms: int) -> list[str]:
            request = pb.ListPartitionQueuesRequest(topic_id=topic_id, partition=partition)
            return list((await stub.ListPartitionQueues(request, timeout=attempt_ms / 1000)).groups)

        async def ask_here(attempt_ms: int) -> list[str]:
            return await self._local.groups_of(key, timeout_ms=attempt_ms)

        return await self._ask(partition_prefix(key), ask_here, ask, timeout_ms=timeout_ms)

    async def progress_of(self, queue: QueuePartitionKey, *, timeout_ms: int) -> QueueProgress | None:
        """The progress of a queue that any broker may lead; needs `QUEUE_BEGINNINGS_LEVEL`.

        Raises:
            LogClusterError: not now.
        Cancellation: atomic.
        """

        async def ask(stub: Stub, attempt_ms: int) -> QueueProgress | None:
            request = pb.PeekQueueProgressRequest(queue=_queue(queue))
            response = await stub.PeekQueueProgress(request, timeout=attempt_ms / 1000)
            return progress_from_message(response.progress) if response.HasField("progress") else None

        async def ask_here(attempt_ms: int) -> QueueProgress | None:
            return await self._local.progress_of(queue, timeout_ms=attempt_ms)

        return await self._ask(name_of(queue), ask_here, ask, timeout_ms=timeout_ms)

    async def _ask(
        self,
        name: str,
        ask_here: Callable[[int], Awaitable[Answer]],
        ask: Callable[[Stub, int], Awaitable[Answer]],
        *,
        timeout_ms: int,
    ) -> Answer:
        """Ask who has the shard of `name`, until there is an answer that another try would not change."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        is_in_doubt, attempt_ms_max = False, ATTEMPT_MS
        while True:
            attempt_ms = min(max(1, deadline_ms - self._clock.monotonic_ms()), attempt_ms_max)
            attempt_ms_max *= 2
            try:
                place = self._topic.coordinator_of(name)
                if place.broker_id == self._broker_id:
                    return await ask_here(attempt_ms)
                channel = self._channels.channel(Endpoint(place.host, place.lane_port))
                stub: Stub = queues_pb2_grpc.QueueStateServiceStub(channel)
                try:
                    return await ask(stub, attempt_ms)
                except grpc.aio.AioRpcError as error:
                    raise error_from_rpc(error) from error
            except LogClusterError as error:
                if not error.retriable or self._clock.monotonic_ms() + PAUSE_MS >= deadline_ms:
                    if is_in_doubt and error.definite:
                        # This try was refused, an earlier one may have been carried out.
                        raise Disconnected(f"asked again, and refused: {error.message}") from error
                    raise
                is_in_doubt = is_in_doubt or not error.definite
            await self._clock.sleep_ms(PAUSE_MS)


def _queue(queue: QueuePartitionKey) -> pb.QueuePartition:
    return pb.QueuePartition(group=queue.group, topic_id=queue.topic_id, partition=queue.partition)
