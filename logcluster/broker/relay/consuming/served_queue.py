"""One queue at its leader, for as long as brokers are attached to it.

One task applies the operations of all brokers in order, and delivers between them. Whatever ends the task detaches
every broker; they attach again, here or at the next leader, and repeat what was not answered.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from logcluster.broker.relay.consuming.dispatch import Dispatch
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import Lifetimes
from logcluster.broker.relay.consuming.messages import Event, Operation
from logcluster.broker.relay.consuming.removal import LETTERS_WAIT_MS, QueuePartition, Removal
from logcluster.broker.relay.consuming.roll_call import RollCall
from logcluster.broker.relay.consuming.stock import ROUND_SIZE_BYTES, Stock
from logcluster.broker.relay.consuming.subscribers import Holding, Subscriber
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.queues.counts import QueueCounts
from logcluster.model.backoff import Backoff
from logcluster.model.errors import LogClusterError, NotLeaderOrFollower, QueueNotFound
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.model.routing.entries import NamedQueue
from logcluster.wire.gen.logcluster.v1.routing_pb2 import QueueTotals
from logcluster.wire.status import error_detail

GRACE_MS: Final = 1_000
"""How long the holders of a broken link keep their messages."""
LEADERSHIP_WAIT_MS: Final = 5_000
LEADERSHIP_PAUSE_MS_MAX: Final = 50
READ_RETRY_MS: Final = 100
RESERVE_MS: Final = 1_000
"""A consumer loses its reserve if it has no credit for this long. Its broker may be paused, or its socket stay full."""
CATCH_UP_ROUNDS_MAX: Final = 8
_DETACH: Final = Operation(kind=Operation.KIND_DETACH)
_NEED_AN_ANSWER: Final = frozenset(
    {Operation.KIND_CONSUME, Operation.KIND_GET, Operation.KIND_COUNT, Operation.KIND_PURGE, Operation.KIND_DELETE}
)


class ServedQueue:
    """Serves the brokers that are attached to one queue.

    Args:
        leader_epoch: the epoch in which the first broker expects this one to lead. The metadata here may be behind.

    Attributes:
        subscribers: the latest attachment of each broker process.
    """

    def __init__(
        self,
        topic_id: TopicId,
        leader_epoch: int,
        environment: Environment,
        lifetimes: Lifetimes,
        roll_call: RollCall,
        *,
        on_end: Callable[[ServedQueue], None],
    ) -> None:
        self.topic_id = topic_id
        self.subscribers: dict[tuple[int, bytes], Subscriber] = {}
        self._leader_epoch = leader_epoch
        self._environment = environment
        self._lifetimes = lifetimes
        self._roll_call = roll_call
        self._on_end = on_end
        self._queue: NamedQueue
        self._leadership: Leadership
        self._dispatch: Dispatch | None = None
        """Exists while there are holders."""
        self._attaching: list[tuple[Subscriber, Operation]] = []
        self._inbox: deque[tuple[Subscriber, Operation | None]] = deque()
        """None instead of an operation drops the subscriber."""
        self._unconfirmed: deque[tuple[int, Subscriber, int]] = deque()
        """Operations that are answered when a change of the queue's state is stored: change, subscriber, sequence."""
        self._announced: Holding | None = None
        self._last_give_back: tuple[Subscriber, int] | None = None
        """The latest give-back, until it is confirmed."""
        self._is_leading = self._is_woken = self._is_check_due = self._is_over = self._is_timing_reserves = False
        self._is_idle = False
        """The task waits between two steps, and not within an operation."""
        self._waiter: asyncio.Future[None] | None = None
        self._task = environment.scope.spawn(self._run(), name="queue")

    # Inputs.

    def post(self, subscriber: Subscriber, operation: Operation | None) -> None:
        """Queue an operation."""
        if operation is not None and operation.kind == Operation.KIND_ATTACH:
            self._attaching.append((subscriber, operation))
        else:
            self._inbox.append((subscriber, operation))
        self.wake()

    def detach(self, subscriber: Subscriber, *, is_dead: bool = False) -> None:
        """End an attachment. Its holders end at once if its broker is dead, and otherwise after `GRACE_MS`."""
        subscriber.detach()
        self.post(subscriber, None if is_dead else _DETACH)

    def check_lifetime(self) -> None:
        """Delete the queue if its time is over."""
        self._is_check_due = True
        self.wake()

    def on_metadata(self, image: MetadataImage) -> None:
        """The partition has changed."""
        partition = image.partition(self.topic_id, 0)
        if partition is None or (self._is_leading and partition.leader_epoch > self._leader_epoch):
            self.end()

    @property
    def credit(self) -> int:
        """See `StockUser`."""
        dispatch = self._dispatch
        return 0 if dispatch is None else max(0, dispatch.consumers.room - dispatch.stock.taking_count)

    def connection_holding(self, offset: int) -> str | None:
        """See `StockUser`."""
        for (broker_id, _), subscriber in self.subscribers.items():
            for holding in subscriber.holders.values():
                if offset in holding.held and holding.connection_id:
                    return f"{broker_id}:{holding.connection_id}"
        return None

    def on_queue_changed(self) -> None:
        """See `StockUser`."""
        self._confirm()
        if not (self._is_idle and self._is_caught_up()):
            self.wake()

    def _is_caught_up(self) -> bool:
        """Whether the consumers wait only for new records, so that `_deliver` has nothing to do."""
        dispatch = self._dispatch
        if dispatch is None or not dispatch.consumers.credit:
            return False
        return dispatch.stock.is_awaited and not dispatch.stock.has_ready

    def on_queue_over(self) -> None:
        """See `StockUser`."""
        self.end()

    def wake(self) -> None:
        """Let the task look for work."""
        self._is_woken = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def wait(self) -> asyncio.Future[None]:
        """See `StockUser`."""
        self._waiter = asyncio.get_running_loop().create_future()
        return self._waiter

    def end(self, *, is_shutdown: bool = False) -> None:
        """Detach all brokers. Idempotent."""
        if self._is_over:
            return
        self._is_over = True
        self._on_end(self)
        self._task.cancel()
        for subscriber in [*self.subscribers.values(), *(subscriber for subscriber, _ in self._attaching)]:
            subscriber.send(Event.KIND_DETACHED)
            subscriber.detach()
        dispatch, self._dispatch = self._dispatch, None
        if dispatch is not None and is_shutdown:
            dispatch.stock.abandon()
        elif dispatch is not None:
            dispatch.stock.close()
            self._lifetimes.use(self.topic_id)
        if dispatch is not None or self._is_check_due:
            self._lifetimes.doubt(self.topic_id)
        # Break the reference cycles, because the broker's garbage collector rarely visits old objects.
        for subscriber in self.subscribers.values():
            subscriber.holders.clear()
        for collection in (self.subscribers, self._attaching, self._inbox, self._unconfirmed):
            collection.clear()

    # The task.

    async def _run(self) -> None:
        try:
            await self._start()
            while self._attaching or self._inbox or self.subscribers or self._unconfirmed or self._is_check_due:
                await self._step()
        except LogClusterError:
            probe("relay.consume.queue_failed")
        finally:
            self.end()

    async def _start(self) -> None:
        environment = self._environment
        leadership = await self._find_leadership()
        self._leadership, self._leader_epoch, self._is_leading = leadership, leadership.leader_epoch, True
        queue = environment.catalog.view.queue_of_topic(self.topic_id)
        if queue is None:
            await environment.catalog.ready()
            queue = environment.catalog.view.queue_of_topic(self.topic_id)
        if queue is None:
            raise QueueNotFound
        self._queue = queue
        if leadership.leader_epoch:
            if any(operation.holders for _, operation in self._attaching):
                self._load()
            await self._roll_call.wait()

    async def _find_leadership(self) -> Leadership:
        environment, backoff = self._environment, Backoff(1, LEADERSHIP_PAUSE_MS_MAX)
        deadline_ms = environment.clock.monotonic_ms() + LEADERSHIP_WAIT_MS
        while environment.clock.monotonic_ms() < deadline_ms:
            image = environment.loader.image
            partition = image.partition(self.topic_id, 0)
            if self.topic_id in image.deleted_topic_ids:
                break
            if partition is not None and partition.leader_epoch >= self._leader_epoch:
                if partition.leader_id != environment.broker_id:
                    break
                led = environment.queues.led([image.topics[self.topic_id].name])
                if led and not led[0].is_being_deleted:  # a deletion outlasts the task that began it
                    return led[0]
            await environment.clock.sleep_ms(backoff.next_ms())
        raise NotLeaderOrFollower

    async def _step(self) -> None:
        turns, self._is_woken = self._environment.turns, False
        if self._attaching:
            await self._attach()
        for _ in range(len(self._inbox)):
            if self._attaching:
                break  # later operations may belong to that attachment
            subscriber, operation = self._inbox.popleft()
            if self.subscribers.get(subscriber.listener.process) is subscriber:
                await turns.begin(10)
                await (self._drop(subscriber) if operation is None else self._apply(subscriber, operation))
        if self._is_check_due:
            await self._removal().check_lifetime()
            self._is_check_due = False
        has_delivered = self._dispatch is not None and await self._deliver(self._dispatch)
        if has_delivered or self._is_woken or self._attaching or self._inbox:
            if turns.is_full:
                await turns.next()
        elif self.subscribers or self._unconfirmed:
            self._is_idle = True
            await self.wait()
            self._is_idle = False

    def _load(self) -> Dispatch:
        if self._dispatch is None:
            if self._leadership.is_over:
                raise NotLeaderOrFollower
            self._dispatch = Dispatch(Stock(self._leadership, self._environment, self), self._queue)
        return self._dispatch

    async def _open(self) -> Dispatch:
        dispatch = self._load()
        if not dispatch.stock.is_open:
            await dispatch.stock.open()
        return dispatch

    async def _deliver(self, dispatch: Dispatch) -> bool:
        """Deliver one round, or release the queue if nobody needs it. Return whether to try again at once."""
        if not self._unconfirmed and not any(subscriber.holders for subscriber in self.subscribers.values()):
            self._dispatch = self._announced = None
            dispatch.stock.close()
            return False
        is_handing_over = dispatch.hand_over()
        if dispatch.consumers.active is not self._announced:
            active = self._announced = dispatch.consumers.active
            for subscriber in self.subscribers.values():
                subscriber.send(
                    Event.KIND_ACTIVATED, holder_id=active.id if active and active.subscriber is subscriber else 0
                )
        for subscriber in self.subscribers.values():
            if subscriber.listener.outbox.is_congested:
                subscriber.listener.stalled[self] = None
            if subscriber.is_stalled != subscriber.listener.outbox.is_congested:
                subscriber.is_stalled = not subscriber.is_stalled
                for holding in subscriber.holders.values():
                    dispatch.update_credit(holding)
        self._follow_room(dispatch)
        must_wait = self._last_give_back is not None or is_handing_over
        if must_wait or not dispatch.consumers.credit or not dispatch.stock.has_ready:
            return False
        try:
            count = await dispatch.deliver()
        except LogClusterError:  # the queue reports the unreadable log as a stall
            await self._environment.clock.sleep_ms(READ_RETRY_MS)
            return True
        if not count:
            return False
        self._follow_room(dispatch)
        self._environment.turns.spend(10 + 2 * count)
        if dispatch.round_size_bytes > 2 * ROUND_SIZE_BYTES:
            await self._environment.turns.rest(dispatch.round_size_bytes)
        return True

    def _follow_room(self, dispatch: Dispatch) -> None:
        dispatch.follow_room()
        if dispatch.consumers.starved and not self._is_timing_reserves:
            self._is_timing_reserves = True
            sent_counts = {holding: holding.sent_count for holding in dispatch.consumers.starved}
            asyncio.get_running_loop().call_later(RESERVE_MS / 1000, self._on_reserves_due, sent_counts)

    def _on_reserves_due(self, sent_counts: dict[Holding, int]) -> None:
        self._is_timing_reserves = False
        if self._dispatch is not None:
            consumers = self._dispatch.consumers
            for holding, sent_count in sent_counts.items():
                if holding in consumers.starved and holding.sent_count == sent_count:
                    holding.reserve = 0
                    consumers.set_reserve(holding, 0)
            self.wake()

    async def _catch_up(self, dispatch: Dispatch) -> None:
        """Deliver what consumers have asked for, before a later request counts, takes or removes it."""
        for _ in range(CATCH_UP_ROUNDS_MAX):
            dispatch.advance_credit()
            if not dispatch.consumers.credit or not dispatch.stock.ready_count:
                return
            await dispatch.stock.await_reader()
            await self._environment.turns.begin(10)
            if not await self._deliver(dispatch):
                return

    # Operations.

    async def _attach(self) -> None:
        if self._dispatch is not None or any(operation.holders for _, operation in self._attaching):
            await self._open()
        attaching, self._attaching = self._attaching, []
        restored = {}
        for subscriber, operation in sorted(attaching, key=lambda item: item[0].handle):
            process = subscriber.listener.process
            previous = self.subscribers.get(process)
            if previous is not None and previous.handle > subscriber.handle:
                subscriber.detach()
                continue
            if previous is not None:
                subscriber.take_over(previous)
            self.subscribers[process] = subscriber
            restored[process] = (subscriber, operation.holders)
        dispatch = self._dispatch
        if dispatch is not None and any(one.holders or listed for one, listed in restored.values()):
            had_consumers = len(dispatch.consumers) > 0
            await dispatch.restore(list(restored.values()), self.subscribers.values())
            self._announced = None
            if dispatch.consumers:
                dispatch.stock.note_consumer()
            elif had_consumers:  # they were not confirmed, so their broker will probably ask for them again
                self._lifetimes.use(self.topic_id)
                self._lifetimes.doubt(self.topic_id)

    async def _apply(self, subscriber: Subscriber, operation: Operation) -> None:
        kind, dispatch = operation.kind, self._dispatch
        holding = subscriber.holders.get(operation.holder_id)
        if kind == Operation.KIND_CREDIT:
            if holding is not None and dispatch is not None:
                holding.limit, holding.reserve = operation.limit, operation.reserve
                holding.is_blocked = operation.is_blocked
                holding.connection_id = holding.connection_id or operation.connection_id
                dispatch.update_credit(holding)
                dispatch.stock.require_scan()
        elif kind == Operation.KIND_DETACH:
            self._on_detached(subscriber)
        elif kind == Operation.KIND_ACCEPT:
            dispatch = await self._open()
            await dispatch.accept(holding, operation, partial(_send_result, subscriber, operation.sequence))
        elif kind in _NEED_AN_ANSWER:
            if dispatch is not None:
                await self._catch_up(dispatch)
            if subscriber.is_attached:
                await self._answer(subscriber, operation)
        else:
            if holding is not None and dispatch is not None:
                await self._apply_to(holding, dispatch, operation)
            self._confirm_when_stored(subscriber, operation.sequence)

    async def _apply_to(self, holding: Holding, dispatch: Dispatch, operation: Operation) -> None:
        if operation.offsets:
            await dispatch.settle(holding, operation)
            if operation.kind == Operation.KIND_GIVE_BACK:
                # The next delivery of these messages has the same count, so the confirmation must arrive before it.
                self._last_give_back = (holding.subscriber, operation.sequence)
            return
        was_consumer = dispatch.consumers.remove(holding)
        if operation.kind == Operation.KIND_CLOSE:
            await dispatch.close(holding, is_seen=False)  # the listener has requeued those that it received
        if was_consumer:
            await self._removal().on_consumer_left(is_orderly=not operation.is_forced)

    async def _answer(self, subscriber: Subscriber, operation: Operation) -> None:
        kind, sequence = operation.kind, operation.sequence
        dispatch = await self._open() if kind in (Operation.KIND_CONSUME, Operation.KIND_GET) else None
        if kind == Operation.KIND_GET or operation.is_use:
            self._lifetimes.use(self.topic_id)
        try:
            if kind == Operation.KIND_DELETE:
                await self._removal().delete_on_request(if_empty=operation.if_empty, if_unused=operation.if_unused)
            elif dispatch is None:
                await self._count(subscriber, operation)
            elif kind == Operation.KIND_GET:
                await dispatch.stock.until(lambda: self._last_give_back is None)
                holding = subscriber.holding(operation.holder_id)
                holding.connection_id = operation.connection_id
                await dispatch.get(holding, sequence)
            else:
                self._consume(dispatch, subscriber, operation)
        except LogClusterError as error:
            if self._leadership.is_over or isinstance(error, NotLeaderOrFollower):
                raise
            _send_result(subscriber, sequence, error)

    def _consume(self, dispatch: Dispatch, subscriber: Subscriber, operation: Operation) -> None:
        holding = subscriber.holding(operation.holder_id)
        dispatch.consumers.add(holding, is_exclusive=operation.is_exclusive, priority=operation.priority)
        dispatch.stock.note_consumer()
        if self._queue.is_auto_delete:
            self._confirm_when_stored(subscriber, operation.sequence)
        else:
            subscriber.send(Event.KIND_RESULT, sequence=operation.sequence)

    async def _count(self, subscriber: Subscriber, operation: Operation) -> None:
        """Answer a count or a purge. An empty log needs no state."""
        queues, replica, removal = self._environment.queues, self._leadership.replica, self._removal()
        partition = QueuePartition(replica.topic, 0, self.topic_id)
        ready_count = held_count = 0
        letter_count = await removal.count_letters(LETTERS_WAIT_MS) if operation.counts_letters else 0
        may_have_consumers = operation.checks_brokers and not self.consumer_count() and not await removal.knows_all()
        if self._leadership.is_over:
            raise NotLeaderOrFollower
        if replica.start_offset < replica.log.log_end_offset:
            if operation.kind == Operation.KIND_PURGE:
                ready_count = await queues.purge(replica.topic, partition)
            else:
                ready_count, held_count = await queues.counts(replica.topic, partition)
        subscriber.send(
            Event.KIND_RESULT,
            sequence=operation.sequence,
            ready_count=ready_count,
            unacknowledged_count=held_count,
            consumer_count=self.consumer_count(),
            last_stable_offset=replica.last_stable_offset,
            high_watermark=replica.high_watermark,
            letter_count=letter_count,
            may_have_consumers=may_have_consumers,
            totals=self._totals(),
        )

    def _totals(self) -> QueueTotals:
        replica = self._leadership.replica
        counts = self._environment.queues.counters.by_queue.get((replica.topic, replica.topic)) or QueueCounts()
        return QueueTotals(
            broker_id=self._environment.broker_id,
            published_count=replica.high_watermark,
            delivered_count=counts.delivered,
            redelivered_count=counts.redelivered,
            acknowledged_count=counts.accepted,
        )

    def consumer_count(self) -> int:
        """See `Users`."""
        group, dispatch = self._environment.queues.awake(self._leadership.replica.topic), self._dispatch
        worker_count = 0 if group is None else len(group.sessions)
        return worker_count if dispatch is None else worker_count - dispatch.stock.is_open + len(dispatch.consumers)

    def _confirm_when_stored(self, subscriber: Subscriber, sequence: int) -> None:
        if self._dispatch is None:
            subscriber.send(Event.KIND_RESULT, sequence=sequence)
        else:
            self._unconfirmed.append((self._dispatch.stock.core.pending_change, subscriber, sequence))
            self._confirm()

    def _confirm(self) -> None:
        unconfirmed = self._unconfirmed
        if unconfirmed and self._dispatch is not None:
            written_change = self._dispatch.stock.core.written_change
            # ablation flush-after-store: unconfirmed
            while unconfirmed and unconfirmed[0][0] <= written_change:
                _, subscriber, sequence = unconfirmed.popleft()
                subscriber.send(Event.KIND_RESULT, sequence=sequence)
                if self._last_give_back == (subscriber, sequence):
                    self._last_give_back = None

    def _on_detached(self, subscriber: Subscriber) -> None:
        if self._dispatch is None or not subscriber.holders:
            del self.subscribers[subscriber.listener.process]
            return
        for holding in subscriber.holders.values():
            self._dispatch.update_credit(holding)
        asyncio.get_running_loop().call_later(GRACE_MS / 1000, self.post, subscriber, None)

    async def _drop(self, subscriber: Subscriber) -> None:
        dispatch = self._dispatch
        if dispatch is not None and subscriber.holders:
            probe("relay.consume.holders_dropped")
            consumer_count = len(dispatch.consumers)
            for holding in list(subscriber.holders.values()):
                await dispatch.close(holding, is_seen=True)
            if len(dispatch.consumers) < consumer_count:
                await self._removal().on_consumer_left(is_orderly=False)
        del self.subscribers[subscriber.listener.process]

    # The queue's lifetime.

    def _removal(self) -> Removal:
        """Not stored, because that would be a reference cycle."""
        queue = self._environment.catalog.view.queue_of_topic(self.topic_id) or self._queue  # policies change it
        return Removal(queue, self._leadership, self._environment, self._lifetimes, self._roll_call, users=self)

    @property
    def has_consumers(self) -> bool:
        """See `Users`."""
        return self._dispatch is not None and bool(self._dispatch.consumers)

    @property
    def is_consumer_arriving(self) -> bool:
        """See `Users`."""
        is_attaching = any(holder.is_consumer for _, operation in self._attaching for holder in operation.holders)
        return is_attaching or any(one is not None and one.kind == Operation.KIND_CONSUME for _, one in self._inbox)


def _send_result(subscriber: Subscriber, sequence: int, error: LogClusterError | None) -> None:
    subscriber.send(Event.KIND_RESULT, sequence=sequence, error=error and error_detail(error))
