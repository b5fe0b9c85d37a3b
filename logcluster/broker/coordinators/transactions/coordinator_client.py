"""Calls a transaction's coordinator, to add partitions, groups and queues, or to report refused batches."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.peers import LocalCall, Peers, RemoteCall, RetryPolicy
from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transaction_ports import AddToTransaction, ReportRefusals
from logcluster.model.transactions import RefusalReport, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as public_pb
from logcluster.wire.transaction_identity import transaction_to_message
from logcluster.wire.transaction_records import queue_to_message, refusals_to_message

RETRY_POLICY: Final = RetryPolicy(backoff_ms=20, attempt_timeout_ms=2_000)

Response = TypeVar("Response")


class CoordinatorClient:
    """An `AddToTransaction` that reaches the coordinator on any broker.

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
        is_isolated: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_isolated = is_isolated
        self._topic = topic
        self._local = local
        self._peers = Peers(channels, broker_id=broker_id, clock=clock)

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
        """See `AddToTransaction`. Retriable errors are retried until the timeout, or until this broker is isolated."""

        async def add_locally(attempt_ms: int) -> int:
            return await self._local(
                transaction,
                partitions=partitions,
                groups=groups,
                queues=queues,
                is_announced=is_announced,
                timeout_ms=attempt_ms,
            )

        async def add_remotely(channel: grpc.aio.Channel, attempt_ms: int) -> int:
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
            stub: transactions_pb2_grpc.TransactionCoordinatorServiceAsyncStub
            stub = transactions_pb2_grpc.TransactionCoordinatorServiceStub(channel)
            return (await stub.AddToTransaction(request, timeout=attempt_ms / 1000)).number

        return await self._call(transaction, add_locally, add_remotely, timeout_ms)

    async def report_refusals(self, report: RefusalReport, *, local: ReportRefusals, timeout_ms: int) -> None:
        """See `ReportRefusals`. It is retried like an addition."""

        async def report_remotely(channel: grpc.aio.Channel, attempt_ms: int) -> None:
            request = pb.ReportRefusalsRequest(
                transaction=transaction_to_message(report.transaction),
                refusals=refusals_to_message(report.refusals),
                announced=report.is_announced,
                unauthorized_principal=report.unauthorized_principal,
            )
            stub: transactions_pb2_grpc.TransactionCoordinatorServiceAsyncStub
            stub = transactions_pb2_grpc.TransactionCoordinatorServiceStub(channel)
            await stub.ReportRefusals(request, timeout=attempt_ms / 1000)

        await self._call(
            report.transaction, lambda attempt_ms: local(report, timeout_ms=attempt_ms), report_remotely, timeout_ms
        )

    async def _call(
        self,
        transaction: TransactionIdentity,
        local: LocalCall[Response],
        remote: RemoteCall[Response],
        timeout_ms: int,
    ) -> Response:
        async def locate() -> CoordinatorAddress:
            return self._topic.coordinator_of(transaction.transactional_id)

        return await self._peers.call(
            locate,
            local=local,
            remote=remote,
            policy=RETRY_POLICY,
            timeout_ms=timeout_ms,
            is_retriable=lambda error: error.retriable and not self._is_isolated(),
        )
