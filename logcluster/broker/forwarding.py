"""Appends batches that the cluster itself produces, such as scheduled records and dead letters, to any partition.

Each batch carries a producer ID, epoch and sequence number, so a retry does not duplicate it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.broker.requests.partitions import NamesPartition
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_from_detail

RETRY_POLICY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=5_000)


class Forwarder:
    """Sends a batch to the leader of its partition.

    Args:
        produce: the handler of this broker. Local partitions are written without an RPC.
    """

    def __init__(
        self,
        channels: Channels,
        *,
        broker_id: int,
        image: Callable[[], MetadataImage],
        clock: Clock,
        produce: ProduceHandler,
    ) -> None:
        self._produce = produce
        self._peers = Peers(channels, broker_id=broker_id, clock=clock)
        self._image = image

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        """Append a batch, wait for all in-sync replicas, and return its base offset.

        Args:
            batch: must have a producer ID, epoch and sequence number. A duplicate returns the original offset, even if
                another broker sends it.

        Raises:
            LogClusterError: the error is permanent, or the timeout expired. It is definite only if no attempt can have
                appended the batch.
        Cancellation: the batch may have been appended.
        """
        item = pb.PartitionProduce(topic=topic, topic_id=topic_id, partition=partition, batch=batch)

        def is_retriable(error: LogClusterError) -> bool:
            return (error.retriable or not error.definite) and topic_id not in self._image().deleted_topic_ids

        return await self._peers.call(
            partial(self._address, item),
            local=partial(_append_and_wait, self._produce, item),
            remote=partial(_append_remotely, item),
            policy=RETRY_POLICY,
            timeout_ms=timeout_ms,
            is_retriable=is_retriable,
            on_retry=lambda: probe("forwarding.sent_again"),
        )

    async def _address(self, item: pb.PartitionProduce) -> BrokerRegistration:
        """Find the leader and name its epoch, so that no attempt reaches an older leader than the previous one did.

        A deposed leader would report a sequence gap, and the caller would send a stored batch under a new producer ID.
        """
        image, topic_id = self._image(), TopicId(item.topic_id)
        if (registration := image.partition(topic_id, item.partition)) is not None:
            item.leader_epoch = registration.leader_epoch
        return find_leader(image, item.topic, topic_id, item.partition)


def find_leader(image: MetadataImage, topic: str, topic_id: TopicId, partition: int) -> BrokerRegistration:
    """Return the broker that leads a partition. Raises `UnknownTopicId` or `LeaderNotAvailable`."""
    if image.partition(topic_id, partition) is None:
        raise UnknownTopicId(f"topic {topic!r} was deleted or is not yet known to this broker", topic_id=topic_id.hex())
    broker = image.leader_broker(topic_id, partition)
    if broker is None:
        raise LeaderNotAvailable(topic=topic, partition=partition)
    return broker


def relayed(error: LogClusterError, topic: str) -> LogClusterError:
    """Return an error about a topic that exists. Callers would give up on one that a broker has only not heard of."""
    if isinstance(error, UnknownTopicOrPartition | UnknownTopicId):
        return LeaderNotAvailable(f"a leader does not know a partition of topic {topic!r}", topic=topic)
    return error


async def _append_remotely(item: pb.PartitionProduce, channel: grpc.aio.Channel, timeout_ms: int) -> int:
    stub: data_pb2_grpc.DataServiceAsyncStub = data_pb2_grpc.DataServiceStub(channel)
    # Without authentication between nodes, this broker counts as a client. Quotas must not delay its responses.
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=timeout_ms, partitions=[item], slows_down=True)
    ack = (await stub.Produce(request, timeout=timeout_ms / 1000)).partitions[0]
    if ack.HasField("error"):
        raise error_from_detail(ack.error)
    return ack.base_offset


async def _append_and_wait(produce: ProduceHandler, item: pb.PartitionProduce, timeout_ms: int) -> int:
    offset: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def end(errors: Sequence[LogClusterError | None], offsets: Sequence[int]) -> None:
        if offset.done():  # the caller was cancelled
            return
        if errors[0] is None:
            offset.set_result(offsets[0])
        else:
            offset.set_exception(errors[0])

    append_locally(produce, [(item, item.batch, item.leader_epoch)], end, timeout_ms=timeout_ms)
    return await offset


def append_locally(
    produce: ProduceHandler,
    batches: Sequence[tuple[NamesPartition, bytes, int | None]],
    on_end: Callable[[Sequence[LogClusterError | None], Sequence[int]], None],
    *,
    timeout_ms: int,
    transactional_id: str = "",
) -> None:
    """Append batches to partitions that this broker leads, with its own rights and `acks=all`.

    Args:
        batches: the partition, data and expected leader epoch of each batch.
        on_end: receives the error and the base offset of each batch, possibly before this function returns.
    """
    errors: list[LogClusterError | None] = [None] * len(batches)
    incoming = [
        IncomingBatch(
            item.topic,
            item.partition,
            item.topic_id,
            data,
            # ablation forwarder-names-leader-epoch: None
            leader_epoch,
            index,
        )
        for index, (item, data, leader_epoch) in enumerate(batches)
    ]

    def note_error(batch: IncomingBatch, error: LogClusterError) -> None:
        errors[batch.part] = error

    def end() -> None:
        on_end(errors, [batch.position[0] for batch in incoming])

    call = produce.open(
        THIS_NODE, note_error, end, acks_all=True, timeout_ms=timeout_ms, transactional_id=transactional_id
    )
    produce.append(call, incoming)
    call.end()
