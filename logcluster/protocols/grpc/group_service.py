"""The group service: membership, committed offsets and group administration.

The error of one partition or group is returned in its part of the response. The gRPC status applies to the whole
call.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from typing import Any, Final, get_args

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.groups import GroupRequests, check_count
from logcluster.core.coordinators.groups.requests import GroupState
from logcluster.model.errors import FencedError, InvalidRequest, LogClusterError
from logcluster.model.limits import (
    GROUPS_PER_REQUEST_MAX,
    OFFSETS_PER_REQUEST_MAX,
)
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire import group_messages as messages
from logcluster.wire.coverage import coverage_fields
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb, groups_pb2_grpc
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""
STATES: Final = get_args(GroupState)


class GroupServicer(groups_pb2_grpc.GroupServiceServicer):
    """Serves members and tools. Except for `FindCoordinators`, this broker must be the group's coordinator.

    Args:
        coordinator_id: the id of this broker.
    """

    def __init__(self, groups: GroupRequests, *, coordinator_id: int) -> None:
        self._groups = groups
        self._coordinator_id = coordinator_id

    # -- where -----------------------------------------------------------------------------------------------------

    async def FindCoordinators(  # noqa: N802
        self, request: pb.FindCoordinatorsRequest, context: Context
    ) -> pb.FindCoordinatorsResponse:
        """Say who coordinates groups. Cancellation: the internal topic may be made."""
        check_count(len(request.groups), GROUPS_PER_REQUEST_MAX, "groups")
        places = await self._groups.locate(caller_of(context), list(request.groups))
        return pb.FindCoordinatorsResponse(
            coordinators=[_place(group, place) for group, place in zip(request.groups, places, strict=True)]
        )

    # -- members ---------------------------------------------------------------------------------------------------

    async def Heartbeat(self, request: pb.HeartbeatRequest, context: Context) -> pb.HeartbeatResponse:  # noqa: N802
        """Let a member join, stay or leave. Cancellation: it may be done."""
        caller = caller_of(context)
        heartbeat = messages.heartbeat_from_message(request, client_host=caller.address)
        result = await self._groups.heartbeat(caller, heartbeat, timeout_ms=remaining_ms(context))
        return messages.heartbeat_to_message(result)

    async def WatchMembership(  # noqa: N802
        self, request: pb.WatchMembershipRequest, context: Context
    ) -> AsyncIterator[pb.WatchMembershipResponse]:
        """Say when a heartbeat is due at once; the stream ends with the membership. Cancellation: a lost connection."""
        watched = self._groups.watch(caller_of(context), request.group, request.member_id)
        try:
            async with aclosing(watched) as wakes:  # type: ignore[type-var]
                async for _ in wakes:
                    yield pb.WatchMembershipResponse(heartbeat_now=True)
        except FencedError as error:
            yield pb.WatchMembershipResponse(ended=error_detail(error))

    # -- offsets ---------------------------------------------------------------------------------------------------

    async def CommitOffsets(  # noqa: N802
        self, request: pb.CommitOffsetsRequest, context: Context
    ) -> pb.CommitOffsetsResponse:
        """Keep offsets. Cancellation: they may be kept."""
        check_count(len(request.offsets), OFFSETS_PER_REQUEST_MAX, "offsets")
        commit = messages.commit_from_message(request)
        result = await self._groups.commit(caller_of(context), commit, timeout_ms=remaining_ms(context))
        return messages.commit_to_message(commit.items, result)

    async def FetchOffsets(  # noqa: N802
        self, request: pb.FetchOffsetsRequest, context: Context
    ) -> pb.FetchOffsetsResponse:
        """Read committed offsets. Cancellation: starts may be stored."""
        _check_partitions(request.topics)
        fetch = messages.fetch_from_message(request)
        found = await self._groups.fetch(
            caller_of(context), fetch, refuses_if_hidden=True, timeout_ms=remaining_ms(context)
        )
        return pb.FetchOffsetsResponse(offsets=[messages.offset_to_message(item) for item in found])

    async def DeleteOffsets(  # noqa: N802
        self, request: pb.DeleteOffsetsRequest, context: Context
    ) -> pb.DeleteOffsetsResponse:
        """Forget committed offsets. Cancellation: they may be forgotten."""
        _check_partitions(request.topics)
        deletion = messages.delete_offsets_from_message(request)
        result = await self._groups.delete_offsets(caller_of(context), deletion, timeout_ms=remaining_ms(context))
        return messages.delete_offsets_to_message(deletion, result)

    # -- people ----------------------------------------------------------------------------------------------------

    async def ListGroups(self, request: pb.ListGroupsRequest, context: Context) -> pb.ListGroupsResponse:  # noqa: N802
        """List the groups that this broker coordinates. Cancellation: atomic."""
        unknown = [state for state in request.states if state not in STATES]
        if unknown:
            raise InvalidRequest(f"unknown group state {unknown[0]!r}; valid states are {', '.join(STATES)}")
        listings, coverage = await self._groups.list_groups(caller_of(context))
        return pb.ListGroupsResponse(
            groups=[
                messages.listing_to_message(listing)
                for listing in listings
                if not request.states or listing.state in request.states
            ],
            **coverage_fields(coverage),
        )

    async def DescribeGroups(  # noqa: N802
        self, request: pb.DescribeGroupsRequest, context: Context
    ) -> pb.DescribeGroupsResponse:
        """Show groups; errors are per group. Cancellation: atomic."""

        async def describe(group: str) -> pb.GroupDescription:
            description = await self._groups.describe(caller_of(context), group, timeout_ms=remaining_ms(context))
            return messages.description_to_message(description, coordinator_id=self._coordinator_id)

        return pb.DescribeGroupsResponse(
            groups=await _each(
                request.groups, describe, lambda group, error: pb.GroupDescription(group=group, error=error)
            )
        )

    async def DeleteGroups(  # noqa: N802
        self, request: pb.DeleteGroupsRequest, context: Context
    ) -> pb.DeleteGroupsResponse:
        """Forget groups without members; errors are per group. Cancellation: some may be forgotten."""

        async def delete(group: str) -> pb.DeleteGroupResult:
            await self._groups.delete(caller_of(context), group, timeout_ms=remaining_ms(context))
            return pb.DeleteGroupResult(group=group)

        return pb.DeleteGroupsResponse(
            results=await _each(
                request.groups, delete, lambda group, error: pb.DeleteGroupResult(group=group, error=error)
            )
        )

    async def ListGroupEvents(  # noqa: N802
        self, request: pb.ListGroupEventsRequest, context: Context
    ) -> pb.ListGroupEventsResponse:
        """What happened in a group. Cancellation: atomic."""
        events = await self._groups.events(
            caller_of(context),
            request.group,
            request.after_sequence,
            request.count_max,
            timeout_ms=remaining_ms(context),
        )
        return messages.events_to_message(events)


async def _each[Answer](
    groups: Sequence[str], work: Callable[[str], Awaitable[Answer]], failed: Callable[[str, Any], Answer]
) -> list[Answer]:
    """One answer per group, in order."""
    check_count(len(groups), GROUPS_PER_REQUEST_MAX, "groups")
    answers: list[Answer] = []
    for group in groups:
        try:
            answers.append(await work(group))
        except LogClusterError as error:
            answers.append(failed(group, error_detail(error)))
    return answers


def _check_partitions(topics: Iterable[pb.TopicPartitions]) -> None:
    """Before they are read: a message has room for millions."""
    check_count(sum(len(topic.partitions) for topic in topics), OFFSETS_PER_REQUEST_MAX, "partitions")


def _place(group: str, place: CoordinatorAddress | LogClusterError) -> pb.Coordinator:
    if isinstance(place, LogClusterError):
        return pb.Coordinator(group=group, error=error_detail(place))
    return pb.Coordinator(
        group=group,
        broker_id=place.broker_id,
        host=place.host,
        grpc_port=place.grpc_port,
        lane_port=place.lane_port,
        topic=place.topic,
        partition=place.partition,
        leader_epoch=place.leader_epoch,
    )
