"""Everything that one broker's listeners do with one durable queue. It outlives leaders and links.

A request is kept until the leader answers it. To attach, the broker describes its holders as they were before the
unanswered requests, and then sends those requests again, in order. A leader applies a settlement only to a delivery
that the holder has, so repeating one is harmless. Only a purge is never repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import repeat
from typing import Final

from logcluster.broker.metadata.pauses import late_request
from logcluster.broker.relay.consuming.link import Link
from logcluster.broker.relay.consuming.messages import Event, Operation, decode_batches
from logcluster.broker.relay.ports import ConsumerOptions, Outcome, Receiver
from logcluster.model.errors import InvalidRequest, LogClusterError, PreconditionFailed, QueueNotFound, RequestTimedOut
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.model.routing.messages import REPEAT, Delivered
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster.wire.transaction_identity import transaction_to_message

TIMEOUT_MS: Final = 30_000
REATTACH_PAUSE_MS: Final = 100
_KINDS: Final = {"ack": Operation.KIND_ACK, "requeue": Operation.KIND_REQUEUE, "reject": Operation.KIND_REJECT}
_FETCHER_OPTIONS: Final = ConsumerOptions()
_BYTES_PER_OFFSET: Final = 8
_PURGE_INTERRUPTED: Final = "contact with the queue's leader was lost during the purge, which may have taken effect"


class Request:
    """An operation that the leader answers.

    Attributes:
        answer: the leader's event, or the error that ended the queue. None while there is neither.
        delivered: the message that a `get` received.
        is_late: whether it is too late to send a request that is still waiting for a link.
    """

    __slots__ = ("answer", "delivered", "is_late", "operation", "waiters")

    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.answer: Event | LogClusterError | None = None
        self.delivered: Delivered | None = None
        self.is_late: Callable[[], bool] = bool
        self.waiters: list[asyncio.Future[None]] = []

    def finish(self, answer: Event | LogClusterError) -> None:
        self.answer = answer
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)


class Attachment:
    """The holders and the unanswered requests of one queue.

    Args:
        numbers: ascending numbers for handles and requests.
        on_unused: called when there are no more holders or requests.
        is_failing: whether this broker is shutting down, or its clients may be leaving because it was out of contact.
    """

    def __init__(
        self,
        topic_id: TopicId,
        numbers: Iterator[int],
        on_unused: Callable[[Attachment], None],
        *,
        is_failing: Callable[[], bool],
    ) -> None:
        self.is_failing = is_failing
        self.topic_id = topic_id
        self.holders: dict[int, DurableHolder] = {}
        self._numbers = numbers
        self._on_unused = on_unused
        self._requests: dict[int, Request] = {}
        self._settling: dict[tuple[DurableHolder, Operation.Kind.ValueType], dict[int, int]] = {}
        self._credited: dict[DurableHolder, None] = {}
        self._link: Link | None = None
        self._leader_epoch = -1
        self._handle = 0
        """0 while the queue is not attached."""
        self._active_id = 0
        """The single active consumer, if it is one of these holders."""
        self._was_detached = False
        self._error: LogClusterError | None = None

    # The leader.

    def move(self, link: Link | None, leader_epoch: int) -> None:
        """Follow the queue's leader. `link` is None while there is none."""
        if link is self._link and leader_epoch == self._leader_epoch:
            return
        if self._link is not None:
            self._send(Operation(kind=Operation.KIND_DETACH))
            self._link.by_handle.pop(self._handle, None)
            self._link.end_gathering(self)
            del self._link.users[self]
        self._link, self._leader_epoch, self._handle, self._was_detached = link, leader_epoch, 0, False
        if link is not None:
            link.users[self] = None
            self.attach()

    def attach(self) -> None:
        """See `LinkUser.attach`."""
        link = self._link
        if link is None or link.outbox is None or self._handle:
            return
        self.send_buffered()
        self._handle = next(self._numbers)
        link.by_handle[self._handle] = self
        holders = self._describe_holders()
        self._send(
            Operation(
                kind=Operation.KIND_ATTACH, topic_id=self.topic_id, leader_epoch=self._leader_epoch, holders=holders
            ),
            sum(len(holder.offsets) + 1 for holder in holders),
        )
        for request in self._requests.values():
            operation = request.operation
            if operation.kind == Operation.KIND_PURGE and operation.handle:
                # It was sent before. A second purge would remove the messages that have arrived since.
                request.finish(
                    RequestTimedOut(_PURGE_INTERRUPTED, hint="count the queue, and purge it again if needed")
                )
            elif request.is_late():
                request.finish(late_request(PreconditionFailed))
            else:
                self._send(operation, len(operation.offsets))
        for holder in self.holders.values():
            holder.received_count = holder.sent_limit = 0
            if holder.credit:
                self._credited[holder] = None
        self.send_buffered()

    def _describe_holders(self) -> list[pb.AttachedHolder]:
        described = {
            holder.id: pb.AttachedHolder(
                holder_id=holder.id,
                is_consumer=holder.is_consumer,
                is_exclusive=holder.options.is_exclusive,
                priority=holder.options.priority,
                is_active=holder.id == self._active_id,
                offsets=holder.held,
                delivery_counts=holder.held.values(),
                connection_id=holder.connection_id,
            )
            for holder in self.holders.values()
        }
        for request in self._requests.values():
            operation = request.operation
            if operation.offsets and (holder := described.get(operation.holder_id)) is not None:
                holder.offsets.extend(operation.offsets)
                holder.delivery_counts.extend(operation.delivery_counts)
        return [holder for holder in described.values() if holder.is_consumer or holder.offsets]

    def on_link_lost(self) -> None:
        """See `LinkUser.on_link_lost`."""
        self._handle = 0

    def end(self, error: LogClusterError) -> None:
        """The queue is gone: cancel the consumers, and complete all requests, also future ones, with the error."""
        self._error = error
        self.move(None, -1)
        requests, self._requests = self._requests, {}
        holders, self.holders = self.holders, {}
        self._settling.clear()
        self._credited.clear()
        for request in requests.values():
            request.finish(error)
        for holder in holders.values():
            holder.end(error)

    @property
    def is_leaving(self) -> bool:
        """Whether a consumer waits for the confirmation of its end."""
        return any(
            one.operation.kind in (Operation.KIND_CANCEL, Operation.KIND_CLOSE) for one in self._requests.values()
        )

    # Sending.

    def _send(self, operation: Operation, offset_count: int = 0) -> None:
        if self._handle and self._link is not None and self._link.outbox is not None:
            if operation.handle:  # the frame of an earlier attachment may still refer to it
                operation, original = Operation(), operation
                operation.CopyFrom(original)
            operation.handle = self._handle
            self._link.outbox.put(operation, _BYTES_PER_OFFSET * (offset_count + 4))

    def settling(self, holder: DurableHolder, kind: Operation.Kind.ValueType) -> dict[int, int]:
        """Return the delivery counts, by offset, that the holder's next settlement of this kind will contain."""
        settling = self._settling.get((holder, kind))
        if settling is None:
            settling = {}
            if self._error is None:
                self._settling[holder, kind] = settling
                if (link := self._link) is not None:
                    (link.gather if kind == Operation.KIND_ACK else link.buffer)(self)
        return settling

    def credit_changed(self, holder: DurableHolder) -> None:
        """Send the holder's credit with the next frame, or a little later if the leader still has most of it."""
        if self._handle and self._link is not None:
            self._credited[holder] = None
            if holder.credit // 2 < holder.sent_limit - holder.received_count <= holder.credit:
                self._link.gather(self)
            else:
                self._link.buffer(self)

    @property
    def gathered_count(self) -> int:
        """See `LinkUser.gathered_count`."""
        return sum(map(len, self._settling.values()))

    def send_buffered(self) -> None:
        """See `LinkUser.send_buffered`."""
        if self._link is not None:
            self._link.end_gathering(self)
        self._send_settlements()
        self._send_credit()

    def send_urgent(self) -> None:
        """See `LinkUser.send_urgent`."""
        if any(kind != Operation.KIND_ACK for _, kind in self._settling):
            self._send_settlements()
        self._send_credit()

    def _send_settlements(self) -> None:
        settlements, self._settling = self._settling, {}
        for (holder, kind), counts in settlements.items():
            if counts:
                holder.last_outcome = self._add_request(
                    Operation(kind=kind, holder_id=holder.id, offsets=counts, delivery_counts=counts.values())
                )

    def _send_credit(self) -> None:
        if self._credited:
            credited, self._credited = self._credited, {}
            for holder in credited:
                limit = holder.sent_limit = holder.received_count + holder.credit
                operation = Operation(kind=Operation.KIND_CREDIT, holder_id=holder.id, limit=limit)
                if holder.reserve:
                    operation.reserve, operation.is_blocked = holder.reserve, holder.is_blocked
                if not holder.received_count:
                    operation.connection_id = holder.connection_id
                self._send(operation)

    def request(self, operation: Operation) -> Request:
        """Send an operation after everything that was reported before, and repeat it until it is answered."""
        self.send_buffered()
        return self._add_request(operation)

    def _add_request(self, operation: Operation) -> Request:
        request = Request(operation)
        if self._error is not None:
            request.finish(self._error)
            return request
        sequence = operation.sequence = next(self._numbers)
        self._requests[sequence] = request
        self._send(operation, len(operation.offsets))
        return request

    async def wait(self, request: Request) -> None:
        """Wait until a request is answered or the queue is gone. After a timeout, the request is still repeated."""
        if request.answer is not None:
            return
        waiter = asyncio.get_running_loop().create_future()
        request.waiters.append(waiter)
        try:
            async with asyncio.timeout(TIMEOUT_MS / 1000):
                await waiter
        except TimeoutError:
            raise RequestTimedOut(
                f"the queue's leader did not respond within {TIMEOUT_MS // 1000} seconds",
                hint="check the brokers with `logcluster cluster health`",
            ) from None
        finally:
            request.waiters.remove(waiter)

    async def call(self, request: Request) -> Event:
        """Return the answer to a request, or raise its error. It is not repeated after the caller has given up."""
        try:
            await self.wait(request)
        finally:
            if self._requests.pop(request.operation.sequence, None) is not None:
                self._release_if_unused()
        answer = request.answer
        assert answer is not None
        if isinstance(answer, LogClusterError):
            raise answer.with_traceback(None)
        if answer.HasField("error"):
            raise error_from_detail(answer.error)
        return answer

    def _release_if_unused(self) -> None:
        if not self._requests and not self.holders:
            self.move(None, -1)
            self._on_unused(self)

    # Receiving.

    def on_event(self, event: Event) -> None:
        """Handle an event for the current handle."""
        kind = event.kind
        if kind == Event.KIND_DELIVERY:
            self._on_delivery(event)
        elif kind == Event.KIND_RESULT:
            self._on_result(event)
        elif kind == Event.KIND_DETACHED:
            self._on_detached()
        elif kind == Event.KIND_ACTIVATED:
            self._active_id = event.holder_id
        elif kind == Event.KIND_CANCELLED and event.holder_id in self.holders:
            self.holders[event.holder_id].end(error_from_detail(event.error))

    def _on_detached(self) -> None:
        probe("relay.consume.detached")
        assert self._link is not None
        del self._link.by_handle[self._handle]
        self._handle = 0
        if self._was_detached:  # this broker's metadata is behind
            asyncio.get_running_loop().call_later(REATTACH_PAUSE_MS / 1000, self.attach)
        else:
            self._was_detached = True
            self.attach()

    def _on_result(self, event: Event) -> None:
        request = self._requests.pop(event.sequence, None)
        if request is None:
            return
        kind, holder_id = request.operation.kind, request.operation.holder_id
        if kind == Operation.KIND_CLOSE:
            self.holders.pop(holder_id, None)
        elif kind in (Operation.KIND_CONSUME, Operation.KIND_CANCEL) and holder_id in self.holders:
            self.holders[holder_id].is_consumer = kind == Operation.KIND_CONSUME and not event.HasField("error")
        request.finish(event)
        self._release_if_unused()

    def _on_delivery(self, event: Event) -> None:
        messages, doubtful_offset, new = decode_batches(event.batches), event.doubtful_offset, tuple.__new__
        request = self._requests.pop(event.sequence, None)
        for hand in event.hands:
            holder = self.holders.get(hand.holder_id)
            if holder is None or holder.is_closed:
                continue  # the leader takes them back when it closes the holder
            counts = dict(zip(hand.offsets, hand.delivery_counts or repeat(1), strict=False))
            deliveries = []
            for offset, count in counts.items():
                message = messages[offset]
                is_redelivered = count > 1 or offset < doubtful_offset or REPEAT in message.headers
                deliveries.append(new(Delivered, (message, offset, count, is_redelivered)))
            holder.held.update(counts)
            if request is not None:
                request.delivered = deliveries[0]
            elif holder.receiver is None:
                holder.give_back(deliveries)
            else:
                holder.received_count += len(deliveries)
                holder.credit = max(0, holder.credit - len(deliveries))
                holder.receiver.receive(deliveries)
        if request is not None:
            request.finish(event)


class DurableHolder:
    """A holder of an attachment. It implements `Consumer` if it has a receiver, and `Fetcher` otherwise.

    Attributes:
        held: the delivery count of each unsettled message, by offset.
        credit: the deliveries that were granted and have not arrived.
        received_count: the deliveries that have arrived since the queue was last attached.
        is_consumer: the leader has confirmed the consumer, and has not confirmed its end.
        receiver: None while no deliveries may arrive.
        error: why the broker has ended the consumer.
        sent_limit: the `received_count` up to which the leader has been allowed to deliver.
        last_outcome: the latest request that `flush` waits for.
    """

    __slots__ = ("_attachment", "connection_id", "credit", "error", "held", "id", "is_blocked", "is_closed",
                 "is_consumer", "last_outcome", "options", "received_count", "receiver", "reserve",
                 "sent_limit")  # fmt: skip

    def __init__(
        self,
        attachment: Attachment,
        holder_id: int,
        options: ConsumerOptions = _FETCHER_OPTIONS,
    ) -> None:
        self._attachment = attachment
        self.id = holder_id
        self.receiver: Receiver | None = None
        self.error: LogClusterError | None = None
        self.options = options
        self.held: dict[int, int] = {}
        self.credit = self.reserve = self.received_count = self.sent_limit = self.connection_id = 0
        self.is_consumer = self.is_closed = self.is_blocked = False
        self.last_outcome: Request | None = None

    def settle(self, deliveries: Sequence[Delivered], outcome: Outcome) -> None:
        """See `Holder.settle`."""
        self._settle(deliveries, _KINDS[outcome])

    async def accept(self, deliveries: Sequence[Delivered], outcome: Outcome, transaction: TransactionIdentity) -> None:
        """See `Holder.accept`."""
        operation = Operation(
            kind=Operation.KIND_ACCEPT,
            holder_id=self.id,
            offsets=[delivered.offset for delivered in deliveries],
            delivery_counts=[delivered.delivery_count for delivered in deliveries],
            is_rejection=outcome == "reject",
            transaction=transaction_to_message(transaction),
        )
        with suppress(QueueNotFound):
            await self._attachment.call(self._attachment.request(operation))

    def give_back(self, deliveries: Sequence[Delivered]) -> None:
        """See `Holder.give_back`."""
        self._settle(deliveries, Operation.KIND_GIVE_BACK)

    def _settle(self, deliveries: Sequence[Delivered], kind: Operation.Kind.ValueType) -> None:
        held = self.held
        settling = self._attachment.settling(self, kind)
        for _, offset, delivery_count, _ in deliveries:
            # A delivery that was lost in a failover must not settle a later delivery of the same message.
            if held.get(offset) == delivery_count:
                settling[offset] = held.pop(offset)

    async def flush(self) -> None:
        """See `Holder.flush`."""
        self._attachment.send_buffered()
        if self.last_outcome is not None:
            await self._attachment.wait(self.last_outcome)

    def close(self) -> None:
        """See `Holder.close`."""
        if self.is_closed:
            return
        self.is_closed = True
        self.receiver = None
        self.withdraw()
        if self.held:
            self._attachment.settling(self, Operation.KIND_REQUEUE).update(self.held)
            self.held.clear()
        operation = Operation(kind=Operation.KIND_CLOSE, holder_id=self.id, is_forced=self._attachment.is_failing())
        self.last_outcome = self._attachment.request(operation)

    def grant(self, count: int, reserve: int = 0) -> None:
        """See `Consumer.grant`."""
        if self.receiver is not None and (count > 0 or reserve != self.reserve):
            self.credit += count
            self.reserve, self.is_blocked = reserve, False
            self._attachment.credit_changed(self)

    def withdraw(self, reserve: int = 0) -> None:
        """See `Consumer.withdraw`."""
        if self.credit or self.reserve or reserve:
            self.credit, self.reserve, self.is_blocked = 0, reserve, True
            self._attachment.credit_changed(self)

    async def cancel(self) -> None:
        """See `Consumer.cancel`. If it times out, the consumer is still cancelled."""
        if self.receiver is None:
            return
        # Deliveries that are on their way are given back.
        self.receiver = None
        self.withdraw()
        await self._attachment.wait(self._attachment.request(Operation(kind=Operation.KIND_CANCEL, holder_id=self.id)))
        await self.flush()

    async def get(self) -> tuple[Delivered | None, int]:
        """See `Fetcher.get`."""
        if self.is_closed:
            raise InvalidRequest("the fetcher is closed")
        operation = Operation(kind=Operation.KIND_GET, holder_id=self.id, connection_id=self.connection_id)
        request = self._attachment.request(operation)
        try:
            event = await self._attachment.call(request)
        except BaseException:
            if request.delivered is not None:
                self.give_back([request.delivered])
            raise
        return request.delivered, event.ready_count

    def end(self, error: LogClusterError) -> None:
        """The broker has ended the consumer."""
        receiver, self.receiver = self.receiver, None
        self.error, self.is_consumer, self.credit = error, False, 0
        if isinstance(error, QueueNotFound):
            self.held.clear()
        if receiver is not None:
            receiver.cancelled(error)
