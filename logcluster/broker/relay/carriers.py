"""Finds the broker that receives a queue's batches, and sends the batches of many queues to it in one request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import grpc

from logcluster.broker.forwarding import append_locally
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.model.ids import Endpoint, TopicId
from logcluster.model.routing.entries import NamedQueue
from logcluster.wire.gen.logcluster.internal.v1 import light_queues_pb2, light_queues_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import data_pb2, data_pb2_grpc
from logcluster.wire.status import error_from_detail, error_from_rpc, is_connection_refused

ATTEMPT_TIMEOUT_MS: Final = 5_000

Results: TypeAlias = Callable[[Sequence[LogClusterError | None]], None]
"""Receives the result of each batch of a request. It is called once, perhaps before the request returns."""


class LogPartition(NamedTuple):
    """A partition of an ordinary topic, with the topic's `max.message.bytes`."""

    topic: str
    topic_id: bytes
    partition: int
    size_bytes_max: int

    @property
    def owner(self) -> None:
        """It is not in a broker's memory."""


Target: TypeAlias = NamedQueue | LogPartition
"""What the relay publishes to. The names below call both kinds a queue."""


class Address(NamedTuple):
    """Identifies a target in requests, and lets `ProduceCall` take it. A named queue has only partition 0."""

    topic: str
    topic_id: bytes
    partition: int = 0


class Parcel(NamedTuple):
    """One encoded batch and its queue."""

    queue: Target
    address: Address
    data: bytes
    leader_epoch: int | None
    """Set if the batch may already be stored, because a leader in an older epoch would not know that."""


class Destination(NamedTuple):
    """The broker that receives a queue's batches. `epoch` changes whenever attempts in flight may be in vain."""

    broker: BrokerRegistration
    epoch: int


class Carrier(Protocol):
    """Sends batches. Requests to the same broker normally arrive in order."""

    transactional_id: str
    """Empty unless the batches belong to a transaction."""

    def send(self, broker: BrokerRegistration, parcels: Sequence[Parcel], results: Results) -> None:
        """Send one request, for queues that are either all light or all durable."""


def find_destination(image: MetadataImage, queue: Target) -> Destination | None:
    """Return the owner's broker or the partition's leader, or None if there is none."""
    if queue.owner is not None:
        broker = image.brokers.get(queue.owner.broker_id)
        return None if broker is None else Destination(broker, broker.broker_epoch * 2 + broker.is_fenced)
    index = queue.partition if isinstance(queue, LogPartition) else 0
    partition = None if queue.topic_id is None else image.partition(TopicId(queue.topic_id), index)
    if partition is None or partition.leader_id is None:
        return None
    broker = image.brokers.get(partition.leader_id)
    return None if broker is None else Destination(broker, partition.leader_epoch)


def light_name(queue: NamedQueue) -> light_queues_pb2.LightQueueName:
    """Return the message that identifies a light queue."""
    return light_queues_pb2.LightQueueName(virtual_host=queue.virtual_host, name=queue.name, id=queue.id)


class LaneCarrier:
    """Appends to this broker's partitions directly, and reaches other brokers over the lane, without a task.

    Args:
        on_refused: is told of each light queue whose broker refuses connections.
    """

    def __init__(
        self,
        channels: Channels,
        produce: ProduceHandler,
        *,
        broker_id: int,
        transactional_id: str = "",
        on_refused: Callable[[NamedQueue], None] = lambda _: None,
    ) -> None:
        self._on_refused = on_refused
        self.transactional_id = transactional_id
        self._channels = channels
        self._produce = produce
        self._broker_id = broker_id
        self._stubs: dict[tuple[int, bool], tuple[object, Any]] = {}
        """For each broker and kind of queue, a channel and its method."""

    def send(self, broker: BrokerRegistration, parcels: Sequence[Parcel], results: Results) -> None:
        """See `Carrier.send`."""
        is_light = parcels[0].queue.owner is not None
        if not is_light and broker.broker_id == self._broker_id:
            batches = [(address, data, epoch) for _, address, data, epoch in parcels]
            append_locally(
                self._produce,
                batches,
                lambda errors, _: results(errors),
                timeout_ms=ATTEMPT_TIMEOUT_MS,
                transactional_id=self.transactional_id,
            )
            return
        try:
            method = self._method(broker, is_light)
        except LogClusterError as error:
            results([error] * len(parcels))
            return
        request = _light_request(parcels) if is_light else _produce_request(parcels)
        request.transactional_id = self.transactional_id
        call = method(request, timeout=ATTEMPT_TIMEOUT_MS / 1000)
        call.add_done_callback(partial(_report, results, len(parcels), is_light))
        if is_light and broker.is_fenced:
            call.add_done_callback(partial(self._note_refusal, [parcel.queue for parcel in parcels]))

    def _note_refusal(self, queues: Sequence[Target], call: Any) -> None:
        if call.cancelled():
            return
        try:
            call.result()
        except grpc.aio.AioRpcError as error:
            for queue in queues if is_connection_refused(error) else ():
                assert isinstance(queue, NamedQueue)
                self._on_refused(queue)

    def _method(self, broker: BrokerRegistration, is_light: bool) -> Any:
        channel = self._channels.channel(Endpoint(broker.host, broker.lane_port))
        known = self._stubs.get((broker.broker_id, is_light))
        if known is not None and known[0] is channel:
            return known[1]
        method: Any
        if is_light:
            method = light_queues_pb2_grpc.LightQueueServiceStub(channel).PublishToLightQueues
        else:
            method = data_pb2_grpc.DataServiceStub(channel).Produce
        self._stubs[broker.broker_id, is_light] = channel, method
        return method


def _produce_request(parcels: Sequence[Parcel]) -> data_pb2.ProduceRequest:
    # Without authentication between nodes, this broker counts as a client. Quotas must not delay its responses.
    # The leader responds before the call times out, so that one stuck partition does not fail the others.
    request = data_pb2.ProduceRequest(acks=data_pb2.ACKS_ALL, timeout_ms=ATTEMPT_TIMEOUT_MS - 500, slows_down=True)
    for _, (topic, topic_id, partition), data, epoch in parcels:
        # ablation relay-names-leader-epoch: with leader_epoch=None
        request.partitions.add(topic=topic, topic_id=topic_id, partition=partition, batch=data, leader_epoch=epoch)
    return request


def _light_request(parcels: Sequence[Parcel]) -> light_queues_pb2.PublishToLightQueuesRequest:
    request = light_queues_pb2.PublishToLightQueuesRequest()
    for queue, _, data, _ in parcels:
        assert isinstance(queue, NamedQueue)
        request.batches.add(queue=light_name(queue), batch=data)
    return request


def _report(results: Results, count: int, is_light: bool, call: Any) -> None:
    if call.cancelled():
        results([Disconnected("the connection to the broker was closed")] * count)
        return
    try:
        response = call.result()
    except grpc.aio.AioRpcError as error:
        results([error_from_rpc(error)] * count)
        return
    acks = response.acks if is_light else response.partitions
    results([error_from_detail(ack.error) if ack.HasField("error") else None for ack in acks])
