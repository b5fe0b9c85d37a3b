"""Which holder has which message of a queue, and who receives the next ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from logcluster.broker.relay.consuming.messages import Event, Operation, encode_batches
from logcluster.broker.relay.consuming.stock import ACCEPT, FAIL, GIVE_BACK, REJECT, RETURN, Stock, Taken
from logcluster.broker.relay.consuming.subscribers import Holding, Subscriber
from logcluster.core.relay.consumers import QueueConsumers
from logcluster.model.errors import InvalidRecordState, LogClusterError, QueueInExclusiveUse
from logcluster.model.probes import probe
from logcluster.model.routing.entries import NamedQueue
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb
from logcluster.wire.status import error_detail
from logcluster.wire.transaction_identity import transaction_from_message

ADVANCE_COUNT_MAX: Final = 1_000
EVEN_ROUND_COUNT_MIN: Final = 4


class Dispatch:
    """The holders of one queue, over one stock. One task calls its coroutines, one at a time."""

    def __init__(self, stock: Stock, queue: NamedQueue) -> None:
        options = queue.options
        self._may_preempt = options.is_single_active_consumer and queue.arguments.get("x-queue-type") == "quorum"
        self.stock = stock
        self.round_size_bytes = 0
        self.consumers: QueueConsumers[Holding] = QueueConsumers(is_single_active=options.is_single_active_consumer)
        self._outcomes = {
            Operation.KIND_ACK: ACCEPT,
            Operation.KIND_REJECT: REJECT,
            Operation.KIND_REQUEUE: FAIL,
            Operation.KIND_GIVE_BACK: GIVE_BACK,
        }

    # Attaching.

    async def restore(
        self, attachments: Sequence[tuple[Subscriber, Sequence[pb.AttachedHolder]]], subscribers: Iterable[Subscriber]
    ) -> None:
        """Make the holders of each new attachment what its broker says they are, as far as that is still possible.

        Args:
            subscribers: all attachments, old and new.
        """
        had_active = self.consumers.active is not None
        claims: dict[int, dict[int, Holding]] = {}
        for subscriber, described in attachments:
            listed = {holder.holder_id for holder in described}
            for holding in [one for one in subscriber.holders.values() if one.id not in listed]:
                await self.close(holding, is_seen=False)
            for holder in described:
                holding = subscriber.holding(holder.holder_id)
                deliveries = dict.fromkeys(zip(holder.offsets, holder.delivery_counts, strict=True))
                lost = {offset: count for offset, count in holding.held.items() if (offset, count) not in deliveries}
                for offset in lost:
                    del holding.held[offset]
                await self.stock.settle(lost, GIVE_BACK)  # they were on their way when the link broke
                for offset, count in deliveries:
                    if offset not in holding.held:
                        claims.setdefault(count, {})[offset] = holding
                self._restore_consumer(holding, holder, may_activate=not had_active)
        if claims:
            self._claim(claims, subscribers)

    def _restore_consumer(self, holding: Holding, described: pb.AttachedHolder, *, may_activate: bool) -> None:
        holding.limit = holding.reserve = holding.sent_count = 0
        holding.connection_id = described.connection_id
        if not described.is_consumer:
            self.consumers.remove(holding)
        elif holding in self.consumers:
            self.consumers.withdraw(holding)
        else:
            try:
                self.consumers.add(holding, is_exclusive=described.is_exclusive, priority=described.priority)
            except QueueInExclusiveUse as error:
                holding.subscriber.send(Event.KIND_CANCELLED, holder_id=holding.id, error=error_detail(error))
                return
            if described.is_active and may_activate:
                self.consumers.activate(holding)

    def _claim(self, claims: Mapping[int, Mapping[int, Holding]], subscribers: Iterable[Subscriber]) -> None:
        taken = {offset for one in subscribers for holding in one.holders.values() for offset in holding.held}
        # The latest delivery wins: an earlier one was requeued, and only the confirmation of that is missing.
        for count in sorted(claims, reverse=True):
            claimed = self.stock.claim([offset for offset in claims[count] if offset not in taken], count)
            taken.update(claimed)
            for offset in claimed:
                claims[count][offset].held[offset] = count
            if claimed:
                probe("relay.consume.claimed")

    # Operations.

    def update_credit(self, holding: Holding) -> None:
        """Give a consumer the credit that its limit and its link allow."""
        if holding not in self.consumers:
            return
        subscriber = holding.subscriber
        # ablation credit-counts-sent: holding.limit
        left = holding.limit - holding.sent_count
        credit = max(0, left) if subscriber.is_attached and not subscriber.is_stalled else 0
        if credit < self.consumers.credit_of(holding):
            self.consumers.withdraw(holding)
        self.consumers.grant(holding, credit - self.consumers.credit_of(holding))
        reserve = max(0, left + holding.reserve - credit) if subscriber.is_attached else 0
        self.consumers.set_reserve(holding, reserve, is_blocked=holding.is_blocked or subscriber.is_stalled)

    def advance_credit(self) -> None:
        """Let new consumers continue without their next credit. Their first is small in case the messages are large."""
        for holding in self.consumers.awaited():
            if (count := min(ADVANCE_COUNT_MAX, self.stock.fitting_count) - holding.sent_count) > 0:
                self.consumers.advance(holding, count)

    def hand_over(self) -> bool:
        """Give a quorum queue to the consumer with the highest priority. Return whether that must wait."""
        if not self._may_preempt or (challenger := self.consumers.challenger()) is None:
            return False
        if self.consumers.active is not None and self.consumers.active.held:
            return True
        self.consumers.activate(challenger)
        return False

    def follow_room(self) -> None:
        """Tell the queue whether new messages wait only for the brokers, or for the consumers."""
        consumers, stock = self.consumers, self.stock
        if not stock.is_awaited:
            if consumers.credit and stock.ready_count <= consumers.credit:
                stock.set_awaited(True)
        elif not consumers.credit:
            room = consumers.room
            if not room or (stock.ready_count > room and not consumers.awaited()):
                stock.set_awaited(False)

    async def settle(self, holding: Holding, operation: Operation) -> None:
        """Apply a settlement to those of its deliveries that the holder has."""
        held = holding.held
        counts = {
            offset: held.pop(offset)
            for offset, count in zip(operation.offsets, operation.delivery_counts, strict=True)
            if held.get(offset) == count
        }
        outcome = self._outcomes[operation.kind]
        await self.stock.settle(counts, RETURN if outcome is FAIL and not self.stock.has_delivery_limit else outcome)

    async def accept(
        self, holding: Holding | None, operation: Operation, answer: Callable[[LogClusterError | None], None]
    ) -> None:
        """Accept deliveries in a transaction. The answer comes later, so that the queue need not wait for it."""
        transaction = transaction_from_message(operation.transaction)
        counts = dict(zip(operation.offsets, operation.delivery_counts, strict=True))
        is_held = holding is not None and counts.items() <= holding.held.items()
        if is_held or transaction in self.stock.core.transactions:  # a former leader may have accepted them
            await self.stock.accept(counts, REJECT if operation.is_rejection else ACCEPT, transaction, answer)
        else:
            answer(InvalidRecordState("an acknowledged or rejected message has been requeued", hint=""))

    async def close(self, holding: Holding, *, is_seen: bool) -> None:
        """Remove a holder, and return its messages. The loss of its broker does not count against a delivery limit."""
        self.consumers.remove(holding)
        del holding.subscriber.holders[holding.id]
        await self.stock.settle(holding.held, RETURN if is_seen else GIVE_BACK)

    # Delivering.

    async def deliver(self) -> int:
        """Deal one round of messages to the consumers, and return their number."""
        self.round_size_bytes = 0
        # With a backlog or large messages, waiting for each consumer's credit would leave the other links idle.
        is_even = self.stock.is_awaited and self.stock.fitting_count >= EVEN_ROUND_COUNT_MIN
        if not (count := self.consumers.count_in_turn(self.stock.takeable_count, is_even=is_even)):
            return 0
        taken = await self.stock.take(count, self.consumers.credit)
        by_subscriber: dict[Subscriber, dict[Holding, list[int]]] = {}
        for holding, offsets in self.consumers.deal(list(taken.counts)).items():
            holding.sent_count += len(offsets)
            by_subscriber.setdefault(holding.subscriber, {})[holding] = offsets
        for subscriber, hands in by_subscriber.items():
            self._send(subscriber, hands, taken)
        return len(taken.counts)

    async def get(self, holding: Holding, sequence: int) -> None:
        """Answer a `get`."""
        stock = self.stock
        while True:
            await stock.find_next()
            ready_count = stock.ready_count
            taken = await stock.take(1, 1)
            if taken.counts:
                hands = {holding: list(taken.counts)}
                self._send(holding.subscriber, hands, taken, sequence=sequence, ready_count=stock.ready_count)
                return
            # If the count fell, some had expired, and there may be more behind them.
            if stock.ready_count >= ready_count and not stock.is_holding_back:
                holding.subscriber.send(Event.KIND_RESULT, sequence=sequence)
                return

    def _send(self, subscriber: Subscriber, hands: Mapping[Holding, list[int]], taken: Taken, **fields: Any) -> None:
        counts = taken.counts
        is_first = max(counts.values()) == 1
        described = []
        for holding, offsets in hands.items():
            delivery_counts = () if is_first else [counts[offset] for offset in offsets]
            holding.held.update(dict.fromkeys(offsets, 1) if is_first else zip(offsets, delivery_counts, strict=True))
            described.append(pb.Hand(holder_id=holding.id, offsets=offsets, delivery_counts=delivery_counts))
        is_all = sum(map(len, hands.values())) == sum([len(portion.offsets) for portion in taken.portions])
        wanted = None if is_all else {offset for offsets in hands.values() for offset in offsets}
        batches = encode_batches(taken.portions, wanted)
        self.round_size_bytes += (size_bytes := sum(map(len, batches)))
        subscriber.send(
            Event.KIND_DELIVERY,
            size_bytes=size_bytes,
            batches=batches,
            hands=described,
            doubtful_offset=self.stock.core.relayed.doubtful_offset,
            **fields,
        )
