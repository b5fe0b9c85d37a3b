"""Keeps a group membership alive while the application blocks the event loop.

It runs on a background loop with its own client, which it creates on first need. It repeats the member's last heartbeat
and ignores any assignment in the response, as if the response were lost; the coordinator sends it again
(docs/protocol/groups.md). It also holds a stream open. The member's own stream dies when the blocked loop misses pings,
and the coordinator would take that for the exit of the process.

`processing_timeout_ms` still applies: the member leaves the group if the application exceeds it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final, NamedTuple

from grpc.aio import AioRpcError

from logcluster.client.connections import call
from logcluster.client.context import Connect
from logcluster.client.coordinators import ATTEMPT_MS
from logcluster.client.group.application import LOOK_MS, Application
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.group.membership import Membership
from logcluster.model.errors import FencedError, LogClusterError
from logcluster.model.rights import AclOperation
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.status import error_from_rpc

logger = logging.getLogger("logcluster.client")

HELD_MS_MIN: Final = LOOK_MS + 50
"""Below this a loop that runs may seem to stand still."""
STREAM_PAUSE_MS: Final = 200


class LastHeartbeat(NamedTuple):
    """What a member's last heartbeat comes to."""

    again: pb.HeartbeatRequest
    """Says the same once more."""
    goodbye: pb.HeartbeatRequest
    interval_ms: int


class BackgroundHeartbeat:
    """The background heartbeat of one consumer.

    The main loop replaces `last` as a whole; all other state belongs to the background loop.

    Args:
        connect: returns a client for the loop on which `run` runs.
        where: returns the source line at which the main loop is blocked.
    """

    def __init__(
        self,
        application: Application,
        *,
        clock: Clock,
        connect: Connect,
        where: Callable[[], str],
    ) -> None:
        self.last: LastHeartbeat | None = None
        """None: there is no membership to keep."""
        self._application = application
        self._clock = clock
        self._connect = connect
        self._where = where
        self._sent_ms = 0
        self._over = ""
        """A member id of which the coordinator does not want to hear any more."""
        self._held_stream = ""
        self._has_warned = False

    def note(self, membership: Membership) -> None:
        """The member has heard an answer, or has ended."""
        if not membership.is_member:
            self.last = None
            return
        again = pb.HeartbeatRequest(
            group=membership.options.group, member_id=membership.member_id, member_epoch=membership.member_epoch
        )
        self.last = LastHeartbeat(again, membership.leaving(), membership.heartbeat_interval_ms)

    # -- on the second loop ----------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Look, from time to time, whether the first loop runs; until it is cancelled."""
        async with AsyncExitStack() as stack:
            calls: CoordinatorCalls | None = None
            scope = TaskScope("client/keeper")
            while True:
                await self._clock.sleep_ms(1_000 if self.last is None else max(1, self.last.interval_ms // 4))
                last = self.last
                if last is None or not self._is_due(last):
                    continue
                try:
                    if calls is None:
                        calls = CoordinatorCalls(
                            await stack.enter_async_context(self._connect()), needs=AclOperation.READ
                        )
                        await stack.enter_async_context(scope)
                    await self._send(last, calls, scope)
                except LogClusterError as error:
                    logger.debug("group %s: background heartbeats failed: %s", last.again.group, error.message)

    def _is_due(self, last: LastHeartbeat) -> bool:
        held_ms = self._application.loop_silent_ms
        if held_ms < max(HELD_MS_MIN, last.interval_ms // 2):
            self._has_warned = False
            return False
        # ablation heartbeats-beside-the-loop: False
        return last.again.member_id != self._over and self._clock.monotonic_ms() - self._sent_ms >= last.interval_ms

    async def _send(self, last: LastHeartbeat, calls: CoordinatorCalls, scope: TaskScope) -> None:
        """Send a heartbeat, or the last one.

        Raises:
            LogClusterError: it was not heard; there will be another.
        """
        request = last.again
        is_over = self._application.is_over_limit
        if is_over:
            request = last.goodbye
        else:
            request.processing_since_ms = self._application.processing_since_ms
            self._warn(request)
        try:
            stub = await calls.stub(request.group, timeout_ms=ATTEMPT_MS)
            await call(stub.Heartbeat, request, timeout_ms=ATTEMPT_MS)
        except FencedError:
            self._over = request.member_id  # the member finds out by itself
            return
        except LogClusterError as error:
            calls.note(request.group, error)
            raise
        self._sent_ms = self._clock.monotonic_ms()
        if is_over:
            self._over = request.member_id
        elif self._held_stream != request.member_id:
            self._held_stream = request.member_id
            scope.spawn(self._hold_stream(request.group, request.member_id, calls), name="stream")

    async def _hold_stream(self, group: str, member_id: str, calls: CoordinatorCalls) -> None:
        """Keep a stream open for as long as the membership lasts; what it says is for the member."""
        while self._over != member_id:
            try:
                stub = await calls.stub(group, timeout_ms=ATTEMPT_MS)
                async for message in stub.WatchMembership(pb.WatchMembershipRequest(group=group, member_id=member_id)):
                    if message.HasField("ended"):
                        return
            except AioRpcError as failure:
                calls.note(group, error_from_rpc(failure))
            except LogClusterError as error:
                calls.note(group, error)
            await self._clock.sleep_ms(STREAM_PAUSE_MS)

    def _warn(self, request: pb.HeartbeatRequest) -> None:
        if not request.processing_since_ms or self._has_warned:
            return
        self._has_warned = True
        logger.warning(
            "group %s: the event loop has been blocked for %d ms, so a background thread sends the heartbeats; "
            "blocked at %s",
            request.group,
            self._application.loop_silent_ms,
            self._where() or "an unknown location",
        )
