"""`Delivery`, a record that a queue worker holds, with its lease and the outcomes with which it is settled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import wraps
from inspect import markcoroutinefunction
from types import TracebackType
from typing import Any, Final, NamedTuple, Protocol, Self, TypeVar

from logcluster.client.error_text import safe_text
from logcluster.client.misuse import is_misuse, misuse
from logcluster.client.outputs import Input, is_neighbours
from logcluster.client.records import ConsumerRecord, Key_co, Value_co
from logcluster.client.tracebacks import format_traceback
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.priority import priority_of
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, None]])
DELAY_MS_MAX: Final = 366 * 24 * 60 * 60 * 1000


class Outcome(NamedTuple):
    """The client's internal form of a settlement or lock renewal; see `Settlement` in the protocol."""

    kind: pb.SettlementKind.ValueType
    is_returned: bool = False
    delay_ms: int | None = None
    error: str = ""
    reason: str = ""
    traceback: str = ""


ACCEPT: Final = Outcome(pb.SETTLEMENT_KIND_ACCEPT)
RENEW: Final = Outcome(pb.SETTLEMENT_KIND_RENEW)
RETURN: Final = Outcome(pb.SETTLEMENT_KIND_RELEASE, is_returned=True)


def failure(error: BaseException) -> Outcome:
    """The outcome of work that ended with an exception; a usage error or another handler's send is not counted."""
    if is_misuse(error) or is_neighbours(error):
        return RETURN
    name = safe_text(type(error).__name__)
    return Outcome(pb.SETTLEMENT_KIND_RELEASE, error=name, reason=safe_text(error), traceback=format_traceback(error))


class Owner(Protocol):
    """The interface through which a delivery calls its queue."""

    def settle(
        self, deliveries: Sequence[Delivery[Any, Any]], outcome: Outcome, transaction: TransactionIdentity | None = None
    ) -> Awaitable[None]:
        """Settle, or accept when a transaction is committed; the outcome comes by awaiting, and comes about without."""
        ...

    def intend(self, deliveries: Sequence[Delivery[Any, Any]], outcome: Outcome) -> Coroutine[Any, Any, None]:
        """As `settle`, but the outcome wins over later ones even if the result is never awaited; from any thread."""
        ...

    def succeeded(self, delivery: Delivery[Any, Any]) -> Awaitable[None]:
        """Its block ended without an exception: accept it, unless it has an outcome already."""
        ...

    def failed(self, delivery: Delivery[Any, Any], error: BaseException) -> None:
        """The work on it ended with an exception, which nobody here waits to hear more about."""
        ...


class Delivery(ConsumerRecord[Value_co, Key_co]):
    """A queue record that is locked to this worker until it is settled. It has all fields of `ConsumerRecord`.

    ```python
    async with delivery:
        await work(delivery.value)
    ```

    Leaving the block acknowledges the record. An exception fails the delivery, as `nack` does, and propagates.

    You can also call `ack`, `nack` or `reject`, inside or outside the block. Each returns when the outcome is durable.
    The first outcome is final: repeating it has no effect, and a different one raises `InvalidRecordState`.
    """

    _lease: Lease
    _is_in_block = False
    _input: Input | None = None
    """Set when a handler receives it."""
    _first_send = 0
    """The number of the client's next send when the application received it."""

    @property
    def delivery_count(self) -> int:
        """How many times the record has been delivered, including this delivery.

        Deliveries that a worker fetched and returned without a failure count too. The attempt is `failure_count + 1`.
        """
        return self._lease.delivery_count

    @property
    def failure_count(self) -> int:
        """How many earlier deliveries failed or ended with the loss of their worker."""
        return self._lease.failure_count

    @property
    def last_reason(self) -> str:
        """The reason for the most recent failure. Empty if the record has not failed."""
        return self._lease.last_reason

    @property
    def priority(self) -> int:
        """The priority with which the record was sent, from 0 to 255. It may exceed `queue.priority.max`."""
        return priority_of(self.headers)

    async def ack(self) -> None:
        """Acknowledge the record, once the sends that were made while it was being processed are stored.

        Raises:
            RecordsLost: Such a send has failed, and its result was never checked. The delivery fails with this error.
            InvalidRecordState: The delivery was already settled with another outcome, or this worker no longer holds
                the record. The record may be processed twice.
            LogClusterError: The broker did not confirm the outcome.

        Cancellation:
            The record is still acknowledged.
        """
        await self._lease.owner.settle((self,), ACCEPT)

    @markcoroutinefunction
    def nack(self, *, delay_ms: int | None = None, error: str = "", reason: str = "") -> Coroutine[Any, Any, None]:
        """Fail the delivery, so that this or another worker can retry the record.

        Args:
            delay_ms: The delay before redelivery in milliseconds, up to 366 days. Defaults to the backoff of the
                group's retry policy.
            error: A short error name, such as an exception class name, that the group's policy can match.
            reason: A description of the failure for people, truncated to 1,000 characters. It appears in `last_reason`
                and in the dead letter.

        Raises:
            InvalidRecordState: The delivery was already settled with another outcome, or this worker no longer holds
                the record. The record may be processed twice.
            LogClusterError: The broker did not confirm the outcome.

        Cancellation:
            The delivery still fails.
        """
        return self._lease.owner.intend((self,), released(delay_ms, error, reason))

    @markcoroutinefunction
    def reject(self, *, error: str = "", reason: str = "") -> Coroutine[Any, Any, None]:
        """Reject the record as unprocessable. It is not retried, and by default it becomes a dead letter.

        Args:
            error: A short error name, such as an exception class name, that the group's policy can match.
            reason: A description of the failure for people, truncated to 1,000 characters. It appears in `last_reason`
                and in the dead letter.

        Raises:
            InvalidRecordState: The delivery was already settled with another outcome, or this worker no longer holds
                the record. The record may be processed twice.
            LogClusterError: The broker did not confirm the outcome.

        Cancellation:
            The record is still rejected.
        """
        return self._lease.owner.intend((self,), rejected(error, reason))

    async def renew(self) -> None:
        """Restart the record's `processing_timeout_ms` and renew its lock.

        Without `processing_timeout_ms`, this call is unnecessary, because the worker renews locks automatically.

        Raises:
            InvalidRecordState: This worker no longer holds the record.
            LogClusterError: The broker did not confirm the renewal.

        Cancellation:
            The lock may or may not have been renewed.
        """
        await self._lease.owner.settle((self,), RENEW)

    async def __aenter__(self) -> Self:
        self._is_in_block = True
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            await self._lease.owner.succeeded(self)
        else:
            self._lease.owner.failed(self, error)


def _blocking(method: Callable[..., Coroutine[Any, Any, None]]) -> Any:
    """A method of `Delivery` that blocks in a thread, and is still awaited on an event loop."""

    @wraps(method)
    def call(self: ThreadDelivery, *arguments: Any, **options: Any) -> Any:
        work = method(self, *arguments, **options)
        if asyncio._get_running_loop() is not None:
            return work
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    return call


class ThreadDelivery(Delivery):
    """A delivery as a plain handler receives it, with the methods of `logcluster.sync.BlockingDelivery`.

    It remains a `Delivery`, because the handler may be a lambda that only passes it to a coroutine function.
    """

    _loop: asyncio.AbstractEventLoop

    @classmethod
    def of(cls, delivery: Delivery) -> Self:
        """The same delivery, for a thread; called on the queue's event loop."""
        copy = tuple.__new__(cls, delivery)
        copy._lease, copy._input, copy._loop = delivery._lease, delivery._input, asyncio.get_running_loop()
        return copy

    ack = _blocking(Delivery.ack)
    nack = _blocking(Delivery.nack)
    reject = _blocking(Delivery.reject)
    renew = _blocking(Delivery.renew)
    _leave = _blocking(Delivery.__aexit__)

    def __enter__(self) -> Self:
        if asyncio._get_running_loop() is not None:
            raise misuse(InvalidRequest("`with delivery` would block the event loop", hint="use `async with delivery`"))
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._leave(error_type, error, traceback)


def released(delay_ms: int | None, error: str, reason: str) -> Outcome:
    """The outcome of `nack`.

    Raises:
        InvalidRequest: the delay is none.
    """
    if delay_ms is not None and (
        not isinstance(delay_ms, int) or isinstance(delay_ms, bool) or not 0 <= delay_ms <= DELAY_MS_MAX
    ):
        raise misuse(InvalidRequest(f"delay_ms must be an integer from 0 to {DELAY_MS_MAX}, not {delay_ms!r}"))
    return Outcome(pb.SETTLEMENT_KIND_RELEASE, delay_ms=delay_ms, error=_text(error), reason=_text(reason))


def rejected(error: str, reason: str) -> Outcome:
    """The outcome of `reject`."""
    return Outcome(pb.SETTLEMENT_KIND_REJECT, error=_text(error), reason=_text(reason))


def _text(value: object) -> str:
    return "" if value is None else safe_text(value)


class Place:
    """One partition, and the records of it that this worker holds."""

    __slots__ = ("broker_id", "leader_epoch", "leases", "listed_epoch", "partition", "taken_ms", "topic", "topic_id")

    def __init__(self, topic: str, topic_id: bytes, partition: int) -> None:
        self.topic = topic
        self.topic_id = topic_id
        self.partition = partition
        self.broker_id = -1
        """Whose session knows what is held."""
        self.listed_epoch = 0
        """The leader epoch in which it knows that. A broker that is elected again has forgotten it."""
        self.leader_epoch = 0
        """Of the latest leader that has answered."""
        self.leases: dict[int, Lease] = {}
        """By offset."""
        self.taken_ms: dict[int, int] = {}
        """By offset, in this order, since when the application has it; kept only where that is limited."""

    @property
    def name(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)

    def forget(self, lease: Lease, offsets: Iterable[int]) -> None:
        """These are settled, or not this worker's any more."""
        leases, taken_ms = self.leases, self.taken_ms
        for offset in offsets:
            if leases.get(offset) is lease:
                del leases[offset]
                if taken_ms:
                    taken_ms.pop(offset, None)


class Lease:
    """Records of one partition that were delivered together, with the same delivery history."""

    __slots__ = (
        "acquired_ms",
        "asked_ms",
        "delivery_count",
        "failure_count",
        "intended",
        "last_reason",
        "leader_epoch",
        "locked_ms",
        "outcomes",
        "owner",
        "place",
        "settled_epoch",
        "transactional",
    )

    def __init__(
        self,
        place: Place,
        owner: Owner,
        *,
        delivery_count: int,
        failure_count: int = 0,
        last_reason: str = "",
        asked_ms: int = 0,
        acquired_ms: int = 0,
        leader_epoch: int = 0,
    ) -> None:
        self.place = place
        self.owner = owner
        self.delivery_count = delivery_count
        self.failure_count = failure_count
        self.last_reason = last_reason
        self.asked_ms = asked_ms
        """When the request began that they came with: they were handed out after that."""
        self.acquired_ms = acquired_ms
        self.leader_epoch = leader_epoch
        """Of the leader that handed them out."""
        self.settled_epoch = 0
        """Of the one that has last done what was said of some of them."""
        self.locked_ms = acquired_ms
        """Since when, at least, the lock is counted; moves when it is renewed."""
        self.outcomes: dict[int, SettleCall] = {}
        """By offset, the first settlement of each delivery outside of transactions."""
        self.intended: dict[int, Outcome] = {}
        """By offset, outcomes of `nack` and `reject` calls that have not been awaited yet. Any thread may add one."""
        self.transactional: set[int] = set()
        """Offsets that were passed to a transaction."""

    def holds(self, offset: int) -> bool:
        """Is this delivery of the record still this worker's, as far as is known?"""
        return self.place.leases.get(offset) is self


class SettleCall:
    """One settle call for any number of records. `future` completes when all of them have a result."""

    __slots__ = ("count", "deadline_ms", "error", "future", "left", "outcome", "refused_count")

    def __init__(self, future: asyncio.Future[None], outcome: Outcome, *, deadline_ms: int) -> None:
        self.future = future
        self.outcome = outcome
        self.deadline_ms = deadline_ms
        self.count = 0
        self.left = 0
        """Parts without an outcome."""
        self.refused_count = 0
        self.error: LogClusterError | None = None

    @property
    def is_confirmed(self) -> bool:
        """Whether brokers have confirmed all of it."""
        return not self.left and self.error is None

    def end(self) -> None:
        """One part has its outcome."""
        self.left -= 1
        if self.left or self.future.done():
            return
        if self.error is None:
            self.future.set_result(None)
            return
        if self.refused_count < self.count:
            self.error.add_note(f"the other {self.count - self.refused_count} of {self.count} records are settled")
        self.future.set_exception(self.error)
