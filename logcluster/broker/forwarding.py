"""Appends batches of the cluster's own making to partitions, wherever these are led: what was scheduled, dead letters.

A batch carries producer id, epoch and sequence, so that it may be sent again and is there once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.requests.append_batcher import Produced
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, RequestTimedOut, UnknownTopicId
from logcluster.model.ids import Endpoint, TopicId
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_from_detail, error_from_rpc

PAUSE_MS: Final = 50
ATTEMPT_TIMEOUT_MS: Final = 5_000
"""A leader that does not answer for so long may have been followed by another one."""


class Forwarder:
    """See the top of the file.

    Attributes:
        produce: of this broker, once it is built; its own partitions are written without a call.
    """

    def __init__(self, channels: Channels, *, broker_id: int, image: Callable[[], MetadataImage], clock: Clock) -> None:
        self.produce: ProduceHandler | None = None
        self._channels = channels
        self._broker_id = broker_id
        self._image = image
        self._clock = clock

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        """Append a batch at whoever leads the partition, and wait for all in-sync replicas; returns its base offset.

        Args:
            batch: with producer id, epoch and sequence. Sent again, also by another broker, it gets the same answer.

        Raises:
            LogClusterError: that another try would not help, or the time is over. It is definite only if no attempt
                can have appended the batch.
        Cancellation: it may be appended.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        is_in_doubt = False
        while True:
            remaining_ms = max(1, deadline_ms - self._clock.monotonic_ms())
            item = pb.PartitionProduce(topic=topic, topic_id=topic_id, partition=partition, batch=batch)
            try:
                return await self._send_once(item, timeout_ms=min(remaining_ms, ATTEMPT_TIMEOUT_MS))
            except LogClusterError as error:
                is_over = self._clock.monotonic_ms() + PAUSE_MS >= deadline_ms
                is_over = is_over or topic_id in self._image().deleted_topic_ids
                is_in_doubt = is_in_doubt or not error.definite
                if is_over or (error.definite and not error.retriable):
                    if is_in_doubt and error.definite:
                        raise RequestTimedOut(f"the batch may have been appended before: {error.message}") from error
                    raise
            probe("forwarding.sent_again")
            await self._clock.sleep_ms(PAUSE_MS)

    async def _send_once(self, item: pb.PartitionProduce, *, timeout_ms: int) -> int:
        image, topic_id = self._image(), TopicId(item.topic_id)
        registration = image.partition(topic_id, item.partition)
        if registration is None:
            raise UnknownTopicId(f"topic {item.topic!r} is gone, or not known here yet", topic_id=topic_id.hex())
        broker = None if registration.leader_id is None else image.brokers.get(registration.leader_id)
        if broker is None:
            raise LeaderNotAvailable(topic=item.topic, partition=item.partition)
        if broker.broker_id == self._broker_id and self.produce is not None:
            return await _append_here(self.produce, item, timeout_ms=timeout_ms)
        stub: data_pb2_grpc.DataServiceAsyncStub = data_pb2_grpc.DataServiceStub(
            self._channels.channel(Endpoint(broker.host, broker.lane_port))
        )
        # Where nodes do not prove what they are, this one counts as a client; its answers must not be held back.
        request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=timeout_ms, partitions=[item], slows_down=True)
        try:
            response = await stub.Produce(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error
        ack = response.partitions[0]
        if ack.HasField("error"):
            raise error_from_detail(ack.error)
        return ack.base_offset


async def _append_here(produce: ProduceHandler, item: pb.PartitionProduce, *, timeout_ms: int) -> int:
    settled: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    offsets: list[int] = []
    errors: list[LogClusterError] = []

    def report(_part: None, produced: Produced | None, error: LogClusterError | None) -> None:
        if produced is not None:
            offsets.append(produced.base_offset)
        if error is not None:
            errors.append(error)

    def end() -> None:
        if not settled.done():  # nobody waits any more
            settled.set_result(None)

    call = produce.open(THIS_NODE, report, end, acks_all=True, timeout_ms=timeout_ms)
    call.append(item, item.batch, None)
    call.end()
    await settled
    if errors:
        raise errors[0]
    return offsets[0]
