"""Forwards leave requests and offset commits to a group's new coordinator.

Kafka clients send a leave request only once, to the coordinator that they know. If that request is lost, the member
keeps its partitions until its session expires, and every further change of coordinator restarts the session timeout.

kafkajs does not look for another coordinator until the known one is back. It processes records twice if it cannot
commit them before it rejoins the group.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.metadata.pauses import PauseDetector, late_request
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.core.coordinators.groups.classic_requests import LeaveGroup, LeaveResult
from logcluster.core.coordinators.groups.requests import (
    FORWARDED,
    LEAVE_EPOCH,
    CommitOffsets,
    CommitResult,
    Heartbeat,
    HeartbeatResult,
)
from logcluster.model.errors import LogClusterError, NotCoordinator
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb, groups_pb2_grpc
from logcluster.wire.group_messages import commit_from_response, commit_to_request

LEAVE_TIMEOUT_MS: Final = 3_000
"""Long enough for a new coordinator to load its groups, and short enough for a member that is shutting down."""
RETRY_POLICY: Final = RetryPolicy(backoff_ms=50)


class Groups(Protocol):
    """The part of this broker's group host that the forwarder uses."""

    async def locate(self, groups: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Return the coordinator of each group."""
        ...

    async def heartbeat(self, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        """Handle the heartbeat with which a member leaves."""
        ...

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Commit offsets."""
        ...


class GroupForwarder:
    """Sends a member's request to the current coordinator of its group.

    Args:
        broker_id: the ID of this broker, which may have become the coordinator again.
    """

    def __init__(
        self, groups: Groups, channels: Channels, *, broker_id: int, clock: Clock, pauses: PauseDetector
    ) -> None:
        self._pauses = pauses
        self._groups = groups
        self._peers = Peers(channels, broker_id=broker_id, clock=clock)

    async def pass_on(self, request: Heartbeat) -> HeartbeatResult:
        """Remove a member from its group.

        Raises:
            LogClusterError: the coordinator rejected the request, or no coordinator was found.
        Cancellation: the member may have left.
        """
        return await self._peers.call(
            partial(self._find_coordinator, request.group),
            local=lambda attempt_ms: self._groups.heartbeat(request, timeout_ms=attempt_ms),
            remote=partial(_leave_remotely, request),
            policy=RETRY_POLICY,
            timeout_ms=LEAVE_TIMEOUT_MS,
        )

    async def pass_on_classic(self, request: LeaveGroup) -> LeaveResult:
        """Remove members from a classic group. The result has one error or None per member."""
        errors: list[LogClusterError | None] = []
        for member in request.members:
            heartbeat = Heartbeat(
                group=request.group,
                member_id=member.member_id,
                member_epoch=LEAVE_EPOCH,
                instance_id=member.instance_id,
            )
            try:
                await self.pass_on(heartbeat)
                errors.append(None)
            except LogClusterError as error:
                errors.append(error)
        return LeaveResult(errors=tuple(errors))

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Commit a member's offsets. There is only one attempt, because a retry could overwrite a later commit.

        Raises:
            LogClusterError: the coordinator rejected the request, or no coordinator was found.
        Cancellation: the offsets may have been committed.
        """
        # ablation forwarded-commit-is-checked: skip
        request = replace(request, sequence=request.sequence or FORWARDED)
        coordinator = await self._find_coordinator(request.group)
        if self._pauses.is_recovering():
            raise late_request(NotCoordinator)
        return await self._peers.call_once(
            coordinator,
            local=lambda attempt_ms: self._groups.commit(request, timeout_ms=attempt_ms),
            remote=partial(_commit_remotely, request),
            timeout_ms=timeout_ms,
        )

    async def _find_coordinator(self, group: str) -> CoordinatorAddress:
        (found,) = await self._groups.locate([group])
        if isinstance(found, LogClusterError):
            raise found
        return found


async def _commit_remotely(request: CommitOffsets, channel: grpc.aio.Channel, timeout_ms: int) -> CommitResult:
    stub: groups_pb2_grpc.GroupServiceAsyncStub = groups_pb2_grpc.GroupServiceStub(channel)
    probe("groups.commit_passed_on")
    return commit_from_response(await stub.CommitOffsets(commit_to_request(request), timeout=timeout_ms / 1000))


async def _leave_remotely(request: Heartbeat, channel: grpc.aio.Channel, timeout_ms: int) -> HeartbeatResult:
    stub: groups_pb2_grpc.GroupServiceAsyncStub = groups_pb2_grpc.GroupServiceStub(channel)
    probe("groups.farewell_passed_on")
    message = pb.HeartbeatRequest(
        group=request.group,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        instance_id=request.instance_id or "",
    )
    response = await stub.Heartbeat(message, timeout=timeout_ms / 1000)
    return HeartbeatResult(
        member_epoch=response.member_epoch,
        heartbeat_interval_ms=response.heartbeat_interval_ms,
        session_timeout_ms=response.session_timeout_ms,
        group_epoch=response.group_epoch,
        is_settled=response.is_settled,
    )
