"""Sends messages to the client, and applies its acknowledgements. It does not know how the messages are obtained."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from logcluster.broker.relay.ports import Holder, Outcome
from logcluster.core.amqp.messages import Content, for_consumer
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Delivered
from logcluster.protocols.amqp.context import ConnectionContext
from logcluster.protocols.amqp.listener import RULES
from logcluster.protocols.amqp.prefetch import Prefetch, Window
from logcluster.protocols.amqp.unsettled import Unsettled

CHANNEL_BYTES: Final = 4_500
SOURCE_BYTES: Final = 2_500
UNSETTLED_BYTES: Final = 450
"""The body of a delivery is not kept, so this does not depend on its size."""
HEADROOM_DIVISOR: Final = 8
"""Consumers that hold much leave this part of the pool free in each share, for those that hold little."""
LAST_HEADROOM_DIVISOR: Final = 10
"""Those leave this part free, so that the user can still start consumers: about 1,700 by default."""
SMALL_CONSUMER_DIVISOR: Final = 250
"""A consumer holds little up to this part of the pool: about 1,100 messages by default."""
TIMEOUT_MARGIN_MS: Final = 2 * RULES.check_interval_ms
"""A delivery can just precede a check. After a pause, another check can precede the reading of its acknowledgement."""
SEARCHED_PER_MS: Final = 2
"""Many old deliveries with a long timeout make the search for overdue ones less frequent."""


class Source:
    """A consumer or a fetcher, as long as the client has unsettled messages from it or may get more.

    Attributes:
        window: None for a fetcher, to which prefetch limits do not apply.
        timeout_ms: the consumer's own `x-consumer-timeout`.
    """

    __slots__ = ("_has_counts", "holder", "is_retired", "queue", "timeout_ms", "unsettled_count", "window")

    def __init__(self, queue: NamedQueue, holder: Holder, window: Window | None, timeout_ms: int | None = None) -> None:
        self.timeout_ms = timeout_ms
        self.queue = queue
        self.holder = holder
        self.window = window
        self.unsettled_count = 0
        self.is_retired = False
        self._has_counts = queue.options.delivery_limit is not None or queue.arguments.get("x-queue-type") == "quorum"

    def content(self, delivered: Delivered) -> Content:
        """Return the AMQP form of a message."""
        earlier_count = delivered.delivery_count - 1 if self._has_counts and delivered.delivery_count > 1 else 0
        return for_consumer(delivered.message, self.queue.name, earlier_count=earlier_count)


Sent = tuple[Source, Delivered, int]
"""The last item is the connection's `served_ms` at the delivery."""
Tagged = tuple[int, Sent]


class Deliveries:
    """The messages that one channel has handed to its client. It charges them and the channel to the user.

    Attributes:
        held_bytes: of the deliveries that wait for the socket.

    Raises:
        LimitExceeded: the user's share has no room for another channel.
    """

    def __init__(self, context: ConnectionContext) -> None:
        self.prefetch = Prefetch(may_adjust=context.may_be_celery)
        self.unsettled: Unsettled[Sent] = Unsettled()
        self._context = context
        self._sources: dict[Source, None] = {}
        self._uncommitted: list[tuple[list[Tagged], Outcome]] = []
        self._pool, self._user = context.listener.pools["amqp_channels"], context.session.caller.principal
        self.held_bytes = self._unsettled_count = self._charged_bytes = self._next_search_ms = 0
        self._is_released = False
        self._pool.check(self._user, CHANNEL_BYTES)
        self.recount()

    def recount(self) -> None:
        """Update the user's charge and `prefetch.restriction`. Callers do this once for many messages."""
        if self._is_released:
            return
        pool = self._pool
        size_bytes = CHANNEL_BYTES + SOURCE_BYTES * len(self._sources) + UNSETTLED_BYTES * self._unsettled_count
        if change := size_bytes + self.held_bytes - self._charged_bytes:
            self._charged_bytes += change
            pool.add(self._user, change)
        restriction = 0
        if pool.used_bytes > pool.bytes_max // 4 and not self._has_headroom(HEADROOM_DIVISOR):
            restriction = 1
            if self._has_headroom(LAST_HEADROOM_DIVISOR):
                restriction = max(1, pool.bytes_max // SMALL_CONSUMER_DIVISOR // UNSETTLED_BYTES)
            if not self.prefetch.restriction:
                self._context.report(pool.limit)
        self.prefetch.restriction = restriction

    @property
    def is_crowded(self) -> bool:
        """Whether the user holds more than half of its share."""
        return not self._pool.has_headroom(self._user, self._pool.share_bytes // 2)

    def _has_headroom(self, divisor: int) -> bool:
        return self._pool.has_headroom(self._user, self._pool.bytes_max // divisor)

    def check_room(self) -> None:
        """Raises `LimitExceeded` if the user's share has no room for another consumer or fetched message."""
        self.recount()
        self._pool.check(self._user, SOURCE_BYTES)

    def release(self) -> None:
        """End the charge, because the channel is gone. Idempotent."""
        self._pool.add(self._user, -self._charged_bytes)
        self._charged_bytes, self._is_released = 0, True

    @property
    def source_count(self) -> int:
        return len(self._sources)

    def add(self, source: Source) -> None:
        if (owner := self._context.session.owner) is not None:
            source.holder.connection_id = owner.connection_id
        self._sources[source] = None
        self.recount()

    def sent(self, source: Source, sent: Sequence[Delivered], *, is_no_ack: bool) -> None:
        """Account for messages that have been tagged and written."""
        self._context.delivered_count += len(sent)
        self._context.listener.totals.delivered += len(sent)
        if is_no_ack:
            source.holder.settle(sent, "ack")
            return
        source.unsettled_count += len(sent)
        self._unsettled_count += len(sent)
        if source.window is not None:
            self.prefetch.count(source.window, len(sent))

    def settle(self, taken: list[Tagged], outcome: Outcome) -> None:
        """Report the outcome of deliveries that were taken from `unsettled`."""
        if len(taken) == 1:
            source, delivered, _ = taken[0][1]
            self._settle(source, (delivered,), outcome)
            return
        by_source: dict[Source, list[Delivered]] = {}
        for _, (source, delivered, _) in taken:
            by_source.setdefault(source, []).append(delivered)
        for source, deliveries in by_source.items():
            self._settle(source, deliveries, outcome)

    def _settle(self, source: Source, deliveries: Sequence[Delivered], outcome: Outcome) -> None:
        count = len(deliveries)
        self._context.listener.totals.settled[outcome] += count
        self._unsettled_count -= count
        source.holder.settle(deliveries, outcome)
        source.unsettled_count -= count
        if source.window is not None:
            self.prefetch.count(source.window, -count)
        if source.is_retired:
            self.retire(source)

    def find_overdue(self) -> tuple[NamedQueue, int] | None:
        """Return the queue and the timeout of a delivery that the client has not settled in time."""
        now_ms = self._context.served_ms - TIMEOUT_MARGIN_MS
        if not self.unsettled or now_ms < max(self._next_search_ms, next(iter(self.unsettled))[2]):
            return None
        timeouts = {one: ms for one in self._sources if one.unsettled_count and (ms := self._timeout_ms(one))}
        if not timeouts:
            return None
        latest_ms = now_ms - min(timeouts.values())
        for count, (source, _, sent_ms) in enumerate(self.unsettled):
            if sent_ms > latest_ms:
                break
            if source in timeouts and sent_ms + timeouts[source] <= now_ms:
                return source.queue, timeouts[source]
            self._next_search_ms = now_ms + count // SEARCHED_PER_MS
        return None

    def _timeout_ms(self, source: Source) -> int:
        """0 means none. A policy may have changed the queue since the delivery."""
        listener = self._context.listener
        queue = listener.find_queue(source.queue.virtual_host, source.queue.name) or source.queue
        timeout_ms = source.timeout_ms or queue.options.consumer_timeout_ms
        return listener.consumer_timeout_ms if timeout_ms is None else timeout_ms

    def settle_at_commit(self, taken: list[Tagged], outcome: Outcome) -> None:
        if taken:
            self._uncommitted.append((taken, outcome))

    def settlements(self) -> dict[tuple[Holder, Outcome], list[Delivered]]:
        """Return what the transaction has acknowledged or rejected. A requeue happens even if this broker dies."""
        by_holder: dict[tuple[Holder, Outcome], list[Delivered]] = {}
        for taken, outcome in self._uncommitted:
            for _, (source, delivered, _) in taken if outcome != "requeue" else ():
                by_holder.setdefault((source.holder, outcome), []).append(delivered)
        return by_holder

    def commit(self) -> None:
        uncommitted, self._uncommitted = self._uncommitted, []
        for taken, outcome in uncommitted:
            self.settle(taken, outcome)

    def rollback(self) -> None:
        """Make the transaction's deliveries unsettled again. They are not requeued."""
        uncommitted, self._uncommitted = self._uncommitted, []
        if uncommitted:
            self.unsettled.restore(entry for taken, _ in uncommitted for entry in taken)

    def retire(self, source: Source) -> None:
        """Close a source that brings no more messages, now or when its last message is settled."""
        source.is_retired = True
        if not source.unsettled_count and source in self._sources:
            source.holder.close()
            self._context.spawn(self._forget(source))

    async def _forget(self, source: Source) -> None:
        with suppress(LogClusterError):  # the relay keeps trying
            await source.holder.flush()
        self._sources.pop(source, None)
        self.recount()

    async def flush(self) -> None:
        """Wait until all outcomes so far are stored.

        Raises:
            RequestTimedOut: they are not, but the relay keeps trying.
        """
        for source in list(self._sources):
            await source.holder.flush()

    def close(self) -> None:
        """Requeue every unsettled message."""
        self.unsettled.take(0, is_multiple=True)
        self._uncommitted, self._unsettled_count = [], 0
        self.recount()
        for source in self._sources:
            if source.unsettled_count or not source.is_retired:
                source.is_retired, source.unsettled_count = True, 0
                source.holder.close()
