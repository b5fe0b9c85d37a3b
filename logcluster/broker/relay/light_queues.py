"""Hosts the light queues whose owners are connected to this broker, with their consumers and timers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.relay.consuming.lifetimes import LATE_MS
from logcluster.broker.relay.ports import ConsumerOptions, Outcome, Receiver
from logcluster.core.relay.light_queue import LENGTH_LIMIT, LightQueue
from logcluster.core.relay.message_memory import MessageMemory
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import LogClusterError, QueueFull, QueueNotFound
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, BROKERS_MAX
from logcluster.model.routing.entries import NamedQueue, QueueCounts
from logcluster.model.routing.messages import DeadLetterReason, Delivered, Message
from logcluster.model.transactions import Outcome as TransactionOutcome, TransactionIdentity
from logcluster.record.batch import decode_records, validate_batch
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN
from logcluster.runtime.scope import TaskScope

DELETE_BACKOFF_MS: Final = 1_000
RECLAIM_INTERVAL_MS: Final = 1_000
TIMER_MS_MAX: Final = 60_000
"""Expiry follows the wall clock, which may be set while a timer runs."""

LightKey: TypeAlias = tuple[str, str, int]
"""A queue's virtual host, name and ID."""
Letters: TypeAlias = Sequence[tuple[Message, DeadLetterReason]]


def light_key(queue: NamedQueue) -> LightKey:
    """Return the key of a light queue."""
    return queue.virtual_host, queue.name, queue.id


def not_found(virtual_host: str, name: str) -> QueueNotFound:
    """Return the error for a light queue that no longer exists."""
    return QueueNotFound(
        f"queue {name!r} does not exist in virtual host {virtual_host!r}",
        hint="an exclusive queue or a reply queue ends with its connection; declare it again",
    )


class _Hosted:
    __slots__ = ("deletion", "expiry_timer", "expiry_timer_ms", "producers", "queue", "state", "unused_timer")

    def __init__(self, queue: NamedQueue, memory: MessageMemory, user: str) -> None:
        self.queue = queue
        self.state: LightQueue[LightHolder] = LightQueue(queue.options, memory, user)
        self.producers: ProducerStates | None = None
        self.expiry_timer: asyncio.TimerHandle | None = None
        self.expiry_timer_ms = 0
        self.unused_timer: asyncio.TimerHandle | None = None
        self.deletion: asyncio.Event | None = None
        """Exists once the queue's lifetime is over, and is set after the first attempt to delete it."""


class _Pending(NamedTuple):
    """The messages of an open transaction, and the task that learns its outcome if its broker does not report it."""

    messages: dict[_Hosted, list[Message]]
    fallback: asyncio.Task[None]


class LightQueues:
    """The light queues of one broker.

    Args:
        delete: removes a queue from the catalog, which then calls `remove`.
        dead_letter: takes the messages that a queue has ended.
        await_outcome: returns the outcome of a transaction whose broker has failed.
        report: takes the limit and the user of each refusal.
    """

    def __init__(
        self,
        *,
        delete: Callable[[NamedQueue], Awaitable[None]],
        dead_letter: Callable[[NamedQueue, Letters], None],
        await_outcome: Callable[[TransactionIdentity], Awaitable[TransactionOutcome]],
        memory: MessageMemory,
        report: Callable[[str, str], None],
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self._delete = delete
        self._dead_letter = dead_letter
        self._await_outcome = await_outcome
        self._pending: dict[TransactionIdentity, _Pending] = {}
        self._scope = scope
        self._queues: dict[LightKey, _Hosted] = {}
        self._due: dict[_Hosted, None] = {}
        self.clock = clock
        self._report = report
        self._reclaim_at_ms = 0
        self.memory = memory

    def __len__(self) -> int:
        return len(self._queues)

    def add(self, queue: NamedQueue, user: str) -> None:
        """Create a queue whose messages are charged to a user, unless it exists."""
        if light_key(queue) not in self._queues and not self._scope.is_closed:
            hosted = self._queues[light_key(queue)] = _Hosted(queue, self.memory, user)
            self.note_use(hosted)

    def change(self, queue: NamedQueue) -> None:
        """Apply the new options of a queue, if it is here."""
        if (hosted := self._queues.get(light_key(queue))) is not None:
            self._pass_on(hosted)  # the letters so far belong to the former exchange
            hosted.queue = queue
            hosted.state.set_options(queue.options)
            self.note_use(hosted)
            self.touch(hosted)

    def remove(self, queue: NamedQueue) -> None:
        """Delete a queue with its messages, and cancel its consumers."""
        hosted = self._queues.pop(light_key(queue), None)
        if hosted is None:
            return
        for timer in (hosted.expiry_timer, hosted.unused_timer):
            if timer is not None:
                timer.cancel()
        self._pass_on(hosted)
        consumers = list(hosted.state.consumers)
        for pending in self._pending.values():
            hosted.state.abort(pending.messages.pop(hosted, ()))
        hosted.state.clear()
        for consumer in consumers:
            assert consumer.receiver is not None
            consumer.receiver.cancelled(not_found(queue.virtual_host, queue.name))

    def close(self) -> None:
        """Delete all queues."""
        for hosted in list(self._queues.values()):
            self.remove(hosted.queue)

    def publish(self, queue: NamedQueue, message: Message, transaction: TransactionIdentity | None = None) -> None:
        """Append a message, now or when its transaction commits. It is discarded if the queue does not exist.

        Raises:
            QueueFull: the queue refuses it.
        """
        hosted = self._queues.get(light_key(queue))
        if hosted is not None:
            self._append(hosted, (message,), transaction)

    def publish_batch(self, key: LightKey, data: bytes, transactional_id: str = "") -> None:
        """Append another broker's batch, unless it is a duplicate or the queue does not exist.

        Raises:
            LogClusterError: the queue refuses the batch, or it is invalid or out of order.
        """
        hosted = self._queues.get(key)
        if hosted is None:
            return
        header = validate_batch(data, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        if hosted.producers is None:
            hosted.producers = ProducerStates(producers_max=BROKERS_MAX)
        numbers = header.producer_id, header.producer_epoch, header.base_sequence
        if hosted.producers.check_append(*numbers, header.record_count) is not None:
            return
        records = decode_records(data, check_crc=False)
        transaction = TransactionIdentity(transactional_id, *numbers[:2]) if transactional_id else None
        self._append(hosted, [Message(r.key, r.value or b"", r.headers) for r in records], transaction)
        hosted.producers.record(*numbers, base_offset=0, last_offset=len(records) - 1, timestamp_ms=0, now_ms=0)

    def end_transaction(self, transaction: TransactionIdentity, outcome: TransactionOutcome) -> None:
        """Append or discard the messages of a transaction. Idempotent."""
        if (pending := self._pending.pop(transaction, None)) is None:
            return
        pending.fallback.cancel()
        for hosted, messages in pending.messages.items():
            if outcome == "commit":
                hosted.state.commit(messages, stamp_ms(self.clock))
                self.touch(hosted)
            else:
                hosted.state.abort(messages)

    async def _end_abandoned(self, transaction: TransactionIdentity) -> None:
        self.end_transaction(transaction, await self._await_outcome(transaction))

    def _prepare(self, hosted: _Hosted, messages: Sequence[Message], transaction: TransactionIdentity) -> None:
        hosted.state.prepare(messages, self.clock.now_ms())
        if transaction not in self._pending:
            fallback = self._scope.spawn(self._end_abandoned(transaction), name="light-transaction")
            self._pending[transaction] = _Pending({}, fallback)
        self._pending[transaction].messages.setdefault(hosted, []).extend(messages)

    def _append(self, hosted: _Hosted, messages: Sequence[Message], transaction: TransactionIdentity | None) -> None:
        self.touch(hosted)
        now_ms = self.clock.now_ms()
        has_ttl = hosted.queue.options.message_ttl_ms is not None
        try:
            if transaction is None:
                hosted.state.publish(messages, now_ms, stamp_ms(self.clock) if has_ttl else now_ms)
            else:
                self._prepare(hosted, messages, transaction)
        except QueueFull as error:
            limit = str(error.facts["limit"])
            if limit == LENGTH_LIMIT or not self._reclaim(now_ms):
                self._report(limit, hosted.state.user)
                raise
            self._append(hosted, messages, transaction)

    def _reclaim(self, now_ms: int) -> bool:
        """End the expired messages of all queues, unless that was just done. Return whether there were any."""
        if self.clock.monotonic_ms() < self._reclaim_at_ms:
            return False
        shortened = [hosted for hosted in self._queues.values() if hosted.state.expire_all(now_ms)]
        self._reclaim_at_ms = self.clock.monotonic_ms() + RECLAIM_INTERVAL_MS
        for hosted in shortened:
            self.touch(hosted)
        return bool(shortened)

    def consume(self, queue: NamedQueue, receiver: Receiver, options: ConsumerOptions) -> LightHolder:
        """See `Consuming.consume`."""
        hosted = self.require(light_key(queue))
        consumer = LightHolder(self, hosted, receiver)
        hosted.state.consumers.add(consumer, is_exclusive=options.is_exclusive, priority=options.priority)
        self.note_use(hosted)
        return consumer

    def fetcher(self, queue: NamedQueue) -> LightHolder:
        """See `Consuming.fetcher`. If the queue does not exist, the fetcher's `get` says so."""
        return LightHolder(self, self._queues.get(light_key(queue)) or _Hosted(queue, self.memory, ""), None)

    def count(self, key: LightKey, *, is_use: bool = False) -> QueueCounts:
        """See `Consuming.count`."""
        hosted = self.require(key)
        if is_use:
            self.note_use(hosted)
        self.touch(hosted)
        hosted.state.expire(self.clock.now_ms())
        return hosted.state.counts

    def purge(self, queue: NamedQueue) -> int:
        """See `Consuming.purge`."""
        hosted = self.require(light_key(queue))
        self.touch(hosted)
        hosted.state.expire(self.clock.now_ms())
        return hosted.state.purge()

    async def wait_if_ending(self, queue: NamedQueue) -> None:
        """Wait for a deletion in progress, so that a caller who then misses the queue can declare it again."""
        hosted = self._queues.get(light_key(queue))
        if hosted is not None and hosted.deletion is not None:
            await hosted.deletion.wait()

    # The methods below are for `LightHolder`.

    def require(self, key: LightKey) -> _Hosted:
        """Return a queue. Raises `QueueNotFound` if it does not exist or is being deleted."""
        hosted = self._queues.get(key)
        if hosted is None or hosted.deletion is not None:
            raise not_found(key[0], key[1])
        return hosted

    def touch(self, hosted: _Hosted) -> None:
        """Pass on a queue's deliveries and dead letters at the end of this turn."""
        if not self._due:
            asyncio.get_running_loop().call_soon(self._flush)
        self._due[hosted] = None

    def note_use(self, hosted: _Hosted) -> None:
        """Restart the time after which a queue without consumers is deleted."""
        if hosted.unused_timer is not None:
            hosted.unused_timer.cancel()
            hosted.unused_timer = None
        expires_ms = hosted.queue.options.expires_ms
        if expires_ms is not None and not hosted.state.consumers:
            due_ms, loop = self.clock.monotonic_ms() + expires_ms, asyncio.get_running_loop()
            hosted.unused_timer = loop.call_later(expires_ms / 1000, self._on_unused, hosted, due_ms)

    def _on_unused(self, hosted: _Hosted, due_ms: int) -> None:
        if self.clock.monotonic_ms() - due_ms < LATE_MS:
            self._end(hosted)
        else:  # this broker was paused, so the owner could not use the queue
            self.note_use(hosted)

    def on_consumer_left(self, hosted: _Hosted) -> None:
        """Apply the queue's rules of lifetime."""
        if hosted.queue.is_auto_delete and not hosted.state.consumers:
            self._end(hosted)
        else:
            self.note_use(hosted)

    def _end(self, hosted: _Hosted) -> None:
        if hosted.deletion is None and not self._scope.is_closed:
            attempted = hosted.deletion = asyncio.Event()
            task = self._scope.spawn(self._keep_deleting(hosted.queue, attempted), name="delete-light-queue")
            task.add_done_callback(lambda _: attempted.set())

    async def _keep_deleting(self, queue: NamedQueue, attempted: asyncio.Event) -> None:
        while light_key(queue) in self._queues:
            try:
                await self._delete(queue)
            except LogClusterError:
                attempted.set()
                await self.clock.sleep_ms(DELETE_BACKOFF_MS)
            else:
                self.remove(queue)

    def _flush(self) -> None:
        due, self._due = list(self._due), {}
        for hosted in due[PARTITIONS_PER_TURN:]:
            self.touch(hosted)
        for hosted in due[:PARTITIONS_PER_TURN]:
            state, now_ms = hosted.state, self.clock.now_ms()
            if state.can_deal:
                state.deal(now_ms)
            state.expire(now_ms)
            self._pass_on(hosted)
            self._arm_expiry(hosted, now_ms)
            if state.can_deal:
                self.touch(hosted)

    def _pass_on(self, hosted: _Hosted) -> None:
        state = hosted.state
        # A receiver may settle, cancel or close from within its method.
        for consumer in list(state.outgoing):
            deliveries = state.outgoing.pop(consumer, None)
            if deliveries:
                assert consumer.receiver is not None
                consumer.receiver.receive(deliveries)
        if state.letters:
            letters, state.letters = state.letters, []
            self._dead_letter(hosted.queue, letters)

    def _arm_expiry(self, hosted: _Hosted, now_ms: int) -> None:
        due_ms = hosted.state.next_expiry_ms
        if hosted.expiry_timer is not None:
            if due_ms is not None and hosted.expiry_timer_ms <= due_ms:
                return
            hosted.expiry_timer.cancel()
            hosted.expiry_timer = None
        if due_ms is not None:
            hosted.expiry_timer_ms = due_ms
            delay_s = min(max(due_ms - now_ms, 1), TIMER_MS_MAX) / 1000
            hosted.expiry_timer = asyncio.get_running_loop().call_later(delay_s, self._on_expiry, hosted)

    def _on_expiry(self, hosted: _Hosted) -> None:
        hosted.expiry_timer = None
        self.touch(hosted)


class LightHolder:
    """A `Consumer` of a light queue, or a `Fetcher` if it has no receiver. Outcomes take effect immediately."""

    __slots__ = ("_host", "_hosted", "_is_closed", "connection_id", "receiver")

    def __init__(self, host: LightQueues, hosted: _Hosted, receiver: Receiver | None) -> None:
        self._host = host
        self._hosted = hosted
        self._is_closed = False
        self.receiver = receiver
        self.connection_id = 0

    def settle(self, deliveries: Sequence[Delivered], outcome: Outcome) -> None:
        state, offsets = self._hosted.state, [delivered.offset for delivered in deliveries]
        if outcome == "ack":
            state.acknowledge(self, offsets)
            return
        if outcome == "reject":
            state.reject(self, offsets)
        else:
            state.requeue(self, offsets, self._host.clock.now_ms())
        self._host.touch(self._hosted)

    async def accept(self, deliveries: Sequence[Delivered], outcome: Outcome, transaction: TransactionIdentity) -> None:
        """Nobody else can get these messages, and the queue ends with this broker, so there is nothing to store."""

    async def flush(self) -> None:
        # A client that has closed the last consumer of an auto-delete queue expects the queue to be gone.
        if self._hosted.deletion is not None:
            await self._hosted.deletion.wait()

    def close(self) -> None:
        self._is_closed = True
        self._leave(is_keeping=False)

    def grant(self, count: int, reserve: int = 0) -> None:
        state = self._hosted.state
        state.consumers.grant(self, count)
        state.consumers.set_reserve(self, reserve)
        if state.can_deal:
            self._host.touch(self._hosted)

    def withdraw(self, reserve: int = 0) -> None:
        self._hosted.state.consumers.withdraw(self)

    def give_back(self, deliveries: Sequence[Delivered]) -> None:
        offsets = [delivered.offset for delivered in deliveries]
        self._hosted.state.requeue(self, offsets, self._host.clock.now_ms(), is_seen=False)
        self._host.touch(self._hosted)

    async def cancel(self) -> None:
        self._leave(is_keeping=True)
        await self.flush()

    async def get(self) -> tuple[Delivered | None, int]:
        hosted = self._host.require(light_key(self._hosted.queue))
        self._hosted = hosted
        self._host.note_use(hosted)
        self._host.touch(hosted)
        delivered = None if self._is_closed else hosted.state.get(self, self._host.clock.now_ms())
        return delivered, hosted.state.ready_count

    def _leave(self, *, is_keeping: bool) -> None:
        self._host.touch(self._hosted)
        if self._hosted.state.leave(self, self._host.clock.now_ms(), is_keeping=is_keeping):
            self._host.on_consumer_left(self._hosted)
