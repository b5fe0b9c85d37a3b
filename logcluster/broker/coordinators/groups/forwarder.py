"""Passes on what members say when they leave, and what they commit, if their group has another coordinator by now.

Members of Kafka's clients say goodbye once, to the coordinator that they know. Unheard, they would keep their
partitions until their session is over, and every further change of the coordinator begins that anew.

kafkajs looks for no other coordinator until the one that it knows is back. What it has processed meanwhile comes again
if it cannot commit it before it joins the group anew.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol, TypeVar

import grpc
from google.protobuf.message import Message

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.coordinators.groups.classic_requests import LeaveGroup, LeaveResult
from logcluster.core.coordinators.groups.requests import (
    LEAVE_EPOCH,
    CommitOffsets,
    CommitResult,
    Heartbeat,
    HeartbeatResult,
)
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb, groups_pb2_grpc
from logcluster.wire.group_messages import commit_from_response, commit_to_request
from logcluster.wire.status import error_from_rpc

Answer = TypeVar("Answer")
PATIENCE_MS: Final = 3_000
"""A new coordinator reads its groups first; a member that leaves does not wait for long."""
PAUSE_MS: Final = 50


class Groups(Protocol):
    """What is used of the groups on this broker."""

    async def locate(self, groups: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these groups."""
        ...

    async def heartbeat(self, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        """Let a member leave."""
        ...

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep offsets."""
        ...


class GroupForwarder:
    """See the top of the file.

    Args:
        broker_id: this one; it may be the coordinator again.
    """

    def __init__(self, groups: Groups, channels: Channels, *, broker_id: int, clock: Clock) -> None:
        self._groups = groups
        self._channels = channels
        self._broker_id = broker_id
        self._clock = clock

    async def pass_on(self, request: Heartbeat) -> HeartbeatResult:
        """Have a member leave, wherever its group is.

        Raises:
            LogClusterError: what the coordinator says, or why none was found.
        Cancellation: the member may have left.
        """
        deadline_ms = self._clock.monotonic_ms() + PATIENCE_MS
        while True:
            try:
                return await self._send(request, timeout_ms=max(1, deadline_ms - self._clock.monotonic_ms()))
            except LogClusterError as error:
                if not error.retriable or self._clock.monotonic_ms() + PAUSE_MS >= deadline_ms:
                    raise
            await self._clock.sleep_ms(PAUSE_MS)

    async def pass_on_classic(self, request: LeaveGroup) -> LeaveResult:
        """The same for members of a classic group; errors are theirs."""
        errors: list[LogClusterError | None] = []
        for member in request.members:
            asked = Heartbeat(
                group=request.group,
                member_id=member.member_id,
                member_epoch=LEAVE_EPOCH,
                instance_id=member.instance_id,
            )
            try:
                await self.pass_on(asked)
                errors.append(None)
            except LogClusterError as error:
                errors.append(error)
        return LeaveResult(errors=tuple(errors))

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep a member's offsets, wherever its group is. Tried once: a later commit must not be overtaken.

        Raises:
            LogClusterError: what the coordinator says, or why none was found.
        Cancellation: they may be kept.
        """
        stub = await self._find(request.group)
        if stub is None:
            return await self._groups.commit(request, timeout_ms=timeout_ms)
        probe("groups.commit_passed_on")
        answer = await _ask(stub.CommitOffsets, commit_to_request(request), timeout_ms=timeout_ms)
        return commit_from_response(answer)

    async def _find(self, group: str) -> groups_pb2_grpc.GroupServiceAsyncStub | None:
        """The coordinator; None: this broker.

        Raises:
            LogClusterError: there is none, or it is not known.
        """
        (place,) = await self._groups.locate([group])
        if isinstance(place, LogClusterError):
            raise place
        if place.broker_id == self._broker_id:
            return None
        return groups_pb2_grpc.GroupServiceStub(self._channels.channel(Endpoint(place.host, place.lane_port)))

    async def _send(self, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        stub = await self._find(request.group)
        if stub is None:
            return await self._groups.heartbeat(request, timeout_ms=timeout_ms)
        probe("groups.farewell_passed_on")
        message = pb.HeartbeatRequest(
            group=request.group,
            member_id=request.member_id,
            member_epoch=request.member_epoch,
            instance_id=request.instance_id or "",
        )
        answer = await _ask(stub.Heartbeat, message, timeout_ms=timeout_ms)
        return HeartbeatResult(
            member_epoch=answer.member_epoch,
            heartbeat_interval_ms=answer.heartbeat_interval_ms,
            session_timeout_ms=answer.session_timeout_ms,
            group_epoch=answer.group_epoch,
            is_settled=answer.is_settled,
        )


async def _ask(call: Callable[..., Awaitable[Answer]], message: Message, *, timeout_ms: int) -> Answer:
    try:
        return await call(message, timeout=timeout_ms / 1000)
    except grpc.aio.AioRpcError as error:
        raise error_from_rpc(error) from error
