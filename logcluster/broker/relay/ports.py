"""What listeners and the parts of the relay expect of one another. Nothing here checks ACLs or quotas."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple, Protocol, Self, TypeAlias

from logcluster.broker.relay.pacing import Pacing
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB
from logcluster.model.routing.entries import NamedQueue, Owner, QueueCounts
from logcluster.model.routing.messages import Delivered, Message
from logcluster.model.transactions import TransactionIdentity

BODY_SIZE_BYTES_MAX: Final = BATCH_SIZE_BYTES_MAX - 192 * KIB
"""The largest body that a listener should accept. The rest of a batch is for properties and dead-letter history."""
COPY_OVERHEAD_BYTES: Final = 3 * KIB
"""What a caller of `Pacing` adds to a message's size for its routing key and its batch."""

Outcome: TypeAlias = Literal["ack", "requeue", "reject"]
Confirmation: TypeAlias = "asyncio.Future[LogClusterError | None]"
"""Resolves to None when a message is stored, or to the error. Many messages share one, so it must not be cancelled."""


class Receiver(Protocol):
    """The listener's side of a consumer. Its methods must not raise or block."""

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        """Take messages, in delivery order."""

    def cancelled(self, error: LogClusterError) -> None:
        """The broker ended the consumer, for example because the queue was deleted. It can still settle."""


class Holder(Protocol):
    """Holds the unsettled messages of one consumer, or those that one channel fetched from one queue.

    It keeps them across leader changes, and for any length of time.
    """

    connection_id: int
    """Set by the listener, so that the leader can tell operators who holds a message."""

    def settle(self, deliveries: Sequence[Delivered], outcome: Outcome) -> None:
        """Report an outcome. It is retried until it is stored, or the queue is gone. A `receipt` is enough."""

    async def accept(self, deliveries: Sequence[Delivered], outcome: Outcome, transaction: TransactionIdentity) -> None:
        """Make an "ack" or a "reject" part of a transaction. The holder keeps the messages until `settle`. Idempotent.

        Raises:
            InvalidRecordState: one of them has been requeued, because this broker was out of contact.
        """

    def give_back(self, deliveries: Sequence[Delivered]) -> None:
        """Return messages that the client has never seen. They do not count as delivered."""

    async def flush(self) -> None:
        """Wait until all outcomes so far are stored. Raises `RequestTimedOut` if they are not; retries continue."""

    def close(self) -> None:
        """Stop deliveries and requeue every unsettled message, after the outcomes so far. `flush` waits for it."""


Settlements: TypeAlias = Mapping[tuple[Holder, Outcome], Sequence[Delivered]]
"""What a transaction acknowledges or rejects."""


class Consumer(Holder, Protocol):
    """A subscription to a queue. It starts without credit, so that the listener can respond first."""

    def grant(self, count: int, reserve: int = 0) -> None:
        """Allow `count` more deliveries. Settling grants nothing: the listener owns the prefetch window.

        Args:
            reserve: how many more than its credit the client has room for. They may be delivered too.
        """

    def withdraw(self, reserve: int = 0) -> None:
        """Take back the unused credit. Deliveries that are already on their way still arrive.

        Args:
            reserve: how many new messages a durable queue keeps for a moment, because the socket may drain.
        """

    async def cancel(self) -> None:
        """Stop deliveries; none arrives after this returns. The consumer keeps its unsettled messages."""


class Fetcher(Holder, Protocol):
    """Takes single messages on request. It does not count as a consumer."""

    async def get(self) -> tuple[Delivered | None, int]:
        """Return the next ready message, if there is one, and the number of ready messages that remain."""


class ConsumerOptions(NamedTuple):
    """How a consumer shares its queue with others."""

    is_exclusive: bool = False
    priority: int = 0
    """Consumers with a lower priority receive messages only while no consumer with a higher one has credit."""


class Dependents(NamedTuple):
    """What depends on a queue, apart from the messages and consumers that are counted."""

    letter_count: int = 0
    """The messages that wait to be dead-lettered."""
    may_have_consumers: bool = False
    """A broker that does not respond may have consumers."""


class Consuming(Protocol):
    """The reading side of queues.

    The coroutines wait for a leader for up to 30 seconds, and raise `QueueNotFound` if the queue was deleted.
    They see every message that was confirmed before the call, and every outcome that this broker reported before it.
    """

    async def consume(self, queue: NamedQueue, receiver: Receiver, options: ConsumerOptions) -> Consumer:
        """Add a consumer. Raises `QueueInExclusiveUse` if it conflicts with an existing one."""

    def fetcher(self, queue: NamedQueue) -> Fetcher:
        """Return a new fetcher."""

    async def count(self, queue: NamedQueue, *, is_use: bool = False) -> QueueCounts:
        """Count messages and consumers. `is_use` restarts the queue's `expires_ms`."""

    async def dependents(self, queue: NamedQueue, *, checks_brokers: bool) -> Dependents:
        """Give dead letters a moment to leave a queue that is about to be deleted, and return what depends on it."""

    async def await_transactions(self, queue: NamedQueue, *, refusal: str) -> None:
        """Wait until `count` includes every message that is confirmed now. Raises PreconditionFailed after a while."""

    async def delete_if(self, queue: NamedQueue, *, empty: bool, unused: bool) -> None:
        """Have the leader check a queue and delete it in one step. Raises `PreconditionFailed`.

        The caller must also delete the queue from the catalog: this does nothing for a light queue or on a standby.
        """

    async def purge(self, queue: NamedQueue) -> int:
        """Remove the ready messages, and return their number."""


class Publishing(Protocol):
    """The writing side of queues."""

    pacing: Pacing

    def publish(self, queue: NamedQueue, message: Message, user: str = "") -> Confirmation:
        """Append a message once, after all that this broker has published to the queue before.

        The confirmation is `QueueFull` if a length limit refuses the message. A message for a queue that has been
        deleted is confirmed, as if it had arrived just before the deletion. The confirmation may already be resolved.
        Until then the message is charged to `user`. Beyond that user's share, the confirmation is `Overloaded`.
        """

    def delay(self, queue: NamedQueue, message: Message, user: str, author: str = "") -> Confirmation:
        """As `publish`, for a holding queue: schedule the message by its `x-delay`, on behalf of an author."""

    @property
    def pending_bytes(self) -> int:
        """The size of all messages that wait for their confirmation."""

    def is_congested(self, queue: NamedQueue) -> bool:
        """Whether a caller that has just published to this queue should wait for `room` before it continues.

        Messages of callers that do not wait are eventually refused with `Overloaded`.
        """

    async def room(self, queue: NamedQueue) -> None:
        """Wait until the queue is not congested. Pending messages are stored or fail within 30 seconds."""


class Transaction(Protocol):
    """Messages, acknowledgements and rejections that take effect together or not at all.

    After a definite error, none of them ever takes effect. Only `commit` raises other errors.
    """

    async def publish(self, queue: NamedQueue, message: Message) -> None:
        """Add a message, when there is memory for it. A refusal may be raised by a later call."""

    async def commit(self, settlements: Settlements) -> None:
        """Return when the queues have the messages. The caller must then `settle` the deliveries, to release them."""

    async def __aenter__(self) -> Self: ...

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Abort the transaction unless it has committed."""


class Relay(Consuming, Publishing, Protocol):
    """All queues of the cluster, light and durable, as seen from one broker."""

    users: dict[Owner, str]
    """The user of each connection to this broker, who is charged for its exclusive queues."""

    @property
    def has_transactions(self) -> bool:
        """False during a rolling upgrade, while some brokers may not take part in them."""

    async def begin(self, user: str, author: str) -> Transaction:
        """Begin a transaction. The arguments are as for `delay`."""

    def open_reply_queue(self, virtual_host: str, user: str = "") -> NamedQueue:
        """Create a light queue that is not in the catalog. Its name tells every broker where it is."""

    def close_reply_queue(self, queue: NamedQueue) -> None:
        """Delete a reply queue."""

    def find_reply_queue(self, virtual_host: str, name: str) -> NamedQueue | None:
        """Return what `publish` and `count` need to reach a reply queue, or None if the name is not of that form."""

    def check_may_drop(self) -> None:
        """Raise `TopicReadOnly` on a standby, where a message may have no queue only for lack of the definitions."""
