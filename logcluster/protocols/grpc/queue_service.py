"""The queue service: worker sessions, and acquiring and settling records.

The error of one partition is returned in its part of the response. The gRPC status applies to the whole call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Final

from logcluster.broker.queues.inspection import DescribedPartition
from logcluster.broker.queues.responses import AcquiredPart, Limits
from logcluster.broker.queues.sessions import HeldRange
from logcluster.broker.requests.fetch import FetchPartition
from logcluster.broker.requests.queues import QueueRequests, checked_ranges
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.core.queues.ended_records import Decision
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRecordState, InvalidRequest, LogClusterError
from logcluster.model.ids import TopicId
from logcluster.model.limits import (
    ANSWER_SIZE_BYTES_DEFAULT,
    FETCH_SIZE_BYTES_MAX,
    QUEUE_TEXT_LENGTH_MAX,
    QUEUE_TRACEBACK_BYTES_MAX,
)
from logcluster.model.printable import truncate_utf8
from logcluster.model.queues import QueueOrder, SettlementKind
from logcluster.model.steps import STEP_COST_MAX, Steps
from logcluster.protocols.grpc.typed_records import add_records, is_typed_format, typed_record
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.rpc.interceptors import DIRECT_PARTS_MAX, TooLargeForOneTurn, answered_directly_by
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.coverage import coverage_fields, coverage_message
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb, queues_pb2_grpc
from logcluster.wire.queue_stalls import stall_to_message
from logcluster.wire.status import error_detail
from logcluster.wire.transaction_identity import transaction_from_message

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent, which also says how much its clients accept."""
RECORDS_DEFAULT: Final = 500
ORDER_NUMBERS: Final[dict[QueueOrder, pb.QueueOrder.ValueType]] = {
    "none": pb.QUEUE_ORDER_NONE,
    "key": pb.QUEUE_ORDER_KEY,
}

_ORDERS: Final[dict[int, QueueOrder]] = {number: order for order, number in ORDER_NUMBERS.items()}
_KINDS: Final[dict[int, SettlementKind]] = {
    pb.SETTLEMENT_KIND_ACCEPT: "accept",
    pb.SETTLEMENT_KIND_RELEASE: "release",
    pb.SETTLEMENT_KIND_REJECT: "reject",
    pb.SETTLEMENT_KIND_RENEW: "renew",
}

_DECISIONS: Final[dict[int, Decision]] = {
    pb.QUEUE_DECISION_RETRY: "retry",
    pb.QUEUE_DECISION_DEAD_LETTER: "dead-letter",
    pb.QUEUE_DECISION_DROP: "drop",
}


class QueueServicer(queues_pb2_grpc.QueueServiceServicer):
    """Serves workers, for the partitions that this broker leads."""

    def __init__(self, requests: QueueRequests, *, turns: LoopBudget) -> None:
        self._requests = requests
        self._turns = turns

    # -- sessions --------------------------------------------------------------------------------------------------

    async def OpenQueueSession(  # noqa: N802
        self, request: pb.OpenQueueSessionRequest, context: Context
    ) -> AsyncIterator[pb.OpenQueueSessionResponse]:
        """Let a worker take part for as long as the stream lasts. Cancellation: the worker is lost."""
        caller = caller_of(context)
        if request.process:  # a session's client id is only displayed; quotas apply to the calls that take records
            caller = caller._replace(client_id=f"{caller.client_id}@{request.process:.255}")
        worker = self._requests.worker(caller, request.group, request.session_id)
        held = (
            (
                TopicId(item.topic_id) if item.topic_id else item.topic,
                item.partition,
                [HeldRange(part.first_offset, part.last_offset, part.delivery_count) for part in item.ranges],
            )
            for item in request.held
        )
        connection = worker.open_session(
            request.topics, _ORDERS.get(request.order), held, has_time_limit=request.has_time_limit
        )
        try:
            await worker.await_start(request.topics)
            while (state := await connection.next_state()) is not None:
                yield pb.OpenQueueSessionResponse(
                    lock_duration_ms=state.lock_duration_ms,
                    is_paused=state.is_paused,
                    time_limit_ms=state.time_limit_ms,
                    stalls=map(stall_to_message, worker.visible_stalls(request.topics, state.stalls)),
                    metadata_offset=state.metadata_offset,
                )
        finally:
            connection.close()

    # -- records ---------------------------------------------------------------------------------------------------

    async def AcquireRecords(  # noqa: N802
        self, request: pb.AcquireRecordsRequest, context: Context
    ) -> pb.AcquireRecordsResponse:
        """Give a worker records. Cancellation: it has none of them."""
        worker = self._requests.worker(caller_of(context), request.group, request.session_id)
        default = getattr(context, "answer_size_bytes_default", ANSWER_SIZE_BYTES_DEFAULT)
        size_bytes = min(request.max_bytes or default, FETCH_SIZE_BYTES_MAX)
        as_records = is_typed_format(request.format)
        if as_records:
            size_bytes = min(size_bytes, ANSWER_SIZE_BYTES_DEFAULT)
        limits = Limits(size_bytes, max(size_bytes, default), as_records)
        parts, _ = await worker.acquire(
            limits, count_max=request.max_records or RECORDS_DEFAULT, wait_ms=request.max_wait_ms
        )
        try:
            return pb.AcquireRecordsResponse(partitions=[await self._encode(part) for part in parts])
        except asyncio.CancelledError:
            worker.give_back(parts)
            raise

    async def _encode(self, part: AcquiredPart) -> pb.AcquiredRecords:
        queue = part.queue
        answer = pb.AcquiredRecords(
            topic=queue.topic,
            topic_id=queue.name.topic_id,
            partition=queue.name.partition,
            batches=part.batches,
            leader_epoch=queue.leadership.leader_epoch,
        )
        for delivery in part.deliveries:
            answer.deliveries.add(
                first_offset=delivery.first_offset,
                last_offset=delivery.last_offset,
                delivery_count=delivery.delivery_count,
                failure_count=delivery.failure_count,
                last_reason=delivery.last_reason,
            )
        if part.records:
            await add_records(answer, part.records, self._turns)
        return answer

    @answered_directly_by("settle_directly")
    async def SettleRecords(  # noqa: N802
        self, request: pb.SettleRecordsRequest, context: Context
    ) -> pb.SettleRecordsResponse:
        """Take what workers say of their records; errors are per partition. Cancellation: it may be kept."""
        future: asyncio.Future[pb.SettleRecordsResponse] = asyncio.get_running_loop().create_future()

        def answer(response: pb.SettleRecordsResponse) -> None:
            if not future.done():
                future.set_result(response)

        await run_in_turns(self._settle(request, caller_of(context), answer), self._turns)
        return await future

    def settle_directly(
        self, request: pb.SettleRecordsRequest, caller: Caller, answer: Callable[[pb.SettleRecordsResponse], None]
    ) -> None:
        """As `SettleRecords`, for a carrier that needs no task per call."""
        if len(request.partitions) > DIRECT_PARTS_MAX:
            raise TooLargeForOneTurn
        for _ in self._settle(request, caller, answer):
            pass

    def _settle(
        self, request: pb.SettleRecordsRequest, caller: Caller, answer: Callable[[pb.SettleRecordsResponse], None]
    ) -> Steps[None]:
        transaction = transaction_from_message(request.transaction) if request.HasField("transaction") else None
        worker = self._requests.worker(caller, request.group, request.session_id, transaction)
        response = pb.SettleRecordsResponse()
        missing = len(request.partitions) + 1

        def end_one(result: pb.PartitionSettlementResult | None, refused: list[Refusal], error: Any) -> None:
            nonlocal missing
            if result is not None and error is not None:
                result.error.CopyFrom(error_detail(error))
            elif result is not None:
                for first_offset, last_offset, reason in refused:
                    detail = error_detail(InvalidRecordState(reason))
                    result.refused.add(first_offset=first_offset, last_offset=last_offset, error=detail)
            missing -= 1
            if not missing:
                answer(response)

        for index, item in enumerate(request.partitions, 1):
            if not index % PARTITIONS_PER_TURN:
                yield STEP_COST_MAX
            result = response.partitions.add()
            try:
                settlements = [_settlement(settlement) for settlement in item.settlements]
                result.leader_epoch = worker.settle(item, settlements, partial(end_one, result))
            except LogClusterError as error:
                end_one(result, [], error)
        if request.end_session:
            worker.end_session()
        end_one(None, [], None)

    # -- people ----------------------------------------------------------------------------------------------------

    async def DescribeQueue(  # noqa: N802
        self, request: pb.DescribeQueueRequest, context: Context
    ) -> pb.DescribeQueueResponse:
        """Show a queue; errors are per partition. Cancellation: atomic."""
        partitions, sessions = await self._requests.describe(
            caller_of(context), request.group, request.topics, timeout_ms=remaining_ms(context)
        )
        return pb.DescribeQueueResponse(
            partitions=[self._describe(item) for item in partitions],
            sessions=[
                pb.QueueSessionDescription(
                    session_id=session.session_id,
                    client_id=session.client_id,
                    host=session.host,
                    in_flight_count=session.in_flight_count,
                    order=ORDER_NUMBERS[session.order],
                )
                for session in sessions
            ],
        )

    def _describe(self, item: DescribedPartition) -> pb.QueuePartitionDescription:
        described = pb.QueuePartitionDescription(
            topic=item.topic,
            partition=item.partition,
            end_offset=item.end_offset,
            oldest_timestamp_ms=item.oldest_timestamp_ms,
            leader_id=self._requests.broker_id,
            stall=None if item.stall is None else stall_to_message(item.stall),
            is_paused=item.is_paused,
            has_receivers=item.has_receivers,
            consumer_count=item.consumer_count,
            long_delivery=None if item.long_delivery is None else pb.LongDelivery(**item.long_delivery._asdict()),
        )
        if item.error is not None:
            described.error.CopyFrom(error_detail(item.error))
        if (queue := item.queue) is not None:
            described.start_offset = queue.start_offset
            described.depth = queue.depth
            described.in_flight_count = queue.in_flight_count
            described.delayed_count = queue.delayed_count
            described.archiving_count = queue.archiving_count
            if queue.blocked_offset is not None:
                described.blocked_offset = queue.blocked_offset
        return described

    async def PeekQueue(self, request: pb.PeekQueueRequest, context: Context) -> pb.PeekQueueResponse:  # noqa: N802
        """Show records of a queue. Cancellation: atomic."""
        item = FetchPartition(request.topic, request.partition, 0)
        records, next_offset = await self._requests.peek(
            caller_of(context),
            request.group,
            item,
            request.from_offset,
            request.max_records,
            first_bytes_max=getattr(context, "answer_size_bytes_default", ANSWER_SIZE_BYTES_DEFAULT),
            timeout_ms=remaining_ms(context),
        )
        response = pb.PeekQueueResponse(next_offset=next_offset)
        for record, description in records:
            response.records.add(
                record=typed_record(record),
                state=description.state,
                delivery_count=description.delivery_count,
                failure_count=description.failure_count,
                last_reason=description.last_reason,
                not_before_ms=description.not_before_ms,
                session_id=description.session_id,
            )
        return response

    async def DecideRecords(  # noqa: N802
        self, request: pb.DecideRecordsRequest, context: Context
    ) -> pb.DecideRecordsResponse:
        """Let an operator say what becomes of records. Cancellation: it may be decided."""
        item, decision = FetchPartition(request.topic, request.partition, 0), _DECISIONS.get(request.decision)
        caller, group, timeout_ms = caller_of(context), request.group, remaining_ms(context)
        if request.decision == pb.QUEUE_DECISION_REQUEUE:
            refused = await self._requests.requeue(
                caller, group, item, request.offsets, request.checksums, timeout_ms=timeout_ms
            )
        else:
            refused = await self._requests.decide(caller, group, item, request.offsets, decision, timeout_ms=timeout_ms)
        response = pb.DecideRecordsResponse()
        hint = "`logcluster queue describe GROUP` shows the progress of the queue"
        for first_offset, last_offset, reason in refused:
            detail = error_detail(InvalidRecordState(reason, hint=hint))
            response.refused.add(first_offset=first_offset, last_offset=last_offset, error=detail)
        return response

    async def PurgeQueue(self, request: pb.PurgeQueueRequest, context: Context) -> pb.PurgeQueueResponse:  # noqa: N802
        """Finish the waiting records of a partition. Cancellation: they may be purged."""
        item = FetchPartition(request.topic, request.partition, 0)
        count = await self._requests.purge(caller_of(context), request.group, item, timeout_ms=remaining_ms(context))
        return pb.PurgeQueueResponse(record_count=count)

    # -- what is kept ----------------------------------------------------------------------------------------------

    async def ListQueues(self, request: pb.ListQueuesRequest, context: Context) -> pb.ListQueuesResponse:  # noqa: N802
        """List the queues whose state this broker keeps and the caller may see. Cancellation: atomic."""
        if request.stalls_only:
            return pb.ListQueuesResponse(stalls=map(stall_to_message, self._requests.stalls(caller_of(context))))
        if request.group:
            found = await self._requests.list_group(caller_of(context), request.group, request.topics)
        else:
            found = await self._requests.list_queues(caller_of(context))
        return pb.ListQueuesResponse(
            queues=[
                pb.QueueListing(
                    group=listing.group, topic=listing.topic, topic_id=listing.topic_id, partitions=listing.partitions
                )
                for listing in found.queues
            ],
            groups_with_workers=found.groups_with_workers,
            hidden_partition_count=found.hidden_partition_count,
            **coverage_fields(found.coverage),
        )

    async def DeleteQueue(  # noqa: N802
        self, request: pb.DeleteQueueRequest, context: Context
    ) -> pb.DeleteQueueResponse:
        """Forget what this broker keeps of a queue. Cancellation: some may be forgotten."""
        count, coverage = await self._requests.delete(
            caller_of(context), request.group, request.topics, timeout_ms=remaining_ms(context)
        )
        return pb.DeleteQueueResponse(partition_count=count, coverage=coverage_message(coverage))

    async def ResetQueue(self, request: pb.ResetQueueRequest, context: Context) -> pb.ResetQueueResponse:  # noqa: N802
        """Restart a queue at an offset. Cancellation: it may be reset."""
        item = FetchPartition(request.topic, request.partition, 0)
        await self._requests.reset(
            caller_of(context), request.group, item, request.start_offset, timeout_ms=remaining_ms(context)
        )
        return pb.ResetQueueResponse()


def _settlement(item: pb.Settlement) -> Settlement:
    """Raises InvalidRequest."""
    kind = _KINDS.get(item.kind)
    if kind is None:
        raise InvalidRequest("a settlement must specify its kind")
    delay_ms = item.delay_ms if item.HasField("delay_ms") else None
    if delay_ms is not None and delay_ms < 0:
        raise InvalidRequest(f"`delay_ms` must not be negative, but is {delay_ms}")
    if item.offsets:
        offsets: Sequence[int] = list(item.offsets)
        if offsets[0] < 0 or offsets != sorted(set(offsets)):
            raise InvalidRequest("the offsets of a settlement must be non-negative, unique and in ascending order")
    else:
        checked_ranges([HeldRange(item.first_offset, item.last_offset, 0)])
        offsets = range(item.first_offset, item.last_offset + 1)
    return Settlement(
        offsets,
        item.delivery_count,
        kind,
        is_returned=item.returned,
        delay_ms=delay_ms,
        error=item.error[:QUEUE_TEXT_LENGTH_MAX],
        reason=item.reason[:QUEUE_TEXT_LENGTH_MAX],
        traceback=item.traceback and truncate_utf8(item.traceback, QUEUE_TRACEBACK_BYTES_MAX),
    )
