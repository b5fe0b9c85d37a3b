"""The methods of the transaction service for prepared transactions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from logcluster.broker.requests.transactions import PreparedRequests, PreparedTransaction
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.coverage import coverage_fields
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.transaction_identity import OUTCOME_FROM_MESSAGE, OUTCOME_TO_MESSAGE

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class PreparedTransactionMethods(transactions_pb2_grpc.TransactionServiceServicer):
    """Methods of the transaction service, which sets `_prepared`."""

    _prepared: PreparedRequests

    async def PrepareTransaction(  # noqa: N802
        self, request: pb.PrepareTransactionRequest, context: Context
    ) -> pb.PrepareTransactionResponse:
        """Put records aside. Cancellation: it may be done."""
        await self._prepared.prepare(
            caller_of(context), request.token, request.records, timeout_ms=remaining_ms(context)
        )
        return pb.PrepareTransactionResponse()

    async def DescribePreparedTransaction(  # noqa: N802
        self, request: pb.DescribePreparedTransactionRequest, context: Context
    ) -> pb.DescribePreparedTransactionResponse:
        """Show one, with its records if they are asked for. Cancellation: atomic."""
        found, records = await self._prepared.describe(
            caller_of(context), request.token, with_records=request.with_records, timeout_ms=remaining_ms(context)
        )
        return pb.DescribePreparedTransactionResponse(transaction=_message(found), records=records)

    async def EndPreparedTransaction(  # noqa: N802
        self, request: pb.EndPreparedTransactionRequest, context: Context
    ) -> pb.EndPreparedTransactionResponse:
        """Decide without appending anything. Cancellation: it may be done."""
        outcome = OUTCOME_FROM_MESSAGE.get(request.outcome)
        await self._prepared.end(caller_of(context), request.token, outcome, timeout_ms=remaining_ms(context))
        return pb.EndPreparedTransactionResponse()

    async def ListPreparedTransactions(  # noqa: N802
        self, request: pb.ListPreparedTransactionsRequest, context: Context
    ) -> pb.ListPreparedTransactionsResponse:
        """List undecided ones that this broker coordinates and the caller may see. Cancellation: atomic."""
        found, coverage = self._prepared.list_undecided(caller_of(context))
        return pb.ListPreparedTransactionsResponse(transactions=map(_message, found), **coverage_fields(coverage))

    async def WatchPreparedTransactions(  # noqa: N802
        self, request: pb.WatchPreparedTransactionsRequest, context: Context
    ) -> AsyncIterator[pb.WatchPreparedTransactionsResponse]:
        """Ask the caller about undecided ones, as long as it listens. Cancellation: a lost connection."""
        async with aclosing(self._prepared.watch(caller_of(context), request.name)) as tokens:  # type: ignore[type-var]
            async for token in tokens:
                yield pb.WatchPreparedTransactionsResponse(token=token)


def _message(transaction: PreparedTransaction) -> pb.PreparedTransaction:
    value = transaction.value
    return pb.PreparedTransaction(
        token=transaction.token,
        outcome=pb.TRANSACTION_OUTCOME_UNSPECIFIED if value.outcome is None else OUTCOME_TO_MESSAGE[value.outcome],
        prepared_ms=value.prepared_ms,
        record_count=value.record_count,
        size_bytes=value.size_bytes,
        asked_count=value.asked_count,
        next_question_ms=transaction.next_question_ms or 0,
    )
