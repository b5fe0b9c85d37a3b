"""Keeps a worker's sessions and locks alive while the application blocks the event loop.

It runs on a background loop with its own client, which it creates on first need. It reopens the session streams, so
that brokers do not consider the worker lost, and renews the locks. When the main loop runs again, its streams replace
these.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final

from grpc.aio import AioRpcError

from logcluster.client.connections import call
from logcluster.client.context import Connect, Context
from logcluster.client.queue.delivery import Place
from logcluster.client.queue.held_records import HeldRecords
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

logger = logging.getLogger("logcluster.client")

LOOK_MS: Final = 250
HELD_MS_MIN: Final = 1_000
"""A loop that was not seen for so long stands still."""
RENEWAL_MS_MAX: Final = 10_000
CALL_MS_MAX: Final = 5_000


class BackgroundRenewal:
    """The background renewal of one worker. The main loop replaces `ran_ms`, `sessions` and `renewal_ms` as a whole.

    Args:
        connect: returns a client for the loop on which `run` runs.
        where: returns the source line at which the main loop is blocked.
        processing_timeout_ms: records that the application has held for longer are not renewed.
    """

    def __init__(
        self,
        leases: HeldRecords,
        *,
        clock: Clock,
        connect: Connect,
        where: Callable[[], str],
        processing_timeout_ms: int | None,
    ) -> None:
        self.ran_ms = clock.monotonic_ms()
        self.sessions: dict[int, pb.OpenQueueSessionRequest] = {}
        """How they were opened, by broker."""
        self.renewal_ms = RENEWAL_MS_MAX
        self._leases = leases
        self._clock = clock
        self._connect = connect
        self._where = where
        self._processing_timeout_ms = processing_timeout_ms

    async def run(self) -> None:
        """Look, from time to time, whether the first loop runs; until it is cancelled."""
        async with AsyncExitStack() as stack:
            context: Context | None = None
            while True:
                await self._clock.sleep_ms(LOOK_MS)
                if not self._is_standing_still or not self.sessions:
                    continue
                try:
                    if context is None:
                        context = await stack.enter_async_context(self._connect())
                    await self._keep(context)
                except LogClusterError as error:
                    logger.debug("background lock renewal failed: %s", error.message)

    @property
    def _is_standing_still(self) -> bool:
        return self._clock.monotonic_ms() - self.ran_ms >= HELD_MS_MIN

    async def _keep(self, context: Context) -> None:
        """Be there in the place of the first loop, until it runs again."""
        logger.warning(
            "the event loop has been blocked for %d ms, so a background thread renews the locks; blocked at %s",
            self._clock.monotonic_ms() - self.ran_ms,
            self._where() or "an unknown location",
        )
        sessions = self.sessions
        async with TaskScope("client/queue-keeper") as scope:
            for broker_id, request in sessions.items():
                scope.spawn(self._hold_stream(context, broker_id, request), name=f"stream-{broker_id}")
            renewed_ms = 0
            while self._is_standing_still:
                now_ms = self._clock.monotonic_ms()
                if now_ms - renewed_ms >= self.renewal_ms:
                    renewed_ms = now_ms
                    for broker_id, request in sessions.items():
                        scope.spawn(self._renew(context, broker_id, request), name=f"renew-{broker_id}")
                await self._clock.sleep_ms(LOOK_MS)

    async def _hold_stream(self, context: Context, broker_id: int, request: pb.OpenQueueSessionRequest) -> None:
        """Keep a stream open; what it says is for the first loop."""
        while True:
            try:
                async for _ in context.connections.stubs(broker_id).queues.OpenQueueSession(request):
                    pass
            except (AioRpcError, LogClusterError) as error:
                logger.debug("cannot keep the session with broker %d alive: %r", broker_id, error)
            await self._clock.sleep_ms(LOOK_MS)

    async def _renew(self, context: Context, broker_id: int, session: pb.OpenQueueSessionRequest) -> None:
        request = pb.SettleRecordsRequest(group=session.group, session_id=session.session_id)
        for place in self._leases.places:
            if place.broker_id == broker_id:
                self._fill(request, place)
        if not request.partitions:
            return
        try:
            await call(context.connections.stubs(broker_id).queues.SettleRecords, request, timeout_ms=CALL_MS_MAX)
        except LogClusterError as error:
            logger.debug("cannot renew locks on broker %d: %s", broker_id, error.message)

    def _fill(self, request: pb.SettleRecordsRequest, place: Place) -> None:
        # Copies, because the first loop may run again at any moment.
        held, taken_ms = place.leases.copy(), place.taken_ms.copy()
        by_count: dict[int, list[int]] = {}
        limit_ms = self._processing_timeout_ms
        now_ms = self._clock.monotonic_ms()
        for offset, lease in held.items():
            if limit_ms is None or now_ms - taken_ms.get(offset, now_ms) < limit_ms:
                by_count.setdefault(lease.delivery_count, []).append(offset)
        if by_count:
            item = request.partitions.add(topic=place.topic, topic_id=place.topic_id, partition=place.partition)
            for delivery_count, offsets in by_count.items():
                item.settlements.add(
                    delivery_count=delivery_count, kind=pb.SETTLEMENT_KIND_RENEW, offsets=sorted(offsets)
                )
