"""The data service: produce, fetch, offset and epoch lookups, and producer ids.

The error of one partition is returned in its part of the response. The gRPC status applies to the whole call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sized
from functools import partial
from typing import Any, Final

import grpc

from logcluster.broker.replication.leader_proofs import ProbeRound
from logcluster.broker.requests.fetch import FetchedPartition, FetchHandler, FetchPartition, Part, Write
from logcluster.broker.requests.offsets import OffsetRequests, Position
from logcluster.broker.requests.partitions import check_partition_count, in_turns
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch, ProduceCall
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.replication.read_replica import ClientLocation
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, InvalidRequiredAcks, LogClusterError
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import ANSWER_SIZE_BYTES_DEFAULT, FETCH_SIZE_BYTES_MAX
from logcluster.protocols.grpc.typed_records import TypedRecords, add_records, is_typed_format
from logcluster.rpc.callers import caller_of
from logcluster.rpc.interceptors import DIRECT_PARTS_MAX, TooLargeForOneTurn, answered_directly_by
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, LoopBudget
from logcluster.wire.fetch_answers import FetchedPart, encode_part, join_answer
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent, which also has its clients' default response size."""
PART_ENVELOPE_SIZE_BYTES: Final = 8
"""The protobuf tag and length around one partition's part of a response."""
NO_REPLICA: Final = -1

_IS_ACKS_ALL: Final = {
    pb.ACKS_UNSPECIFIED: True,
    pb.ACKS_ALL: True,
    pb.ACKS_LEADER: False,
    pb.ACKS_NONE: False,
}
_POSITIONS: Final = {
    pb.OFFSET_POSITION_EARLIEST: Position.EARLIEST,
    pb.OFFSET_POSITION_LATEST: Position.LATEST,
    pb.OFFSET_POSITION_MAX_TIMESTAMP: Position.MAX_TIMESTAMP,
}


class DataServicer(data_pb2_grpc.DataServiceServicer):
    """Serves clients for the partitions that this broker leads, and consumers for those that it follows."""

    def __init__(
        self,
        *,
        produce: ProduceHandler,
        fetch: FetchHandler,
        offsets: OffsetRequests,
        producer_ids: ProducerIdRequests,
        turns: LoopBudget,
        quotas: Quotas | None = None,
    ) -> None:
        self._produce = produce
        self._fetch = fetch
        self._offsets = offsets
        self._producer_ids = producer_ids
        self._turns = turns
        self._quotas = quotas

    @answered_directly_by("produce_directly")
    async def Produce(self, request: pb.ProduceRequest, context: Context) -> pb.ProduceResponse:  # noqa: N802
        """Append record batches; the response has one part per partition, in the order of the request.

        Raises:
            InvalidRequiredAcks: the acks value is unknown; nothing was done.
            Overloaded: see `Quotas.producing`.
            InvalidRequest: see `check_partition_count`.
        Cancellation: what was appended stays.
        """
        response, _ = await self.start_produce(request, caller_of(context))
        return await response

    async def start_produce(
        self, request: pb.ProduceRequest, caller: Caller
    ) -> tuple[Awaitable[pb.ProduceResponse], int]:
        """As `Produce`, but returns once the batches are queued, with the future response and the throttle time."""
        future: asyncio.Future[pb.ProduceResponse] = asyncio.get_running_loop().create_future()

        def answer(response: pb.ProduceResponse) -> None:
            if not future.done():
                future.set_result(response)

        call, response = self._open(request, request.partitions, caller, answer)
        for start in range(0, len(request.partitions), PARTITIONS_PER_TURN):
            if start:
                await self._turns.next()
            self._produce.append(call, _batches(request.partitions[start : start + PARTITIONS_PER_TURN], response))
        if self._quotas is not None and self._quotas.is_on:
            self._throttle(self._quotas, request, call, response)
        throttle_ms = response.throttle_ms
        call.end()
        return future, throttle_ms

    def produce_directly(
        self, request: pb.ProduceRequest, caller: Caller, answer: Callable[[pb.ProduceResponse], None]
    ) -> None:
        """As `Produce`, for a transport that needs no task per call, and a request that is quick to parse."""
        items = request.partitions[:]
        if len(items) > DIRECT_PARTS_MAX:
            raise TooLargeForOneTurn
        call, response = self._open(request, items, caller, answer)
        self._produce.append(call, _batches(items, response))
        if self._quotas is not None and self._quotas.is_on:
            self._throttle(self._quotas, request, call, response)
        call.end()

    @staticmethod
    def _throttle(
        quotas: Quotas,
        request: pb.ProduceRequest,
        call: ProduceCall,
        response: pb.ProduceResponse,
    ) -> None:
        """Set the throttle time. Delay the response instead if the client does not throttle itself."""
        throttle_ms = quotas.produced(call.caller, call.size_bytes)
        if throttle_ms:
            response.throttle_ms = throttle_ms
            if not request.slows_down:
                call.on_end = partial(_respond_after_throttle, quotas, call.deadline_ms, response, call.on_end)

    def _open(
        self, request: pb.ProduceRequest, items: Sized, caller: Caller, answer: Callable[[pb.ProduceResponse], None]
    ) -> tuple[ProduceCall, pb.ProduceResponse]:
        acks_all = _IS_ACKS_ALL.get(request.acks)
        if acks_all is None:
            raise InvalidRequiredAcks(acks=request.acks)
        if len(items) > 1:
            check_partition_count(items)
        if self._quotas is not None and self._quotas.is_refusing:
            self._quotas.producing(caller)
        response = pb.ProduceResponse()
        call = self._produce.open(
            caller,
            _refuse,
            partial(answer, response),
            acks_all=acks_all,
            timeout_ms=request.timeout_ms,
            transactional_id=request.transactional_id,
            on_append=_record_position,
        )
        return call, response

    async def Fetch(self, request: pb.FetchRequest, context: Context) -> pb.FetchResponse:  # noqa: N802
        """Read committed records. Cancellation: atomic."""
        parts, throttle_ms = await self.fetch_parts(request, context, self._write_fetched)
        return pb.FetchResponse(partitions=parts, throttle_ms=throttle_ms)

    async def fetch_encoded(self, request: pb.FetchRequest, context: Context) -> bytes:
        """As `Fetch`, but returns the encoded response, so that records are copied once. Cancellation: atomic."""
        parts, throttle_ms = await self.fetch_parts(request, context, self.encode_fetched)
        return join_answer(parts, throttle_ms)

    async def fetch_items(self, request: pb.FetchRequest, context: Context) -> list[FetchPartition]:
        """Decode the partitions of a request."""
        partitions = request.partitions
        check_partition_count(partitions)
        is_committed_only = _is_read_committed(request.isolation)
        client = (
            ClientLocation(request.rack_id, is_external=caller_of(context).is_external) if request.rack_id else None
        )
        if len(partitions) < PARTITIONS_PER_TURN:
            return [_fetch_partition(item, is_committed_only, client) for item in partitions]
        return [_fetch_partition(item, is_committed_only, client) async for item in in_turns(partitions, self._turns)]

    async def fetch_parts(
        self, request: pb.FetchRequest, context: Context, write: Write[Part], items: list[FetchPartition] | None = None
    ) -> tuple[list[Part], int]:
        """Read `items`, by default those of the request. Returns the parts of the response, and the throttle time."""
        if items is None:
            items = await self.fetch_items(request, context)
        size_bytes_default = getattr(context, "answer_size_bytes_default", ANSWER_SIZE_BYTES_DEFAULT)
        if is_strict := request.strict_max_bytes and request.max_bytes > 0:
            size_bytes_default = min(request.max_bytes, FETCH_SIZE_BYTES_MAX)
        fetch = partial(
            self._fetch.fetch,
            caller_of(context),
            items,
            size_bytes_min=request.min_bytes,
            size_bytes_default=size_bytes_default,
            as_records=is_typed_format(request.format),
            is_strict=is_strict,
        )
        wait_ms_max = request.max_wait_ms
        if self._quotas is not None and self._quotas.is_on:
            size_bytes_max = request.max_bytes or size_bytes_default
            return await _fetch_within_quota(
                self._quotas, caller_of(context), fetch, write, size_bytes_max, wait_ms_max
            )
        return await fetch(write, size_bytes_max=request.max_bytes, wait_ms_max=wait_ms_max), 0

    async def _write_fetched(self, fetched: FetchedPartition) -> tuple[pb.PartitionFetch, int]:
        part = pb.PartitionFetch(
            topic=fetched.topic,
            partition=fetched.partition,
            high_watermark=fetched.high_watermark,
            last_stable_offset=fetched.last_stable_offset,
            log_start_offset=fetched.log_start_offset,
            batches=fetched.batches,
            preferred_read_replica=NO_REPLICA
            if fetched.preferred_read_replica is None
            else fetched.preferred_read_replica,
            next_offset=fetched.next_offset,
        )
        for transaction in fetched.aborted:
            part.aborted_transactions.add(producer_id=transaction.producer_id, first_offset=transaction.first_offset)
        if fetched.records:
            await add_records(part, fetched.records, self._turns)
        if fetched.diverging_epoch is not None:
            part.diverging_epoch.leader_epoch, part.diverging_epoch.end_offset = fetched.diverging_epoch
        if fetched.error is not None:
            set_error(part, fetched.error)
        return part, PART_ENVELOPE_SIZE_BYTES + part.ByteSize()

    async def encode_fetched(self, fetched: FetchedPartition) -> tuple[list[bytes], int]:
        """Encode one partition's part without copying its batches. Returns the pieces and their size."""
        batches, fetched.batches = fetched.batches, b""
        part, _ = await self._write_fetched(fetched)
        pieces = encode_part(FetchedPart(part, batches))
        return pieces, sum(map(len, pieces))

    async def ListOffsets(  # noqa: N802
        self, request: pb.ListOffsetsRequest, context: Context
    ) -> pb.ListOffsetsResponse:
        """Find offsets by position or time; errors are per partition. Cancellation: atomic."""
        caller = caller_of(context)
        response, probes = pb.ListOffsetsResponse(), ProbeRound()
        is_committed_only = _is_read_committed(request.isolation)
        check_partition_count(request.partitions)
        async for item in in_turns(request.partitions, self._turns):
            answer = response.partitions.add(topic=item.topic, partition=item.partition)
            try:
                found = await self._offsets.find(
                    caller,
                    item,
                    _offset_query(item),
                    leader_epoch=item.leader_epoch if item.HasField("leader_epoch") else None,
                    is_committed_only=is_committed_only,
                    probes=probes,
                    as_of_ms=item.as_of_ms if item.HasField("as_of_ms") else None,
                )
            except LogClusterError as error:
                set_error(answer, error)
                continue
            if found.offset is not None:
                answer.offset = found.offset
            if found.timestamp_ms is not None:
                answer.timestamp_ms = found.timestamp_ms
            if found.leader_epoch is not None:
                answer.leader_epoch = found.leader_epoch
        return response

    async def GetEpochEndOffsets(  # noqa: N802
        self, request: pb.GetEpochEndOffsetsRequest, context: Context
    ) -> pb.GetEpochEndOffsetsResponse:
        """Return the end offsets of leader epochs (KIP-320); errors are per partition. Cancellation: atomic."""
        caller = caller_of(context)
        response = pb.GetEpochEndOffsetsResponse()
        check_partition_count(request.partitions)
        async for item in in_turns(request.partitions, self._turns):
            answer = response.partitions.add(topic=item.topic, partition=item.partition)
            leader_epoch = item.current_leader_epoch if item.HasField("current_leader_epoch") else None
            try:
                end = self._offsets.end_of_epoch(caller, item, item.leader_epoch, leader_epoch=leader_epoch)
            except LogClusterError as error:
                answer.error.CopyFrom(error_detail(error))
                continue
            if end is not None:
                answer.epoch_end.leader_epoch = end.leader_epoch
                answer.epoch_end.end_offset = end.end_offset
        return response

    async def InitProducerId(  # noqa: N802
        self, request: pb.InitProducerIdRequest, context: Context
    ) -> pb.InitProducerIdResponse:
        """Allocate a producer ID.

        Raises:
            UnsupportedVersion: a transactional id was given.
        """
        producer_id = await self._producer_ids.take(caller_of(context), is_transactional=bool(request.transactional_id))
        return pb.InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)


async def _fetch_within_quota(
    quotas: Quotas,
    caller: Caller,
    fetch: Callable[..., Awaitable[list[tuple[Part, int]]]],
    write: Write[Part],
    size_bytes_max: int,
    wait_ms_max: int,
) -> tuple[list[Part], int]:
    size_bytes_max, wait_ms_max, throttle_ms = await quotas.fetching(caller, size_bytes_max, wait_ms_max)
    if throttle_ms:
        return [], throttle_ms

    async def write_and_measure(fetched: FetchedPartition) -> tuple[tuple[Part, int], int]:
        """Return the part with its size for the quota, which counts only if the response includes it."""
        batches_size_bytes = len(fetched.batches)
        part, size_bytes = await write(fetched)
        counted = 0 if is_internal(fetched.topic) else size_bytes if fetched.records else batches_size_bytes
        return (part, counted), size_bytes

    parts = await fetch(write_and_measure, size_bytes_max=size_bytes_max, wait_ms_max=wait_ms_max)
    return [part for part, _ in parts], quotas.fetched(caller, sum(counted for _, counted in parts))


def serve_fetch_encoded(servicer: DataServicer, lane: LaneServer) -> None:
    """Replace the lane's generated Fetch handler by `fetch_encoded`."""
    handler: Any = grpc.unary_unary_rpc_method_handler(
        servicer.fetch_encoded, request_deserializer=pb.FetchRequest.FromString
    )
    lane.add_registered_method_handlers(pb.DESCRIPTOR.services_by_name["DataService"].full_name, {"Fetch": handler})


def _is_read_committed(isolation: int) -> bool:
    if not pb.ISOLATION_UNSPECIFIED <= isolation <= pb.ISOLATION_READ_COMMITTED:
        raise InvalidRequest(f"unknown isolation level {isolation}", hint="use a value of Isolation")
    return isolation == pb.ISOLATION_READ_COMMITTED


def _offset_query(item: pb.ListOffsetsPartition) -> Position | int:
    if item.WhichOneof("query") == "timestamp_ms":
        return item.timestamp_ms
    position = _POSITIONS.get(item.position)
    if position is None:
        raise InvalidRequest("an offset query must specify a position or a timestamp")
    return position


def _fetch_partition(item: pb.FetchPartition, is_committed_only: bool, client: ClientLocation | None) -> FetchPartition:
    return FetchPartition(
        item.topic,
        item.partition,
        item.fetch_offset,
        item.topic_id,
        item.leader_epoch if item.HasField("leader_epoch") else None,
        item.last_fetched_epoch if item.HasField("last_fetched_epoch") else None,
        item.max_bytes,
        is_committed_only,
        client if client is not None and item.accepts_follower else None,
    )


def _batches(items: list[pb.PartitionProduce], response: pb.ProduceResponse) -> list[IncomingBatch]:
    """Decode partitions of a request, and add their parts to the response."""
    batches, acks = [], response.partitions
    for item in items:
        topic, partition, data = item.topic, item.partition, item.batch  # every access to a field copies it
        ack = acks.add()
        ack.topic, ack.partition = topic, partition
        leader_epoch = item.leader_epoch if item.HasField("leader_epoch") else None
        batch = IncomingBatch(topic, partition, item.topic_id, data, leader_epoch, ack)
        batch.partition_count = item.partition_count
        if not data and item.records.records:
            batch.records = TypedRecords(item.records)
        batches.append(batch)
    return batches


def _respond_after_throttle(
    quotas: Quotas, deadline_ms: int, response: pb.ProduceResponse, answer: Callable[[], None]
) -> None:
    """Respond after the throttle time, or shortly before the deadline."""
    hold_ms = quotas.hold_ms(response.throttle_ms, deadline_ms)
    response.throttle_ms -= hold_ms
    asyncio.get_running_loop().call_later(hold_ms / 1000, answer)


def _record_position(batch: IncomingBatch) -> None:
    ack = batch.part
    ack.base_offset, ack.log_append_time_ms, ack.log_start_offset = batch.position


def _refuse(batch: IncomingBatch, error: LogClusterError) -> None:
    set_error(batch.part, error)


def set_error(answer: pb.PartitionAck | pb.PartitionFetch | pb.PartitionOffset, error: LogClusterError) -> None:
    """Put an error into a partition's response, with the current leader if the error names it."""
    answer.error.CopyFrom(error_detail(error))
    leader_id = error.facts.get("leader_id")
    leader_epoch = error.facts.get("leader_epoch")
    if isinstance(leader_id, int) and isinstance(leader_epoch, int):
        answer.leader.leader_id = leader_id
        answer.leader.leader_epoch = leader_epoch
