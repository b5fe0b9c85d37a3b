"""Serves `basic.get` for one channel."""

from __future__ import annotations

from typing import Final

from logcluster.broker.relay.ports import Fetcher
from logcluster.core.amqp.frames import content_frames
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import receipt
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.deliveries import Deliveries, Source

FETCHERS_MAX: Final = 64
"""A channel that gets from more queues closes the fetcher that it has not used for longest."""
COUNT_MAX: Final = 2**32 - 1
MEMORY_POLL_MS: Final = 100


class Fetchers:
    """Keeps one fetcher for each queue that the channel gets messages from."""

    def __init__(self, context: ConnectionContext, number: int, deliveries: Deliveries) -> None:
        self._context = context
        self._number = number
        self._deliveries = deliveries
        self._by_queue: dict[int, tuple[Fetcher, Source]] = {}
        self._is_closed = False

    async def get(self, name: str, *, is_no_ack: bool) -> None:
        """Send the next message of a queue, or `basic.get-empty`."""
        context = self._context
        while size_bytes := await self._try_get(name, is_no_ack):
            while not (self._is_closed or context.is_ending or context.may_deliver(size_bytes, may_queue=True)):
                await context.listener.clock.sleep_ms(MEMORY_POLL_MS)

    async def _try_get(self, name: str, is_no_ack: bool) -> int:
        """Return the size of the response if the user has no memory for it, or else 0."""
        context, number = self._context, self._number
        if wait_ms := context.session.delivered(0):
            await context.listener.clock.sleep_ms(wait_ms)
        async with context.gets:
            await context.link.unclogged()
            queue = await context.session.readable_queue(name)
            if self._is_closed or context.is_ending:
                return 0
            self._deliveries.check_room()
            fetcher, source = self._fetcher(queue)
            delivered, ready_count = await fetcher.get()
        if self._is_closed or context.link.is_muted:  # closing the fetcher requeues the message
            return 0
        if delivered is None:
            context.link.send(methods.encode(number, methods.Basic.GetEmpty))
            return 0
        exchange, key, properties, body = source.content(delivered)
        if not context.may_deliver(size_bytes := len(properties) + len(body), may_queue=True):
            fetcher.give_back([delivered])
            return size_bytes
        method = methods.encode(
            number,
            methods.Basic.GetOk,
            delivery_tag=self._deliveries.unsettled.add(
                None if is_no_ack else (source, receipt(delivered), context.served_ms)
            ),
            redelivered=delivered.is_redelivered,
            exchange=exchange,
            routing_key=key,
            message_count=min(ready_count, COUNT_MAX),
        )
        context.link.send(method + content_frames(number, properties, body, context.frame_bytes_max))
        self._deliveries.sent(source, [delivered], is_no_ack=is_no_ack)
        context.session.delivered(size_bytes)
        return 0

    def _fetcher(self, queue: NamedQueue) -> tuple[Fetcher, Source]:
        found = self._by_queue.pop(queue.id, None)
        if found is None:
            if len(self._by_queue) >= FETCHERS_MAX:
                self._deliveries.retire(self._by_queue.pop(next(iter(self._by_queue)))[1])
            fetcher = self._context.session.fetcher(queue)
            found = fetcher, Source(queue, fetcher, None)
            self._deliveries.add(found[1])
        self._by_queue[queue.id] = found
        return found

    def close(self) -> None:
        """Send nothing more. `Deliveries` closes the fetchers."""
        self._is_closed = True
