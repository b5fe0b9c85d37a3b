"""The transaction service, for producers and tools.

The error of one transactional id is returned in its part of the response. The gRPC status applies to the whole
call.
"""

from __future__ import annotations

from typing import Any

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.transactions import (
    PreparedRequests,
    TransactionRequests,
    VisibleTransaction,
    check_id_count,
)
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import (
    InitTransactions,
)
from logcluster.model.errors import LogClusterError
from logcluster.protocols.grpc.prepared_transactions import PreparedTransactionMethods
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.coverage import coverage_fields
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from logcluster.wire.status import error_detail
from logcluster.wire.transaction_identity import OUTCOME_FROM_MESSAGE, identity_from_message

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class TransactionServicer(PreparedTransactionMethods):
    """Serves producers and tools. Except for `FindTransactionCoordinators`, this broker must be the coordinator.

    Args:
        coordinator_id: the id of this broker.
    """

    def __init__(self, requests: TransactionRequests, prepared: PreparedRequests, *, coordinator_id: int) -> None:
        self._requests = requests
        self._prepared = prepared
        self._coordinator_id = coordinator_id

    # -- producers -------------------------------------------------------------------------------------------------

    async def FindTransactionCoordinators(  # noqa: N802
        self, request: pb.FindTransactionCoordinatorsRequest, context: Context
    ) -> pb.FindTransactionCoordinatorsResponse:
        """Say who coordinates ids. Cancellation: the internal topic may be made."""
        places = await self._requests.locate(caller_of(context), list(request.transactional_ids))
        return pb.FindTransactionCoordinatorsResponse(
            coordinators=[_place(name, place) for name, place in zip(request.transactional_ids, places, strict=True)]
        )

    async def InitTransactions(  # noqa: N802
        self, request: pb.InitTransactionsRequest, context: Context
    ) -> pb.InitTransactionsResponse:
        """Let an instance begin or go on. Cancellation: it may have begun."""
        caller = caller_of(context)
        has_latest = request.HasField("producer_id") and request.HasField("producer_epoch")
        producer = await self._requests.init(
            caller,
            InitTransactions(
                transactional_id=request.transactional_id,
                timeout_ms=request.timeout_ms,
                instance_id=request.instance_id,
                resumes=request.resumes,
                latest=ProducerKey(request.producer_id, request.producer_epoch) if has_latest else None,
                is_prepared=request.prepared,
            ),
            timeout_ms=remaining_ms(context),
        )
        records: pb.PreparedRecords | None = None
        if request.prepared:
            records = await self._prepared.records(caller, request.transactional_id, timeout_ms=remaining_ms(context))
        return pb.InitTransactionsResponse(
            producer_id=producer.producer_id, producer_epoch=producer.producer_epoch, records=records
        )

    async def EndTransaction(  # noqa: N802
        self, request: pb.EndTransactionRequest, context: Context
    ) -> pb.EndTransactionResponse:
        """Commit or abort. Cancellation: it may be done."""
        following = await self._requests.end(
            caller_of(context),
            identity_from_message(request.transaction),
            OUTCOME_FROM_MESSAGE.get(request.outcome),
            continues=request.continues,
            timeout_ms=remaining_ms(context),
        )
        return pb.EndTransactionResponse(producer_id=following.producer_id, producer_epoch=following.producer_epoch)

    # -- people ----------------------------------------------------------------------------------------------------

    async def ListTransactions(  # noqa: N802
        self, request: pb.ListTransactionsRequest, context: Context
    ) -> pb.ListTransactionsResponse:
        """List the ids that this broker coordinates and the caller may see. Cancellation: atomic."""
        listings, coverage = await self._requests.list_transactions(caller_of(context), list(request.states) or None)
        return pb.ListTransactionsResponse(
            transactions=[
                pb.TransactionListing(
                    transactional_id=listing.transactional_id,
                    state=listing.state,
                    producer_id=listing.producer.producer_id,
                    producer_epoch=listing.producer.producer_epoch,
                    started_ms=listing.started_ms,
                    open_ms=listing.open_ms,
                )
                for listing in listings
            ],
            **coverage_fields(coverage),
        )

    async def DescribeTransactions(  # noqa: N802
        self, request: pb.DescribeTransactionsRequest, context: Context
    ) -> pb.DescribeTransactionsResponse:
        """Show ids; errors are per id. Cancellation: atomic."""
        check_id_count(request.transactional_ids)
        answers: list[pb.TransactionDescription] = []
        for transactional_id in request.transactional_ids:
            try:
                found = await self._requests.describe(
                    caller_of(context), transactional_id, refuses_if_hidden=True, timeout_ms=remaining_ms(context)
                )
                answers.append(self._description(found))
            except LogClusterError as error:
                answers.append(pb.TransactionDescription(transactional_id=transactional_id, error=error_detail(error)))
        return pb.DescribeTransactionsResponse(transactions=answers)

    def _description(self, found: VisibleTransaction) -> pb.TransactionDescription:
        description, listing = found.description, found.description.listing
        return pb.TransactionDescription(
            transactional_id=listing.transactional_id,
            state=listing.state,
            producer_id=listing.producer.producer_id,
            producer_epoch=listing.producer.producer_epoch,
            started_ms=listing.started_ms,
            open_ms=listing.open_ms,
            timeout_ms=description.timeout_ms,
            partitions=[
                pb.TransactionPartition(
                    topic=found.topic_names.get(key.topic_id, ""),
                    topic_id=key.topic_id,
                    partition=key.partition,
                )
                for key in description.partitions
            ],
            groups=description.groups,
            queues=[
                pb.TransactionQueue(
                    group=queue.group,
                    topic=found.topic_names.get(queue.topic_id, ""),
                    topic_id=queue.topic_id,
                    partition=queue.partition,
                )
                for queue in description.queues
            ],
            last_outcome=description.last_outcome,
            last_reason=description.last_reason,
            coordinator_id=self._coordinator_id,
            hidden_count=found.hidden_count,
        )

    async def AbortTransaction(  # noqa: N802
        self, request: pb.AbortTransactionRequest, context: Context
    ) -> pb.AbortTransactionResponse:
        """Abort an open transaction from outside. Cancellation: it may be done."""
        epoch = request.producer_epoch if request.HasField("producer_epoch") else None
        await self._requests.abort(
            caller_of(context), request.transactional_id, epoch, timeout_ms=remaining_ms(context)
        )
        return pb.AbortTransactionResponse()


def _place(transactional_id: str, place: CoordinatorAddress | LogClusterError) -> pb.TransactionCoordinator:
    if isinstance(place, LogClusterError):
        return pb.TransactionCoordinator(transactional_id=transactional_id, error=error_detail(place))
    return pb.TransactionCoordinator(
        transactional_id=transactional_id,
        broker_id=place.broker_id,
        host=place.host,
        grpc_port=place.grpc_port,
        lane_port=place.lane_port,
        topic=place.topic,
        partition=place.partition,
        leader_epoch=place.leader_epoch,
    )
