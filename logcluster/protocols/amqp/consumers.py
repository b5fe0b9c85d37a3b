"""The consumers of a channel. It grants them credit while the prefetch limits, the socket and the quota allow."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from logcluster.broker.relay.ports import Consumer, ConsumerOptions
from logcluster.core.amqp.frames import content_frames
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import MIB
from logcluster.model.routing.entries import REPLY_QUEUE, NamedQueue
from logcluster.model.routing.messages import Delivered, receipt
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.deliveries import Deliveries, Source
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, precondition_failed
from logcluster.protocols.amqp.prefetch import BLOCKED_RESERVE_MAX, CREDIT_MAX, RESERVE_MAX, Window
from logcluster.runtime.loop_budget import TURN_COST_MAX

CONSUMERS_MAX: Final = 1_000
"""Of one channel."""
CONNECTION_CONSUMERS_MAX: Final = 16_384
LARGE_PROPERTIES_BYTES: Final = 256
"""Properties are validated field by field for each delivery, so larger ones count towards the turn's budget."""
HELD_BYTES_MAX: Final = 32 * MIB
"""Of the deliveries that wait for one connection's socket. Further ones go back to their queues."""
TURN_S: Final = 0.1
"""How long the shared prefetch is kept for a consumer that had to give a message back."""
RESTRICTED_RETRY_S: Final = 1.0
"""How often a restricted channel checks whether the user's other channels have released memory."""
DELIVERY_OVERHEAD_BYTES: Final = 256


class _Subscription:
    """One consumer. It implements `Receiver`.

    Attributes:
        held: deliveries that wait for the socket or for a turn. Giving them back would change their order.
        refused_bytes: the size of a delivery that was given back, until there is memory for it.
        is_idle: it has received nothing since the last `check`.
        returns_pending: positive until the queue has taken back all that was returned.
    """

    consumer: Consumer
    source: Source
    window: Window

    def __init__(self, owner: Consumers, tag: str) -> None:
        self.tag = tag
        self.prefix = methods.deliver_prefix(tag)
        self.held: deque[Delivered] = deque()
        self.is_cancelled = self.is_idle = False
        self.returns_pending = 0
        self.refused_bytes = 0
        self._owner = owner

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        self._owner.receive(self, deliveries)

    def cancelled(self, error: LogClusterError) -> None:
        self._owner.cancelled(self)

    def offer(self, room: int) -> None:
        """Ask for this many messages, as credit and reserve."""
        window = self.window
        if window.credit > room:
            self.block(0)
        credit = max(window.credit, min(room, window.credit_max))
        count, reserve = credit - window.credit, min(room - credit, RESERVE_MAX)
        if count or reserve != window.reserve:
            window.credit, window.reserve, window.is_blocked = credit, reserve, False
            self.consumer.grant(count, reserve)

    def block(self, reserve: int) -> None:
        """Ask for no more messages."""
        window = self.window
        if not window.is_blocked or reserve < window.reserve:
            window.credit, window.reserve, window.is_blocked = 0, reserve, True
            self.consumer.withdraw(reserve)


class Consumers:
    """Starts and cancels the consumers of one channel, and writes their deliveries."""

    def __init__(self, context: ConnectionContext, number: int, deliveries: Deliveries) -> None:
        self._context = context
        self._number = number
        self._deliveries = deliveries
        self._prefetch = deliveries.prefetch
        self._by_tag: dict[str, _Subscription] = {}
        self._replies: _Subscription | None = None
        self._passed_over: dict[_Subscription, None] = {}
        self._turn_timer: asyncio.TimerHandle | None = None
        self._quota_timer: asyncio.TimerHandle | None = None
        self._retry_timer: asyncio.TimerHandle | None = None
        self._held_notices: list[bytes] | None = None
        self._own_turn_cost = 0
        """What may still be spent on large properties although the turn's budget is used up."""
        self._is_closed = self._is_yielding = False

    @property
    def queue_names(self) -> list[str]:
        return [one.source.queue.name for one in self._by_tag.values() if one is not self._replies]

    def reply_address(self) -> str | None:
        """Return the address of the direct reply-to consumer, if there is one."""
        return None if self._replies is None else self._replies.source.queue.name

    async def start(
        self, name: str, tag: str, options: ConsumerOptions, *, is_no_ack: bool, timeout_ms: int | None, reply: bytes
    ) -> None:
        """Add a consumer, and send `reply` ahead of its first delivery."""
        if tag in self._by_tag:
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"attempt to reuse consumer tag '{tag}'")
        if len(self._by_tag) >= CONSUMERS_MAX:
            self._context.report("amqp_consumers_per_channel")
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"reached maximum ({CONSUMERS_MAX}) of consumers per channel")
        if self._context.consumer_count >= CONNECTION_CONSUMERS_MAX:
            self._context.report("amqp_consumers_per_connection")
            message = f"reached maximum ({CONNECTION_CONSUMERS_MAX}) of consumers per connection"
            raise AmqpError(ReplyCode.NOT_ALLOWED, message)
        self._deliveries.check_room()
        one = _Subscription(self, tag)
        queue, one.consumer = await self._subscribe(name, one, options, is_no_ack)
        one.window = self._prefetch.add(is_no_ack=is_no_ack)
        if queue.owner is not None:  # its messages are in this broker's memory already
            one.window.credit_max = CREDIT_MAX
        one.source = Source(queue, one.consumer, one.window, timeout_ms)
        self._deliveries.add(one.source)
        self._by_tag[tag] = one
        self._context.consumer_count += 1
        self._context.listener.totals.consumers += 1
        if name == REPLY_QUEUE:
            self._replies = one
        if self._is_closed:
            self._end(one)
            return
        self._context.link.send(reply)
        if one.is_cancelled:
            self.cancelled(one)
        self._throttle(0)
        self.refill()

    async def _subscribe(
        self, name: str, one: _Subscription, options: ConsumerOptions, is_no_ack: bool
    ) -> tuple[NamedQueue, Consumer]:
        if name != REPLY_QUEUE:
            return await self._context.session.consume(name, one, options)
        if not is_no_ack:
            raise precondition_failed("reply consumer cannot acknowledge; set no-ack")
        if self._replies is not None:
            raise precondition_failed("reply consumer already set")
        return await self._context.session.consume_replies(one)

    async def cancel(self, tag: str) -> None:
        """Cancel a consumer, if there is one. The client keeps its unsettled messages."""
        if (one := self._by_tag.get(tag)) is not None:
            self._remove(one)
            try:
                await one.consumer.cancel()
            finally:
                self._retire(one)

    def cancelled(self, one: _Subscription) -> None:
        """Tell the client that the broker has ended a consumer."""
        one.is_cancelled = True
        if self._by_tag.get(one.tag) is one:
            self._end(one)
            if self._context.takes_cancels:
                notice = methods.encode(self._number, methods.Basic.Cancel, consumer_tag=one.tag, nowait=True)
                if self._held_notices is None:
                    self._context.link.send(notice)
                else:
                    self._held_notices.append(notice)

    @contextmanager
    def holding_notices(self) -> Iterator[None]:
        """Send cancellations after the block. py-amqp raises if one precedes the response that it waits for."""
        held = self._held_notices = []
        try:
            yield
        finally:
            self._held_notices = None
            if held and not self._is_closed:
                self._context.link.send(b"".join(held))

    def _end(self, one: _Subscription) -> None:
        self._remove(one)
        self._retire(one)

    def _remove(self, one: _Subscription) -> None:
        one.is_cancelled = True
        del self._by_tag[one.tag]
        self._context.consumer_count -= 1
        self._context.listener.totals.consumers -= 1
        self._passed_over.pop(one, None)
        self._prefetch.remove(one.window)
        one.consumer.withdraw()
        self._give_back(one)

    def _retire(self, one: _Subscription) -> None:
        self._deliveries.retire(one.source)
        if one is self._replies:
            self._replies = None
            self._context.session.close_replies(one.source.queue)

    def close(self) -> None:
        """End all consumers. The client can still settle its messages."""
        self._is_closed = True
        for one in list(self._by_tag.values()):
            self._end(one)
        for timer in (self._turn_timer, self._quota_timer, self._retry_timer):
            if timer is not None:
                timer.cancel()

    # Deliveries

    def receive(self, one: _Subscription, deliveries: Sequence[Delivered]) -> None:
        """Write deliveries, or hold them until the socket has room."""
        context = self._context
        if one.is_cancelled or context.is_ending:
            one.consumer.give_back(deliveries)
            return
        size_bytes = _size_bytes(deliveries)
        one.window.received(len(deliveries), size_bytes)
        if self._passed_over:
            self._end_turn(one)
        one.is_idle = False
        one.held.extend(deliveries)
        context.held_bytes += size_bytes
        self._deliveries.held_bytes += size_bytes
        if not one.returns_pending:
            self._write(one)
        if one.held and (one.returns_pending or self._holds_too_much(one)):
            self._return_in_order(one)
        self.refill_soon()

    def check(self) -> None:
        """Give back what waits for a full socket if the user's other consumers need the memory."""
        for one in list(self._by_tag.values()):
            was_idle, one.is_idle = one.is_idle, True
            if one.held and was_idle and self._deliveries.is_crowded:
                self._return_in_order(one)

    def _return_in_order(self, one: _Subscription) -> None:
        """Deliveries that are still on their way go back too, or they would overtake these."""
        one.refused_bytes = one.refused_bytes or _size_bytes([one.held[0]])
        one.returns_pending += 1
        self._give_back(one)
        self._deliveries.recount()
        self._context.spawn(self._finish_return(one))

    async def _finish_return(self, one: _Subscription) -> None:
        with suppress(LogClusterError):  # the relay keeps trying
            await one.consumer.flush()
        one.returns_pending -= 1
        self.refill_soon()

    def _holds_too_much(self, one: _Subscription) -> bool:
        self._deliveries.recount()
        context = self._context
        return context.held_bytes > HELD_BYTES_MAX or (
            self._prefetch.restriction > 0 and not context.may_deliver(_size_bytes([one.held[0]]))
        )

    def _write(self, one: _Subscription) -> None:
        context, source, number = self._context, one.source, self._number
        link, add_tag, is_no_ack = context.link, self._deliveries.unsettled.add, one.window.is_no_ack
        room, turns = self._prefetch.room(one.window), context.listener.turns
        sent: list[Delivered] = []
        has_room = context.may_deliver(DELIVERY_OVERHEAD_BYTES)
        while has_room and one.held and len(sent) < room and not link.is_full:
            if link.is_narrow and not context.may_deliver(_size_bytes([one.held[0]])):
                break
            if turns.is_full and self._own_turn_cost <= 0 and _has_large_properties(one.held[0]):
                self._yield()
                break
            delivered = one.held.popleft()
            exchange, key, properties, body = source.content(delivered)
            if len(properties) > LARGE_PROPERTIES_BYTES:
                turns.spend(len(properties) >> 3)
                self._own_turn_cost -= len(properties) >> 3
            tag = add_tag(None if is_no_ack else (source, receipt(delivered), context.served_ms))
            link.send_delivery(
                methods.encode_deliver(number, one.prefix, tag, delivered.is_redelivered, exchange, key)
                + content_frames(number, properties, body, context.frame_bytes_max)
            )
            sent.append(delivered)
        if sent:
            size_bytes = _size_bytes(sent)
            context.held_bytes -= size_bytes
            self._deliveries.held_bytes -= size_bytes
            self._deliveries.sent(source, sent, is_no_ack=is_no_ack)
            self._throttle(size_bytes - DELIVERY_OVERHEAD_BYTES * len(sent))
        if one.held and len(sent) == room:  # the limit was lowered, or other consumers have used the shared one
            self._return_in_order(one)
            if self._prefetch.shared_limit:
                self._passed_over[one] = None

    def _yield(self) -> None:
        if not self._is_yielding:
            self._is_yielding = True
            self._context.spawn(self._write_in_own_turn())

    async def _write_in_own_turn(self) -> None:
        await self._context.listener.turns.next()
        self._is_yielding, self._own_turn_cost = False, TURN_COST_MAX
        self.refill()
        self._own_turn_cost = 0

    def _give_back(self, one: _Subscription) -> None:
        if held := list(one.held):
            one.held.clear()
            size_bytes = _size_bytes(held)
            self._context.held_bytes -= size_bytes
            self._deliveries.held_bytes -= size_bytes
            one.window.credit = one.window.reserve = 0
            one.consumer.withdraw()
            one.consumer.give_back(held)

    def _throttle(self, size_bytes: int) -> None:
        if wait_ms := self._context.session.delivered(size_bytes):
            if self._quota_timer is not None:
                self._quota_timer.cancel()
            self._quota_timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self._end_throttle)

    def _end_throttle(self) -> None:
        self._quota_timer = None
        self.refill()

    # Credit

    def refill_soon(self) -> None:
        """Call `refill` once for everything that happens in this turn."""
        self._context.link.before_flush(self.refill)

    def refill(self) -> None:
        """Write what is held, and bring each consumer's credit to what it may have."""
        context = self._context
        if context.is_ending:
            return
        subscriptions = list(self._by_tag.values())
        for one in subscriptions:
            if one.held:
                self._write(one)
        self._deliveries.recount()
        if self._prefetch.restriction and subscriptions and self._retry_timer is None:
            self._retry_timer = asyncio.get_running_loop().call_later(RESTRICTED_RETRY_S, self._retry)
        turn = self._turn()
        for one in subscriptions:
            window = one.window
            if one.refused_bytes and not one.returns_pending and context.may_deliver(one.refused_bytes):
                one.refused_bytes = 0
            is_paused = self._quota_timer is not None or one.is_cancelled or one.refused_bytes
            is_waiting = turn is not None and turn is not one and not window.is_no_ack
            room = 0 if is_paused or is_waiting else self._prefetch.room(window)
            if room and not context.link.is_full and not one.held:
                one.offer(room)
            elif window.credit or window.reserve:
                one.block(max(0, min(room, BLOCKED_RESERVE_MAX) - len(one.held)))

    def _retry(self) -> None:
        self._retry_timer = None
        self.refill()

    def _turn(self) -> _Subscription | None:
        """Return the consumer that gets the shared room alone. Otherwise the nearest queue would always take it."""
        for one in self._passed_over:
            if self._prefetch.room(one.window):
                if self._turn_timer is None:
                    self._turn_timer = asyncio.get_running_loop().call_later(TURN_S, self._turn_expired, one)
                return one
        return None

    def _end_turn(self, one: _Subscription) -> None:
        self._passed_over.pop(one, None)
        if self._turn_timer is not None:
            self._turn_timer.cancel()
            self._turn_timer = None

    def _turn_expired(self, one: _Subscription) -> None:
        self._end_turn(one)
        self.refill()


def _has_large_properties(delivered: Delivered) -> bool:
    return sum(len(value or b"") for _, value in delivered.message.headers) > LARGE_PROPERTIES_BYTES


def _size_bytes(deliveries: Sequence[Delivered]) -> int:
    size_bytes = DELIVERY_OVERHEAD_BYTES * len(deliveries)
    for delivered in deliveries:
        _, body, headers = delivered.message
        size_bytes += len(body) + (len(headers[0][1] or b"") if headers else 0)  # the first header is the properties
    return size_bytes
