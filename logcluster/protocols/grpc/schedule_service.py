"""The schedule service: records that are delivered to their partition at a later time, once or repeatedly."""

from __future__ import annotations

from typing import Any

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.recurring_schedules import NEXT_TIMES_COUNT, RecurringRequests, ScheduleState
from logcluster.broker.requests.schedules import NamedPartition, ScheduleRequests
from logcluster.core.coordinators.schedules.records import (
    id_of,
    time_of,
)
from logcluster.model.errors import LogClusterError
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.v1 import errors_pb2, record_pb2, schedules_pb2 as pb, schedules_pb2_grpc
from logcluster.wire.schedule_records import MISSED_NUMBERS
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class ScheduleServicer(schedules_pb2_grpc.ScheduleServiceServicer):
    """Serves producers and tools. Except for the two lookups, this broker must be the coordinator."""

    def __init__(self, requests: ScheduleRequests, recurring: RecurringRequests) -> None:
        self._recurring = recurring
        self._requests = requests

    async def FindScheduleCoordinators(  # noqa: N802
        self, request: pb.FindScheduleCoordinatorsRequest, context: Context
    ) -> pb.FindScheduleCoordinatorsResponse:
        """Say who keeps what is scheduled for partitions. Cancellation: the internal topic may be made."""
        places = await self._requests.locate(
            caller_of(context), [_partition(item) for item in request.partitions], existing_only=request.existing_only
        )
        return pb.FindScheduleCoordinatorsResponse(coordinators=[_place(place) for place in places])

    async def ScheduleRecords(  # noqa: N802
        self, request: pb.ScheduleRecordsRequest, context: Context
    ) -> pb.ScheduleRecordsResponse:
        """Keep records until their time comes. Cancellation: they may be kept."""
        await self._requests.schedule(
            caller_of(context),
            _partition(request.partition),
            request.records,
            author=request.author,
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

    async def FindRecurringCoordinator(  # noqa: N802
        self, request: pb.FindRecurringCoordinatorRequest, context: Context
    ) -> pb.FindRecurringCoordinatorResponse:
        """Return the coordinator of recurring schedules. Cancellation: the internal topic may be created."""
        place = await self._recurring.locate(caller_of(context), existing_only=request.existing_only)
        return pb.FindRecurringCoordinatorResponse(coordinators=[_place(place)])

    async def CreateRecurringSchedule(  # noqa: N802
        self, request: pb.CreateRecurringScheduleRequest, context: Context
    ) -> pb.CreateRecurringScheduleResponse:
        """Create or replace a schedule. Cancellation: it may be changed."""
        state = await self._recurring.create(
            caller_of(context), request, timeout_ms=remaining_ms(context), time_remaining_s=context.time_remaining
        )
        return pb.CreateRecurringScheduleResponse(schedule=_recurring(state, NEXT_TIMES_COUNT))

    async def DescribeRecurringSchedule(  # noqa: N802
        self, request: pb.DescribeRecurringScheduleRequest, context: Context
    ) -> pb.DescribeRecurringScheduleResponse:
        """Return a schedule if it exists, and the version of its name. Cancellation: atomic."""
        (state, version, read_at_ms), with_record = await self._recurring.describe(
            caller_of(context), request.name, with_record=request.with_record, timeout_ms=remaining_ms(context)
        )
        schedule = None if state is None else _recurring(state, NEXT_TIMES_COUNT, with_record=with_record)
        return pb.DescribeRecurringScheduleResponse(schedule=schedule, version=version, read_at_ms=read_at_ms)

    async def ListRecurringSchedules(  # noqa: N802
        self, request: pb.ListRecurringSchedulesRequest, context: Context
    ) -> pb.ListRecurringSchedulesResponse:
        """Return a page of schedules. Cancellation: atomic."""
        states, has_more = await self._recurring.list_schedules(
            caller_of(context), topic=request.topic, after=request.after, timeout_ms=remaining_ms(context)
        )
        schedules = [_recurring(state, 1) for state in states]
        return pb.ListRecurringSchedulesResponse(schedules=schedules, has_more=has_more)

    async def DeleteRecurringSchedule(  # noqa: N802
        self, request: pb.DeleteRecurringScheduleRequest, context: Context
    ) -> pb.DeleteRecurringScheduleResponse:
        """Delete a schedule. Cancellation: it may be deleted."""
        await self._recurring.delete(
            caller_of(context), request.name, request.created_version, timeout_ms=remaining_ms(context)
        )
        return pb.DeleteRecurringScheduleResponse()


def _recurring(state: ScheduleState, times_count: int, *, with_record: bool = False) -> pb.RecurringSchedule:
    definition, progress = state.definition, state.progress
    return pb.RecurringSchedule(
        name=state.name,
        cron=definition.cron,
        timezone=definition.timezone,
        topic=state.topic,
        record=record_pb2.Record.FromString(definition.content) if with_record else None,
        missed=MISSED_NUMBERS[definition.missed],
        created_version=progress.created_version,
        next_times_ms=state.next_times_ms(times_count),
        last_fired_ms=progress.last_fired_ms,
        fired_count=progress.fired_count,
        problem=state.problem,
    )


def _partition(message: pb.SchedulePartition) -> NamedPartition:
    return NamedPartition(message.topic, message.partition, message.topic_id)


def _place(place: CoordinatorAddress | LogClusterError) -> pb.ScheduleCoordinator:
    if isinstance(place, LogClusterError):
        return pb.ScheduleCoordinator(error=error_detail(place))
    return pb.ScheduleCoordinator(
        broker_id=place.broker_id, host=place.host, grpc_port=place.grpc_port, lane_port=place.lane_port
    )
