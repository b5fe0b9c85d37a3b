"""Publishes and gets AMQP messages for a caller without an AMQP connection, under the same ACLs and quotas."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple, get_args
from weakref import WeakValueDictionary

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.relay.ports import BODY_SIZE_BYTES_MAX, COPY_OVERHEAD_BYTES, Fetcher, Outcome
from logcluster.broker.requests.routing_session import RoutingSession
from logcluster.core.amqp.messages import Content, Publication, to_delivery
from logcluster.core.amqp.tables import MalformedData
from logcluster.core.catalog.validation import check_name
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import InvalidRequest, LogClusterError, PreconditionFailed, RequestTimedOut, ShuttingDown
from logcluster.model.limits import KIB, MIB
from logcluster.model.routing.entries import REPLY_QUEUE
from logcluster.model.routing.messages import Delivered
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget

PROPERTIES_BYTES_MAX: Final = 127 * KIB
"""They must fit in one frame to reach a consumer."""
GET_COUNT_MAX: Final = 1_000
GET_BYTES: Final = 4 * MIB
"""A get ends at this size. Its last message may take it further."""
_COPY_COST: Final = 10


class Taken(NamedTuple):
    """A message of a get, and the number of ready messages behind it."""

    delivered: Delivered
    content: Content
    ready_count: int

    @property
    def size_bytes(self) -> int:
        message = self.delivered.message
        headers_bytes = sum(len(name) + len(value or b"") for name, value in message.headers)
        return len(message.key or b"") + len(message.value) + headers_bytes


class MessageRequests:
    """Every method raises what the session raises.

    Args:
        pool: is charged for the messages of a get in progress.
    """

    def __init__(self, clock: Clock, turns: LoopBudget, pool: Pool) -> None:
        self._clock = clock
        self._turns = turns
        self._pool = pool
        self._gets: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def publish(self, session: RoutingSession, content: Content) -> bool:
        """Store a message in its queues, and return whether it has any. Cancellation: some may store it."""
        while wait_ms := session.published(0):
            await self._clock.sleep_ms(wait_ms)
        await session.ready()
        user, publication = session.caller.principal, self._publication(content)
        if publication.user_id is not None:
            session.check_sender(publication.user_id, user)
        queues = session.route(content.exchange, publication.routing_keys, publication.headers, publication.properties)
        size_bytes = len(content.properties) + len(content.body)
        session.published(size_bytes * (len(queues) or 1))
        writes = []
        for queue in queues:
            await self._turns.begin(_COPY_COST)
            await session.pacing.wait(user, size_bytes + COPY_OVERHEAD_BYTES)
            writes.append(session.publish(queue, publication.message))
        if writes:
            await asyncio.wait(writes)  # which cancels none of them: other messages share them
        for write in writes:
            if (error := ShuttingDown() if write.cancelled() else write.result()) is not None:
                raise error
        return not all(map(session.may_have_dropped, queues))

    def _publication(self, content: Content) -> Publication:
        check_name("routing key", content.routing_key, may_be_empty=True)
        if len(content.body) > BODY_SIZE_BYTES_MAX or len(content.properties) > PROPERTIES_BYTES_MAX:
            raise PreconditionFailed(
                f"the body exceeds {BODY_SIZE_BYTES_MAX} bytes, or the properties {PROPERTIES_BYTES_MAX}", hint=""
            )
        try:
            publication = Publication(*content, stamp_ms(self._clock))
        except MalformedData as error:
            raise PreconditionFailed(f"invalid message: {error}", hint="") from None
        if publication.reply_to == REPLY_QUEUE:
            raise PreconditionFailed("direct reply-to requires an AMQP connection", hint="")
        return publication

    async def get(
        self, session: RoutingSession, name: str, count: int, outcome: Outcome, *, timeout_ms: int
    ) -> list[Taken]:
        """Take up to `count` messages and settle them. A failure leaves all of them in the queue.

        Cancellation: they may be settled.
        """
        if outcome not in get_args(Outcome):
            raise InvalidRequest(f"the outcome must be one of {', '.join(get_args(Outcome))}")
        # Most of the time is kept for the response, because removed messages are lost if it comes too late.
        step_ms = timeout_ms // 4
        deadline_ms, user = self._clock.monotonic_ms() + step_ms, session.caller.principal
        taken: list[Taken] = []
        held_bytes = 0
        async with self._gets.setdefault(user, asyncio.Lock()):  # a message can be charged only when it has arrived
            if wait_ms := session.delivered(0):
                await self._clock.sleep_ms(wait_ms)
            queue = await session.readable_queue(name)
            fetcher = session.fetcher(queue)
            try:
                while len(taken) < min(count, GET_COUNT_MAX) and held_bytes < GET_BYTES:
                    delivered, ready_count = await fetcher.get()
                    if delivered is None:
                        break
                    taken.append(last := Taken(delivered, to_delivery(delivered.message, name), ready_count))
                    self._pool.check(user, last.size_bytes)
                    self._pool.add(user, last.size_bytes)
                    held_bytes += last.size_bytes
                    if self._clock.monotonic_ms() >= deadline_ms:
                        break
                if self._clock.monotonic_ms() >= deadline_ms + step_ms:
                    raise RequestTimedOut("the queue responded too late, so no message was taken")
                session.delivered(held_bytes)
                # Looking at a message must not use up its deliveries.
                is_limited = outcome == "requeue" and queue.options.delivery_limit is not None
                await _settle(fetcher, [one.delivered for one in taken], None if is_limited else outcome, step_ms)
            except BaseException:
                fetcher.give_back([one.delivered for one in taken])
                raise
            finally:
                self._pool.add(user, -held_bytes)
                fetcher.close()
        return taken


async def _settle(fetcher: Fetcher, deliveries: list[Delivered], outcome: Outcome | None, wait_ms: int) -> None:
    if outcome is None:
        fetcher.give_back(deliveries)
    else:
        fetcher.settle(deliveries, outcome)
    with suppress(TimeoutError, LogClusterError):  # the outcome is still retried, so the caller needs the messages
        async with asyncio.timeout(wait_ms / 1000):
            await fetcher.flush()
