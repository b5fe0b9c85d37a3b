"""Carries transaction outcomes to the brokers that lead the participating partitions and queues, or coordinate the
groups.

Participants on this broker are notified without an RPC.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Protocol

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.coordinators.transactions.marker_sender import Marker, PendingMarkers
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests.markers import MarkerHandler
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import BrokerNotAvailable, LeaderNotAvailable, LogClusterError, UnknownServerError
from logcluster.model.ids import Endpoint
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.status import error_from_detail, error_from_rpc
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message
from logcluster.wire.transaction_records import queue_to_message


class Offsets(Protocol):
    """Groups on this broker."""

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        """Apply or drop what a group holds back for a transaction; raises LogClusterError."""
        ...


class Queues(Protocol):
    """Queues in the partitions that this broker leads."""

    async def end_transaction(
        self, name: QueuePartitionKey, transaction: TransactionIdentity, outcome: Outcome, *, timeout_ms: int
    ) -> None:
        """Finish or give back what was accepted in a transaction; raises LogClusterError."""
        ...


class ClusterParticipants:
    """Reaches participants on any broker; see `marker_sender.Participants`.

    Args:
        markers: writes markers to the partitions that this broker leads.
        coordinator_of: returns the coordinator of a group, or raises CoordinatorNotAvailable.
        offsets: the groups that this broker coordinates.
        queues: the queues of the partitions that this broker leads.
    """

    def __init__(
        self,
        channels: Channels,
        *,
        broker_id: int,
        markers: MarkerHandler,
        offsets: Offsets,
        queues: Queues,
        image: Callable[[], MetadataImage],
        coordinator_of: Callable[[str], CoordinatorAddress],
    ) -> None:
        self._offsets = offsets
        self._queues = queues
        self._broker_id = broker_id
        self._markers = markers
        self._channels = channels
        self._image = image
        self._coordinator_of = coordinator_of

    async def write_markers(
        self, broker_id: int, markers: Sequence[Marker], *, timeout_ms: int
    ) -> Sequence[LogClusterError | None]:
        """Ask a broker for markers; one result for each, in order.

        Raises:
            LogClusterError: it did not answer.
        Cancellation: markers may be written.
        """
        if broker_id == self._broker_id:
            return await self._markers.write(
                [(_end(pending), partition) for pending, partition in markers],
                timeout_ms=timeout_ms,
            )
        request = pb.WriteMarkersRequest()
        counts: list[int] = []
        for pending, of_transaction in groupby(markers, itemgetter(0)):
            producer_id, producer_epoch, number = pending.producer
            partitions = request.markers.add(
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                coordinator_epoch=pending.coordinator_epoch,
                outcome=OUTCOME_TO_MESSAGE[pending.outcome],
                continues=pending.continues,
                number=number if pending.keeps_epoch else None,
            ).partitions
            for _, (topic_id, partition) in of_transaction:
                partitions.add(topic_id=topic_id, partition=partition)
            counts.append(len(partitions))
        stub = self._stub_of(broker_id)
        try:
            response = await stub.WriteMarkers(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error
        results = [result.errors for result in response.markers]
        if counts != list(map(len, results)):
            raise UnknownServerError("the response does not have one result for each requested marker")
        # Iterating over a repeated field ends with an exception, which costs more than a slice.
        return [error_from_detail(detail) if detail.code else None for details in results for detail in details[:]]

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        """Ask a group's coordinator to apply or drop the offsets of a transaction.

        Raises:
            LogClusterError: it did not, or did not answer.
        Cancellation: it may have done it.
        """
        coordinator = self._coordinator_of(group)
        if coordinator.broker_id == self._broker_id:
            await self._offsets.end_offsets(transaction, outcome, group, timeout_ms=timeout_ms)
            return
        request = pb.EndOffsetsRequest(
            transaction=transaction_to_message(transaction),
            outcome=OUTCOME_TO_MESSAGE[outcome],
            group=group,
            number=transaction.number,
        )
        try:
            await self._stub(coordinator.host, coordinator.lane_port).EndOffsets(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error

    async def end_settlements(
        self, transaction: TransactionIdentity, outcome: Outcome, queue: QueuePartitionKey, *, timeout_ms: int
    ) -> None:
        """Ask the leader of a queue's partition to finish or give back what was accepted in a transaction.

        Raises:
            LogClusterError: there is none, it did not, or did not answer.
        Cancellation: it may have done it.
        """
        registration = self._image().partition(queue.topic_id, queue.partition)
        if registration is None or registration.leader_id is None:
            raise LeaderNotAvailable(partition=queue.partition)
        if registration.leader_id == self._broker_id:
            await self._queues.end_transaction(queue, transaction, outcome, timeout_ms=timeout_ms)
            return
        request = pb.EndSettlementsRequest(
            transaction=transaction_to_message(transaction),
            outcome=OUTCOME_TO_MESSAGE[outcome],
            queue=queue_to_message(queue),
        )
        try:
            await self._stub_of(registration.leader_id).EndSettlements(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error

    def _stub_of(self, broker_id: int) -> transactions_pb2_grpc.TransactionParticipantServiceAsyncStub:
        """Raises BrokerNotAvailable."""
        broker = self._image().brokers.get(broker_id)
        if broker is None:
            raise BrokerNotAvailable(f"broker {broker_id} is not registered")
        return self._stub(broker.host, broker.lane_port)

    def _stub(self, host: str, lane_port: int) -> transactions_pb2_grpc.TransactionParticipantServiceAsyncStub:
        channel = self._channels.channel(Endpoint(host, lane_port))
        stub: transactions_pb2_grpc.TransactionParticipantServiceAsyncStub
        stub = transactions_pb2_grpc.TransactionParticipantServiceStub(channel)
        return stub


def _end(pending: PendingMarkers) -> TransactionEnd:
    _, producer_id, producer_epoch, number = pending.transaction
    return TransactionEnd(
        producer_id,
        producer_epoch,
        pending.coordinator_epoch,
        pending.outcome,
        pending.continues,
        number if pending.keeps_epoch else None,
    )
