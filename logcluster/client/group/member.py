"""Runs a group membership: the heartbeat task, the stream that requests early heartbeats, and their effects.

The application may take any time for a record. Only the revocation of partitions waits for it, while heartbeats
continue. A second task has the `Reader` apply the responses, one step at a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final, Protocol

from grpc.aio import AioRpcError

from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.coordinators import ATTEMPT_MS
from logcluster.client.fetching.stalls import ACCESS_ERRORS, RETRY_MS, Stalls
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.group.membership import AssignedPartition, Membership
from logcluster.model.errors import (
    FencedError,
    GroupMaxSizeReached,
    LimitExceeded,
    LogClusterError,
    UnreleasedInstanceId,
)
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.status import error_from_detail, error_from_rpc

logger = logging.getLogger("logcluster.client")

INSTANCE_PAUSE_MS: Final = 500
WATCH_PAUSE_MS: Final = 200
LEAVE_TIMEOUT_MS: Final = 2_000
_REFUSALS: Final = (*ACCESS_ERRORS, GroupMaxSizeReached, LimitExceeded)


class Reader(Protocol):
    """The consumer's interface to its membership.

    Partitions are passed in order, so that simulations are repeatable.
    """

    @property
    def processing_since_ms(self) -> int:
        """Since when the application has not come back for records (wall clock); 0: it comes back in time."""
        ...

    async def assigned(self, partitions: Collection[AssignedPartition]) -> None:
        """Read these from now on."""
        ...

    @property
    def is_waiting(self) -> bool:
        """Is something assigned that could not be read at once?"""
        ...

    async def look_again(self) -> None:
        """Read what had to wait, if that is possible by now; takes a moment at most."""
        ...

    async def revoked(self, partitions: Collection[AssignedPartition]) -> None:
        """Stop reading these: let the application finish what it has, commit it."""
        ...

    async def lost(self, partitions: Collection[AssignedPartition]) -> None:
        """Stop reading these at once; they may be another member's, and nothing can be committed."""
        ...

    async def wait_until_idle(self) -> None:
        """Wait until the application has finished the records that it holds."""
        ...

    def refused(self, error: LogClusterError | None) -> None:
        """The consumer cannot be a member at the moment and keeps trying; None: it is one again."""
        ...

    def failed(self, error: LogClusterError) -> None:
        """The consumer can be no member; the user must hear of it."""
        ...


class Member:
    """One membership. Call `start` once and `leave` once."""

    def __init__(
        self, membership: Membership, reader: Reader, *, calls: CoordinatorCalls, context: Context, scope: TaskScope
    ) -> None:
        self.membership = membership
        self._reader = reader
        self._calls = calls
        self._context = context
        self._clock = context.clock
        self._scope = scope
        self._wake = asyncio.Event()
        self._change: asyncio.Task[None] | None = None
        self._watch: asyncio.Task[None] | None = None
        self._heartbeats: asyncio.Task[None] | None = None
        self._instance_deadline_ms: int | None = None
        self._was_refused = False
        self.stalls: Stalls[str] = Stalls(context.clock, action="join group")
        self.answered = asyncio.Event()
        """The coordinator has accepted or refused the member. Reading reports a refusal."""
        self.on_membership: Callable[[Membership], None] = lambda _membership: None
        """Told when the coordinator has answered, and when the membership is over."""

    def start(self) -> None:
        """Begin to join."""
        self._heartbeats = self._scope.spawn(self._run(), name="heartbeats")

    async def leave(self) -> None:
        """Tell the coordinator that the member goes; whether it hears that does not matter. Give up everything before.

        Cancellation: the session ends by itself.
        """
        for task in (self._heartbeats, self._watch, self._change):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])
        if not self.membership.is_member:
            return
        with suppress(LogClusterError):
            await self._calls.call(
                self.membership.options.group,
                lambda stub: stub.Heartbeat,
                self.membership.leaving(),
                timeout_ms=LEAVE_TIMEOUT_MS,
            )

    def note_slowest(self, duration_ms: int) -> None:
        """Ask for enough time to hand over a partition during work of this duration, unless the user has set one."""
        if not self.membership.options.rebalance_timeout_ms:
            self.membership.note_slowest(duration_ms)
            if self.membership.is_member and self.membership.has_news:
                self._wake.set()

    # -- heartbeats ----------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        attempt = 0
        while True:
            self._wake.clear()
            request = self.membership.next_heartbeat(processing_since_ms=self._reader.processing_since_ms)
            try:
                response = await self._send(request)
            except LogClusterError as error:
                attempt += 1
                if isinstance(error, _REFUSALS) or (error.definite and not error.retriable):
                    self.answered.set()
                if not await self._failed(request, error, attempt):
                    return
                continue
            self.stalls.succeeded(request.group)
            if self._was_refused:
                self._was_refused = False
                self._reader.refused(None)
            attempt = 0
            self._instance_deadline_ms = None
            has_changed = self.membership.answered(request, response)
            self.answered.set()
            self.on_membership(self.membership)
            if has_changed:
                self.begin_change()
            self._begin_watch()
            if not self.membership.has_news:
                await self._pause(self.membership.heartbeat_interval_ms)

    async def _send(self, request: pb.HeartbeatRequest) -> pb.HeartbeatResponse:
        group = self.membership.options.group
        try:
            stub = await self._calls.stub(group, timeout_ms=ATTEMPT_MS)
            response: pb.HeartbeatResponse = await call(stub.Heartbeat, request, timeout_ms=ATTEMPT_MS)
        except LogClusterError as error:
            self._calls.note(group, error)
            raise
        return response

    async def _failed(self, request: pb.HeartbeatRequest, error: LogClusterError, attempt: int) -> bool:
        """Do what the error asks for; returns whether to go on."""
        lost = self.membership.refused(request, error)
        if lost is not None:
            logger.warning("group %s: %s", request.group, error.message)
            await self._lose(lost)
            # A stuck application would block its new partitions, and be evicted again.
            await self._reader.wait_until_idle()
            return True
        if isinstance(error, UnreleasedInstanceId) and self._may_wait_for_instance():
            await self._pause(INSTANCE_PAUSE_MS)
            return True
        if isinstance(error, _REFUSALS):
            await self._lose(self.membership.lose(is_forgotten=False))
            self.stalls.failed(request.group, error)
            self._was_refused = True
            self._reader.refused(error)
            await self._clock.sleep_ms(RETRY_MS)
            return True
        if error.retriable or not error.definite:
            self.stalls.failed(request.group, error)
            policy = self._context.policy
            await self._clock.sleep_ms(policy.delay_ms(attempt, self._context.generator))
            return True
        await self._lose(self.membership.lose(is_forgotten=False))
        logger.error("group %s: the consumer has stopped: %s", request.group, error.message)
        self.stalls.failed(request.group, error)
        self._reader.failed(error)
        return False

    def _may_wait_for_instance(self) -> bool:
        """An earlier process of the same instance may be gone, and the coordinator not know it yet."""
        now_ms = self._clock.monotonic_ms()
        if self._instance_deadline_ms is None:
            self._instance_deadline_ms = now_ms + self._context.options.request_timeout_ms
        return now_ms < self._instance_deadline_ms

    async def _pause(self, delay_ms: int) -> None:
        """Wait, unless there is a reason for a heartbeat at once."""
        with suppress(TimeoutError):
            async with time_limit(delay_ms):
                await self._wake.wait()

    # -- changes of the assignment ---------------------------------------------------------------------------------

    def begin_change(self) -> None:
        """Reconcile in the background, unless that is under way."""
        if self._change is None or self._change.done():
            self._change = self._scope.spawn(self._reconcile(), name="assignment")

    async def _reconcile(self) -> None:
        """Bring what is read to what was assigned last, and let each step be told at once."""
        membership = self.membership
        while True:
            if revoked := membership.to_revoke:
                await self._reader.revoked(revoked)
                membership.revoked(revoked)
            elif assigned := membership.to_assign:
                # Before it is read: it may be revoked meanwhile, and must not be free while reading begins.
                membership.assigned(assigned)
                await self._reader.assigned(assigned)
            elif self._reader.is_waiting:
                await self._reader.look_again()
                continue
            else:
                return
            self._wake.set()

    async def _lose(self, lost: frozenset[AssignedPartition]) -> None:
        """The membership is over: no step that was begun counts."""
        self.on_membership(self.membership)
        if self._change is not None and not self._change.done():
            self._change.cancel()
            # Awaiting the task itself could not tell its cancellation from one of this task, which `leave` waits for.
            await asyncio.wait([self._change])
        self._end_watch()
        await self._reader.lost(sorted(lost))

    # -- the stream ------------------------------------------------------------------------------------------------

    def _begin_watch(self) -> None:
        if self._watch is None or self._watch.done():
            self._watch = self._scope.spawn(self._watch_membership(self.membership.member_id), name="watch")

    def _end_watch(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    async def _watch_membership(self, member_id: str) -> None:
        """Keep the stream open: while it is, the coordinator knows that this process lives."""
        group = self.membership.options.group
        request = pb.WatchMembershipRequest(group=group, member_id=member_id)
        while True:
            try:
                stub = await self._calls.stub(group, timeout_ms=ATTEMPT_MS)
                await self._follow(stub.WatchMembership(request))
            except AioRpcError as failure:
                self._calls.note(group, error_from_rpc(failure))
            except FencedError:
                self._wake.set()  # the next heartbeat finds out for good
                return
            except LogClusterError as error:
                self._calls.note(group, error)
            self._wake.set()
            await self._clock.sleep_ms(WATCH_PAUSE_MS)

    async def _follow(self, stream: Any) -> None:
        async for message in stream:
            if message.HasField("ended"):
                raise error_from_detail(message.ended)
            self._wake.set()
