"""The service through which a transaction coordinator completes a transaction on its participants.

It writes markers to partitions, and commits or aborts pending group offsets and accepted queue records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Protocol

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests.markers import MarkerHandler
from logcluster.broker.requests.partitions import check_partition_count
from logcluster.broker.requests.refused_batches import StoredBatches
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.rpc.deadlines import remaining_ms
from logcluster.rpc.interceptors import answered_directly_by
from logcluster.rpc.lane.context import DirectCall
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.status import error_detail
from logcluster.wire.transaction_identity import OUTCOME_FROM_MESSAGE, identity_from_message
from logcluster.wire.transaction_records import queue_from_message, refused_batch_from_message

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class OffsetHost(Protocol):
    """Groups on this broker; see `broker.coordinators.groups.host`."""

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        """Apply or drop what a group holds back for a transaction."""
        ...


class QueueHost(Protocol):
    """Queues on this broker; see `broker.queues.host`."""

    async def end_transaction(
        self, name: QueuePartitionKey, transaction: TransactionIdentity, outcome: Outcome, *, timeout_ms: int
    ) -> None:
        """Finish or give back what was accepted in a transaction."""
        ...


class TransactionParticipantServicer(transactions_pb2_grpc.TransactionParticipantServiceServicer):
    """Serves `TransactionParticipantService` to other brokers."""

    def __init__(
        self, *, markers: MarkerHandler, offsets: OffsetHost, queues: QueueHost, batches: StoredBatches
    ) -> None:
        self._batches = batches
        self._markers = markers
        self._offsets = offsets
        self._queues = queues

    @answered_directly_by("write_markers_directly")
    async def WriteMarkers(  # noqa: N802  # the service's name
        self, request: pb.WriteMarkersRequest, context: Context
    ) -> pb.WriteMarkersResponse:
        """End transactions in partitions led here; errors are per partition.

        Raises:
            InvalidRequest: a marker without an outcome, or too many partitions; nothing was done.
        Cancellation: markers may be written.
        """
        wanted, counts = _read_markers(request)
        return _response(await self._markers.write(wanted, timeout_ms=_commit_timeout_ms(context)), counts)

    def write_markers_directly(
        self, request: pb.WriteMarkersRequest, _caller: Caller, answer: Callable[[pb.WriteMarkersResponse], None]
    ) -> None:
        """As `WriteMarkers`. A task would start after the batches of the next transaction that the same turn reads."""
        wanted, counts = _read_markers(request)
        timeout_ms = _commit_timeout_ms(DirectCall.of(answer))
        self._markers.start(wanted, lambda results: answer(_response(results, counts)), timeout_ms)

    async def EndOffsets(  # noqa: N802  # the service's name
        self, request: pb.EndOffsetsRequest, context: Context
    ) -> pb.EndOffsetsResponse:
        """End a transaction in a group coordinated here.

        Raises:
            InvalidRequest: no outcome is named.
            LogClusterError: as the group's coordinator says.
        Cancellation: it may be done.
        """
        await self._offsets.end_offsets(
            identity_from_message(request.transaction)._replace(number=request.number),
            _outcome(request),
            request.group,
            timeout_ms=remaining_ms(context),
        )
        return pb.EndOffsetsResponse()

    async def EndSettlements(  # noqa: N802  # the service's name
        self, request: pb.EndSettlementsRequest, context: Context
    ) -> pb.EndSettlementsResponse:
        """End a transaction in a queue whose partition is led here.

        Raises:
            InvalidRequest: no outcome is named.
            LogClusterError: the partition is not led here, or the end could not be kept.
        Cancellation: it may be done.
        """
        await self._queues.end_transaction(
            queue_from_message(request.queue),
            identity_from_message(request.transaction),
            _outcome(request),
            timeout_ms=remaining_ms(context),
        )
        return pb.EndSettlementsResponse()

    async def FindBatches(  # noqa: N802  # the service's name
        self, request: pb.FindBatchesRequest, context: Context
    ) -> pb.FindBatchesResponse:
        """See `StoredBatches.has_all`."""
        partition = TopicIdPartition(TopicId(request.partition.topic_id), request.partition.partition)
        batches = list(map(refused_batch_from_message, request.batches))
        return pb.FindBatchesResponse(
            has_all=await self._batches.has_all(identity_from_message(request.transaction), partition, batches)
        )


def _read_markers(request: pb.WriteMarkersRequest) -> tuple[list[tuple[TransactionEnd, TopicIdPartition]], list[int]]:
    """Return the markers, and how many of them each transaction has."""
    wanted: list[tuple[TransactionEnd, TopicIdPartition]] = []
    counts: list[int] = []
    for marker in request.markers:
        end = TransactionEnd(
            marker.producer_id,
            marker.producer_epoch,
            marker.coordinator_epoch,
            _outcome(marker),
            marker.continues,
            marker.number if marker.HasField("number") else None,
        )
        partitions = marker.partitions[:]
        counts.append(len(partitions))
        wanted += [(end, TopicIdPartition(TopicId(item.topic_id), item.partition)) for item in partitions]
    check_partition_count(wanted)
    return wanted, counts


def _commit_timeout_ms(context: Context) -> int:
    """Leave time for the response, which names the partitions that hold the others up."""
    return remaining_ms(context) * 9 // 10


def _response(outcomes: Iterable[LogClusterError | None], counts: Sequence[int]) -> pb.WriteMarkersResponse:
    results = iter(outcomes)
    response = pb.WriteMarkersResponse()
    for count in counts:
        errors = response.markers.add().errors
        for error in islice(results, count):
            if error is None:
                errors.add()
            else:
                errors.append(error_detail(error))
    return response


def _outcome(request: pb.TransactionMarker | pb.EndOffsetsRequest | pb.EndSettlementsRequest) -> Outcome:
    outcome = OUTCOME_FROM_MESSAGE.get(request.outcome)
    if outcome is None:
        raise InvalidRequest("the outcome of a transaction must be commit or abort")
    return outcome
