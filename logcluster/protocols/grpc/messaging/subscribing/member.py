"""A subscription's calls to its group's coordinator.

A stream is one static member, and never joins twice. If it loses its membership, it ends and the client reconnects. A
replaced stream therefore has only a member ID that the coordinator no longer knows, and cannot disturb its successor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import grpc

from logcluster.broker.peers import BrokerAddress, RetryPolicy
from logcluster.client.group.membership import (
    LEAVE_EPOCH,
    LEAVE_FOR_A_WHILE_EPOCH,
    AssignedPartition,
    to_assignment,
)
from logcluster.client.retry import is_transient
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import (
    BrokerNotAvailable,
    CoordinatorNotAvailable,
    Disconnected,
    LogClusterError,
    UnknownMemberId,
    UnreleasedInstanceId,
)
from logcluster.model.ids import Endpoint
from logcluster.protocols.grpc.messaging.subscribing.session import ID_PREFIX, Session, pause
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.gen.logcluster.v1.groups_pb2_grpc import GroupServiceStub
from logcluster.wire.status import error_from_detail

CALL_TIMEOUT_MS: Final = 6_000
"""Leaves the client time to take over through another broker before the session ends."""
RETRY_POLICY: Final = RetryPolicy(
    backoff_ms=50, attempt_timeout_ms=2_000, unknown_outcome=None
)  # every call is idempotent
WATCH_PAUSE_MS: Final = 200


class Member:
    """Keeps the session's membership alive, and reads and commits offsets.

    Attributes:
        wake: set it to send a heartbeat at once.
    """

    def __init__(self, session: Session) -> None:
        self.wake = asyncio.Event()
        self._session = session
        self._backend = session.backend
        self._membership = session.membership
        self._peers = session.backend.peers(session.caller)
        self._shard: tuple[str, int] | None = None
        self._sequence = 0

    async def join(self, *, replace_only: bool) -> bool:
        """Join, in the place of an earlier stream of this subscriber if there is one. Cancellation: call `leave`.

        Returns:
            False if it may only replace a member, and there is none, or a recall of that member is running.
        """
        while not self._membership.is_member:
            try:
                await self._heartbeat(replace_only=replace_only)
            except UnknownMemberId:
                return False
            except UnreleasedInstanceId as error:
                other = str(error.facts.get("member_id"))
                if not other.startswith(ID_PREFIX):
                    raise
                if other > self._membership.member_id:
                    raise Disconnected("a later stream has the same subscriber_id") from None
                # Its broker may not have noticed the broken connection, or may have died with the coordinator.
                await self._remove(other, LEAVE_FOR_A_WHILE_EPOCH)
        return True

    async def leave(self) -> None:
        """Leave the group. If that fails, the session times out."""
        with suppress(LogClusterError):
            await self._remove(self._membership.member_id, LEAVE_EPOCH)

    async def _remove(self, member_id: str, epoch: int) -> None:
        request = pb.HeartbeatRequest(group=self._session.group, member_id=member_id, member_epoch=epoch)
        with suppress(UnknownMemberId):
            await self._call("Heartbeat", request)

    async def send_heartbeats(self) -> None:
        """Run until the membership is lost."""
        while True:
            await pause(self.wake, self._membership.heartbeat_interval_ms)
            await self._heartbeat()

    def note_slowest(self, duration_ms: int) -> None:
        """See `Membership.note_slowest`."""
        self._membership.note_slowest(duration_ms)
        if self._membership.has_news:
            self.wake.set()

    async def _heartbeat(self, *, replace_only: bool = False) -> None:
        request = self._membership.next_heartbeat()
        request.replace_only = replace_only
        if self._membership.answered(request, await self._call("Heartbeat", request)):
            # At once: the coordinator would wait in vain for the release of a partition that was never reported.
            self._membership.assigned(self._membership.to_assign)
            self._session.progressed.set()

    async def watch(self) -> None:
        """Send a heartbeat whenever the coordinator asks for one. Failures are left to the heartbeats."""
        request = pb.WatchMembershipRequest(group=self._session.group, member_id=self._membership.member_id)
        channels = self._backend.channels(self._session.caller)
        while True:
            with suppress(LogClusterError):
                broker = await self._coordinator()
                stub: Any = GroupServiceStub(channels.channel(Endpoint(broker.host, broker.lane_port)))
                call = stub.WatchMembership(request)
                try:
                    while await self._response(call.read()) is not grpc.aio.EOF:
                        self.wake.set()
                finally:
                    call.cancel()
            self.wake.set()
            await self._backend.clock.sleep_ms(WATCH_PAUSE_MS)

    async def offsets(
        self, partitions: Iterable[AssignedPartition], *, require_stable: bool, start_at_end: bool = False
    ) -> list[pb.CommittedOffset]:
        """Return the committed offsets, without those that must be requested again."""
        request = pb.FetchOffsetsRequest(
            group=self._session.group,
            topics=to_assignment(partitions).topics,
            require_stable=require_stable,
            start_at_end=start_at_end,
        )
        return [item for item in (await self._call("FetchOffsets", request)).offsets if _has_succeeded(item)]

    async def commit(
        self, offsets: Sequence[pb.OffsetCommit], *, may_lower: bool = False, member: tuple[str, int] | None = None
    ) -> list[bool]:
        """Commit offsets, and return for each whether it is durable. Cancellation: they may be committed.

        Args:
            may_lower: otherwise, a higher offset stays. Transact commits them through any broker.
            member: the ID and the epoch of an earlier stream to commit for.
        """
        self._sequence += 1
        member_id, member_epoch = member or (self._membership.member_id, self._membership.member_epoch)
        request = pb.CommitOffsetsRequest(
            group=self._session.group,
            member_id=member_id,
            member_epoch=member_epoch,
            offsets=offsets,
            allow_out_of_range=True,
            sequence=0 if member else self._sequence,
            # ablation stream-never-lowers-offset: False
            advance_only=not may_lower,
        )
        return [_has_succeeded(item) for item in (await self._call("CommitOffsets", request)).results]

    async def _call(self, method: str, request: object) -> Any:
        try:
            return await self._peers.call(
                self._coordinator,
                local=None,
                remote=partial(self._attempt, method, request),
                policy=RETRY_POLICY,
                timeout_ms=CALL_TIMEOUT_MS,
                is_retriable=is_transient,
            )
        except LogClusterError as error:
            if is_transient(error):
                raise BrokerNotAvailable(f"the group's coordinator is unavailable: {error.message}") from None
            raise

    async def _attempt(self, method: str, request: object, channel: grpc.aio.Channel, timeout_ms: int) -> Any:
        return await self._response(getattr(GroupServiceStub(channel), method)(request, timeout=timeout_ms / 1000))

    async def _response(self, call: Awaitable[Any]) -> Any:
        """Await a call to the current coordinator, unless that is replaced."""
        broker_id = self._coordinator_id(self._backend.image())
        return await self._backend.response(call, unless=lambda image: self._coordinator_id(image) != broker_id)

    def _coordinator_id(self, image: MetadataImage) -> int | None:
        broker = None if self._shard is None else image.leader_broker(*self._shard)
        return None if broker is None else broker.broker_id

    async def _coordinator(self) -> BrokerAddress:
        backend = self._backend
        if self._shard is None and (own := backend.image().brokers.get(backend.broker_id)) is not None:
            request = pb.FindCoordinatorsRequest(groups=[self._session.group])
            response: pb.FindCoordinatorsResponse = await self._peers.call_once(
                own,
                local=None,
                remote=partial(self._attempt, "FindCoordinators", request),
                timeout_ms=CALL_TIMEOUT_MS,
            )
            (found,) = response.coordinators
            if found.error.code:
                raise error_from_detail(found.error)
            self._shard = found.topic, found.partition
        broker = None if self._shard is None else backend.image().leader_broker(*self._shard)
        if broker is None:
            raise CoordinatorNotAvailable(f"group {self._session.group!r} has no coordinator")
        return broker


def _has_succeeded(result: pb.CommittedOffset | pb.OffsetCommitResult) -> bool:
    """Raises the partition's error unless it is transient."""
    if result.error.code and not is_transient(error := error_from_detail(result.error)):
        raise error
    return not result.error.code
