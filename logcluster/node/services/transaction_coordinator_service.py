"""The service through which a broker adds its partitions, groups and queues to a transaction."""

from __future__ import annotations

from typing import Any

from logcluster.broker.requests.transactions import TransactionHost
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TOPIC_ID_SIZE_BYTES, TopicId, TopicIdPartition
from logcluster.model.limits import TRANSACTION_PARTICIPANTS_MAX
from logcluster.model.transaction_ports import ReportRefusals
from logcluster.model.transactions import RefusalReport
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.internal.v1 import (
    transactions_pb2 as internal_pb,
    transactions_pb2_grpc as internal,
)
from logcluster.wire.transaction_identity import identity_from_message
from logcluster.wire.transaction_records import queue_from_message, refusals_from_message

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class TransactionCoordinatorServicer(internal.TransactionCoordinatorServiceServicer):
    """Serves brokers that add a participant to a transaction before they write to it. Lane only."""

    def __init__(self, host: TransactionHost, note_refusals: ReportRefusals) -> None:
        self._host = host
        self._note_refusals = note_refusals

    async def AddToTransaction(  # noqa: N802
        self, request: internal_pb.AddToTransactionRequest, context: Context
    ) -> internal_pb.AddToTransactionResponse:
        """Make partitions, groups and queues part of a transaction. Cancellation: they may be part of it."""
        if len(request.partitions) + len(request.groups) + len(request.queues) > TRANSACTION_PARTICIPANTS_MAX:
            raise InvalidRequest(
                f"a transaction may include at most {TRANSACTION_PARTICIPANTS_MAX} partitions, groups and queues"
            )
        topic_ids = {item.topic_id for item in request.partitions} | {item.topic_id for item in request.queues}
        if any(len(topic_id) != TOPIC_ID_SIZE_BYTES for topic_id in topic_ids):
            raise InvalidRequest("the partitions and queues of a transaction must be identified by topic id")
        number = await self._host.add(
            identity_from_message(request.transaction),
            partitions=[
                TopicIdPartition(TopicId(partition.topic_id), partition.partition) for partition in request.partitions
            ],
            groups=list(request.groups),
            queues=[queue_from_message(queue) for queue in request.queues],
            is_announced=request.announced,
            # Its refusal says more than the caller's own impatience.
            timeout_ms=max(1, remaining_ms(context) * 9 // 10),
        )
        return internal_pb.AddToTransactionResponse(number=number)

    async def ReportRefusals(  # noqa: N802
        self, request: internal_pb.ReportRefusalsRequest, context: Context
    ) -> internal_pb.ReportRefusalsResponse:
        """Record that batches of a transaction were refused. Cancellation: it may be recorded."""
        principal = request.unauthorized_principal if request.HasField("unauthorized_principal") else None
        report = RefusalReport(
            identity_from_message(request.transaction),
            refusals_from_message(request.refusals),
            request.announced,
            principal,
        )
        await self._note_refusals(report, timeout_ms=remaining_ms(context))
        return internal_pb.ReportRefusalsResponse()
