"""The consumers and fetchers of durable queues, as the listener's broker knows them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from logcluster.broker.relay.consuming.messages import Operation
from logcluster.broker.relay.ports import ConsumerOptions, Outcome, Receiver
from logcluster.model.errors import InvalidRequest, LogClusterError, QueueNotFound
from logcluster.model.routing.messages import Delivered
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.transaction_identity import transaction_to_message

if TYPE_CHECKING:
    from logcluster.broker.relay.consuming.attachment import Attachment, Request

_KINDS: Final = {"ack": Operation.KIND_ACK, "requeue": Operation.KIND_REQUEUE, "reject": Operation.KIND_REJECT}
_FETCHER_OPTIONS: Final = ConsumerOptions()


class DurableHolder:
    """Implements `Consumer` if it has a receiver, and `Fetcher` otherwise.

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
