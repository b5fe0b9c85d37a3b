"""The schedule service: records that are delivered to their partition at a later time."""

from __future__ import annotations

from typing import Any

from logcluster.api.deadlines import remaining_ms
from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.schedules import NamedPartition, ScheduleRequests
from logcluster.core.coordinators.schedules.records import (
    id_of,
    time_of,
)
from logcluster.model.errors import LogClusterError
from logcluster.rpc.callers import caller_of
from logcluster.wire.gen.logcluster.v1 import errors_pb2, record_pb2, schedules_pb2 as pb, schedules_pb2_grpc
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class ScheduleServicer(schedules_pb2_grpc.ScheduleServiceServicer):
    """Serves producers and tools. Except for `FindScheduleCoordinators`, this broker must be the coordinator."""

    def __init__(self, requests: ScheduleRequests) -> None:
        self._requests = requests

    async def FindScheduleCoordinators(  # noqa: N802
        self, request: pb.FindScheduleCoordinatorsRequest, context: Context
    ) -> pb.FindScheduleCoordinatorsResponse:
        """Say who keeps what is scheduled for partitions. Cancellation: the internal topic may be made."""
        places = await self._requests.locate(caller_of(context), [_partition(item) for item in request.partitions])
        return pb.FindScheduleCoordinatorsResponse(coordinators=[_place(place) for place in places])

    async def ScheduleRecords(  # noqa: N802
        self, request: pb.ScheduleRecordsRequest, context: Context
    ) -> pb.ScheduleRecordsResponse:
        """Keep records until their time comes. Cancellation: they may be kept."""
        await self._requests.schedule(
            caller_of(context),
            _partition(request.partition),
            request.records,
            size_bytes=request.ByteSize(),
            timeout_ms=remaining_ms(context),
            time_remaining_s=context.time_remaining,
        )
        return pb.ScheduleRecordsResponse()

    async def CancelSchedules(  # noqa: N802
        self, request: pb.CancelSchedulesRequest, context: Context
    ) -> pb.CancelSchedulesResponse:
        """Let records not come; errors are per record. Cancellation: they may be cancelled."""
        errors = await self._requests.cancel(
            caller_of(context), _partition(request.partition), request.schedules, timeout_ms=remaining_ms(context)
        )
        return pb.CancelSchedulesResponse(
            errors=[errors_pb2.ErrorDetail() if error is None else error_detail(error) for error in errors]
        )

    async def ListSchedules(  # noqa: N802
        self, request: pb.ListSchedulesRequest, context: Context
    ) -> pb.ListSchedulesResponse:
        """Show what waits for a partition. Cancellation: atomic."""
        listing = await self._requests.list_schedules(
            caller_of(context),
            _partition(request.partition),
            request.after if request.HasField("after") else None,
            count_max=request.max_records,
            with_records=request.with_records,
            timeout_ms=remaining_ms(context),
        )
        return pb.ListSchedulesResponse(
            records=[
                pb.ScheduledRecord(
                    id=id_of(key),
                    deliver_at_ms=time_of(key),
                    record=record_pb2.Record.FromString(content) if request.with_records else None,
                )
                for key, content in listing.records
            ],
            count=listing.pending_count,
        )


def _partition(message: pb.SchedulePartition) -> NamedPartition:
    return NamedPartition(message.topic, message.partition, message.topic_id)


def _place(place: CoordinatorAddress | LogClusterError) -> pb.ScheduleCoordinator:
    if isinstance(place, LogClusterError):
        return pb.ScheduleCoordinator(error=error_detail(place))
    return pb.ScheduleCoordinator(
        broker_id=place.broker_id, host=place.host, grpc_port=place.grpc_port, lane_port=place.lane_port
    )
