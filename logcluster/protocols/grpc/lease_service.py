"""The lease service: queues without a session, and de-duplication by message ID."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from logcluster.broker.requests.leases import LeasedRecords, LeaseRequests
from logcluster.model.queues import LeaseOutcome
from logcluster.rpc.callers import caller_of
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import leases_pb2 as pb, leases_pb2_grpc
from logcluster.wire.record_messages import fill_record

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""
RECORDS_PER_TURN: Final = 256
RECEIPT_OUTCOMES: Final[dict[LeaseOutcome, pb.ReceiptOutcome.ValueType]] = {
    "done": pb.RECEIPT_OUTCOME_DONE,
    "finished": pb.RECEIPT_OUTCOME_FINISHED,
    "expired": pb.RECEIPT_OUTCOME_EXPIRED,
    "too-long": pb.RECEIPT_OUTCOME_TOO_LONG,
    "invalid": pb.RECEIPT_OUTCOME_INVALID,
}


class LeaseServicer(leases_pb2_grpc.LeaseServiceServicer):
    """Serves clients on every broker."""

    def __init__(self, requests: LeaseRequests, *, turns: LoopBudget) -> None:
        self._requests = requests
        self._turns = turns

    async def ReceiveLeases(  # noqa: N802
        self, request: pb.ReceiveLeasesRequest, context: Context
    ) -> pb.ReceiveLeasesResponse:
        """Lease records, or wait for some. Cancellation: records may be leased."""
        records = await self._requests.receive(caller_of(context), request, context.time_remaining)
        response = pb.ReceiveLeasesResponse()
        await add_leases(response.leases.add, records, self._turns)
        return response

    async def DeleteLeases(  # noqa: N802
        self, request: pb.DeleteLeasesRequest, context: Context
    ) -> pb.DeleteLeasesResponse:
        """Finish leased records. Cancellation: they may be finished."""
        outcomes = await self._requests.delete(caller_of(context), request)
        return pb.DeleteLeasesResponse(outcomes=[RECEIPT_OUTCOMES[outcome] for outcome in outcomes])

    async def ChangeLeases(  # noqa: N802
        self, request: pb.ChangeLeasesRequest, context: Context
    ) -> pb.ChangeLeasesResponse:
        """Set when leases end. Cancellation: they may be changed."""
        outcomes = await self._requests.change(caller_of(context), request)
        return pb.ChangeLeasesResponse(outcomes=[RECEIPT_OUTCOMES[outcome] for outcome in outcomes])

    async def AppendOnce(self, request: pb.AppendOnceRequest, context: Context) -> pb.AppendOnceResponse:  # noqa: N802
        """Append records that are not duplicates. Cancellation: they may be stored."""
        stored = await self._requests.append_once(caller_of(context), request, context.time_remaining)
        return pb.AppendOnceResponse(
            records=[
                pb.StoredRecord(offset=one.offset, timestamp_ms=one.timestamp_ms, is_duplicate=one.is_duplicate)
                for one in stored
            ]
        )


async def add_leases(add: Callable[..., pb.RecordLease], records: LeasedRecords, turns: LoopBudget) -> None:
    """Encode leased records, given the `add` method of a response's field."""
    for start in range(0, len(records), RECORDS_PER_TURN):
        if start:
            await turns.next()
        for leased in records[start : start + RECORDS_PER_TURN]:
            lease = add()  # assigning to a message in place is much faster than building and copying one
            lease.partition, lease.receipt = leased.partition, leased.receipt
            lease.delivery_count, lease.first_delivered_ms = leased.delivery_count, leased.first_delivered_ms
            lease.until_ms, record = leased.until_ms, lease.record
            record.offset, record.timestamp_ms = leased.offset, leased.timestamp_ms
            fill_record(record, leased.key, leased.value, leased.headers)
