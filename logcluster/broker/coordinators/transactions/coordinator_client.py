"""Asks the coordinator of a transaction, wherever it is, to add participants: an `AddToTransaction`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.metadata.controller_client import Channels
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import AddToTransaction, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as public_pb
from logcluster.wire.status import error_from_rpc
from logcluster.wire.transaction_identity import transaction_to_message
from logcluster.wire.transaction_records import queue_to_message

PAUSE_MS: Final = 20


class CoordinatorClient:
    """See the top of the file.

    Args:
        local: the coordinator on this broker.
    """

    def __init__(
        self,
        topic: InternalTopic,
        *,
        local: AddToTransaction,
        broker_id: int,
        channels: Channels,
        clock: Clock,
    ) -> None:
        self._topic = topic
        self._local = local
        self._broker_id = broker_id
        self._channels = channels
        self._clock = clock

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        """Ask until there is an answer that another try would not change, or the time is over."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        request = pb.AddToTransactionRequest(
            transaction=transaction_to_message(transaction),
            partitions=[
                public_pb.TransactionPartition(topic_id=partition.topic_id, partition=partition.partition)
                for partition in partitions
            ],
            groups=groups,
            queues=map(queue_to_message, queues),
            announced=is_announced,
        )
        while True:
            remaining_ms = max(1, deadline_ms - self._clock.monotonic_ms())
            try:
                place = self._topic.coordinator_of(transaction.transactional_id)
                if place.broker_id == self._broker_id:
                    return await self._local(
                        transaction,
                        partitions=partitions,
                        groups=groups,
                        queues=queues,
                        is_announced=is_announced,
                        timeout_ms=remaining_ms,
                    )
                return await self._send(place, request, timeout_ms=remaining_ms)
            except LogClusterError as error:
                if not error.retriable or self._clock.monotonic_ms() + PAUSE_MS >= deadline_ms:
                    raise
            await self._clock.sleep_ms(PAUSE_MS)

    async def _send(self, place: CoordinatorAddress, request: pb.AddToTransactionRequest, *, timeout_ms: int) -> int:
        channel = self._channels.channel(Endpoint(place.host, place.lane_port))
        stub: transactions_pb2_grpc.TransactionCoordinatorServiceAsyncStub
        stub = transactions_pb2_grpc.TransactionCoordinatorServiceStub(channel)
        try:
            response = await stub.AddToTransaction(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error
        return response.number
