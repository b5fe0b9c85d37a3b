"""What a leader knows about the brokers that consume from it: their links, attachments and holders."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from logcluster.broker.relay.consuming.messages import Event, Operation, Outbox


class SubscribedQueue(Protocol):
    """The inputs of a queue at its leader."""

    def post(self, subscriber: Subscriber, operation: Operation) -> None:
        """Queue an operation."""

    def detach(self, subscriber: Subscriber, *, is_dead: bool = False) -> None:
        """End an attachment."""

    def wake(self) -> None:
        """Look for work."""


class Listener:
    """The leader's end of a link.

    Args:
        wake: asks the transport to call `take_events` soon.
        abort: ends the transport.

    Attributes:
        subscribers: the attachments, by handle.
        stalled: the queues that deliver nothing on this link until its outbox has room.
    """

    def __init__(
        self, broker_id: int, incarnation_id: bytes, wake: Callable[[], None], *, abort: Callable[[], None]
    ) -> None:
        self.process = (broker_id, incarnation_id)
        self.abort = abort
        self.outbox: Outbox[Event] = Outbox(wake)
        self.subscribers: dict[int, Subscriber] = {}
        self.stalled: dict[SubscribedQueue, None] = {}

    def take_events(self) -> list[Event]:
        """Return the events of the next frame."""
        events = self.outbox.take()
        if self.stalled and not self.outbox.is_congested:
            stalled, self.stalled = self.stalled, {}
            for queue in stalled:
                queue.wake()
        return events


class Subscriber:
    """One attachment of a broker to a queue.

    Attributes:
        is_attached: events can be sent. Afterwards, the holders wait briefly for the broker's next attachment.
        is_stalled: its consumers receive nothing, because the link is congested.
    """

    __slots__ = ("handle", "holders", "is_attached", "is_stalled", "listener", "queue")

    def __init__(self, listener: Listener, handle: int, queue: SubscribedQueue) -> None:
        self.listener = listener
        self.handle = handle
        self.queue = queue
        self.holders: dict[int, Holding] = {}
        self.is_attached = True
        self.is_stalled = False

    def holding(self, holder_id: int) -> Holding:
        """Return a holder, and add it if it is new."""
        if holder_id not in self.holders:
            self.holders[holder_id] = Holding(self, holder_id)
        return self.holders[holder_id]

    def take_over(self, previous: Subscriber) -> None:
        """Replace an earlier attachment of the same broker, and keep its holders."""
        previous.detach()
        self.holders, previous.holders = previous.holders, {}
        for holding in self.holders.values():
            holding.subscriber = self

    def send(self, kind: Event.Kind.ValueType, *, size_bytes: int = 32, **fields: Any) -> None:
        """Send an event, unless the attachment has ended."""
        if self.is_attached:
            self.listener.outbox.put(Event(kind=kind, handle=self.handle, **fields), size_bytes)

    def detach(self) -> None:
        """Accept no more operations, and send no more events."""
        self.is_attached = False
        self.listener.subscribers.pop(self.handle, None)


class Holding:
    """A consumer or fetcher, and the messages that it holds.

    Attributes:
        held: the delivery count of each message, by offset.
        limit, sent_count: the consumer's credit is the difference.
        reserve, is_blocked: see `QueueConsumers.set_reserve`. The reserve counts from `limit`.
    """

    __slots__ = ("connection_id", "held", "id", "is_blocked", "limit", "reserve", "sent_count", "subscriber")

    def __init__(self, subscriber: Subscriber, holder_id: int) -> None:
        self.subscriber = subscriber
        self.id = holder_id
        self.held: dict[int, int] = {}
        self.limit = self.reserve = self.sent_count = self.connection_id = 0
        self.is_blocked = False
