"""Publishes to partitions and to the light queues of other brokers, in batches that all connections share.

`core/relay/outbox.py` decides what to send. There is no task, timer or future for a message, and no state for a queue
that has been idle for a few seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Final, Protocol

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.relay.carriers import (
    Address,
    Carrier,
    Destination,
    LogPartition,
    Parcel,
    Target,
    find_destination,
)
from logcluster.broker.relay.ports import Confirmation
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.relay.message_memory import memory_of
from logcluster.core.relay.outbox import BATCH_BYTES_MAX, Attempt, Batch, Identities, Identity, Outbox
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import Disconnected, LimitExceeded, LogClusterError, Overloaded, QueueFull, ShuttingDown
from logcluster.model.limits import KIB, MIB
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Message
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd

CONGESTED_QUEUE_BYTES: Final = 16 * MIB
CONGESTED_QUEUE_BATCHES: Final = 1_024
CONGESTED_SHARE: Final = 3 / 8
QUEUE_SHARE_BYTES: Final = 64 * KIB
"""A queue with fewer pending bytes is never congested, whatever waits for other queues."""
PREPAID_BYTES: Final = 2 * KIB
"""Consecutive messages of one user in a batch are charged in steps of this size."""
REQUEST_BYTES_MAX: Final = 1 * MIB
REQUEST_MESSAGES_MAX: Final = 4_096
TURN_BYTES_MAX: Final = 16 * MIB
SWEEP_INTERVAL_MS: Final = 1_000
IDLE_SWEEPS_MAX: Final = 5
PRODUCER_ID_BACKOFF_MS: Final = 50


def resolved(error: LogClusterError | None) -> Confirmation:
    """Return a confirmation that already has its result."""
    confirmation: Confirmation = asyncio.get_running_loop().create_future()
    if error is not None:  # the frames of a traceback would form a cycle with the confirmation, and keep the message
        error.__traceback__ = error.__context__ = None
    confirmation.set_result(error)
    return confirmation


def queue_key(queue: Target) -> Hashable:
    """Return what distinguishes a queue from all others, including deleted ones."""
    if isinstance(queue, LogPartition):
        return queue[1:3]
    return queue.topic_id or (queue.virtual_host, queue.name, queue.id)


def _takes_batches(queue: NamedQueue) -> bool:
    options = queue.options
    return options.overflow == "drop-head" or (options.length_max is None and options.size_bytes_max is None)


class Epochs(Protocol):
    """Chooses the identities of a publisher whose messages may be fenced. A queue keeps its identity while it can."""

    def current(self) -> Identity:
        """Return the identity for a queue that has none."""

    def on_spent(self, identity: Identity, unstored: Iterable[Confirmation]) -> None:
        """A queue needs a later identity. Its batches are dropped, and their confirmations never complete."""

    def on_given_up(self, failed: Iterable[Confirmation], error: LogClusterError) -> None:
        """A batch has an unknown outcome, and all later ones of its queue fail with it."""


class _Line:
    """The outbox of one queue, and what waits for it."""

    __slots__ = ("address", "destination", "identities", "idle_sweeps", "located_offset", "outbox", "prepaid_bytes",
                 "queue", "room", "timer", "user")  # fmt: skip

    def __init__(self, queue: Target, identities: Identities) -> None:
        self.queue, self.identities = queue, identities
        self.outbox: Outbox[Confirmation]
        if isinstance(queue, LogPartition):
            self.address = Address(queue.topic, queue.topic_id, queue.partition)
            self.outbox = Outbox(identities, batch_bytes_max=min(queue.size_bytes_max, BATCH_BYTES_MAX))
        else:
            self.address = Address(queue.topic if queue.owner is None else "", queue.topic_id or b"")
            self.outbox = Outbox(identities, is_combining=_takes_batches(queue))
        self.destination: Destination | None = None
        self.located_offset = -1
        """The offset of the metadata in which `destination` was looked up."""
        self.timer: asyncio.TimerHandle | None = None
        self.room: asyncio.Event | None = None
        self.idle_sweeps = self.prepaid_bytes = 0
        self.user = ""
        """Who published last."""


class _Request:
    """The batches of one turn for one broker."""

    __slots__ = ("attempts", "broker", "message_count", "parcels", "size_bytes")

    def __init__(self, broker: BrokerRegistration) -> None:
        self.broker = broker
        self.attempts: list[tuple[_Line, Attempt[Confirmation]]] = []
        self.parcels: list[Parcel] = []
        self.size_bytes = 0
        self.message_count = 0


class Publisher:
    """Implements `Publishing` for all queues that are not in this broker's memory.

    Args:
        pool: bounds the unconfirmed messages.
        take_producer_id: returns an unused producer ID.
        epochs: used instead of that.
        is_gone: whether a queue that cannot be reached has been deleted.
        on_refused: is told of each message that the length limit of a durable queue refused.

    Attributes:
        pending_bytes: the memory of the unconfirmed messages.
    """

    def __init__(
        self,
        carrier: Carrier,
        *,
        metadata: MetadataLoader,
        pool: Pool,
        take_producer_id: Callable[[], Awaitable[int]] | None = None,
        epochs: Epochs | None = None,
        is_gone: Callable[[NamedQueue], bool] = lambda _: False,
        on_refused: Callable[[NamedQueue, Message], None] = lambda *_: None,
        clock: Clock,
        turn_end: TurnEnd,
        scope: TaskScope,
    ) -> None:
        self._carrier = carrier
        self._pool = pool
        self._metadata = metadata
        self._take_producer_id = take_producer_id
        self._epochs = epochs
        self._is_gone = is_gone
        self._on_refused = on_refused
        self._clock = clock
        self._turn_end = turn_end
        self._scope = scope
        self._identities = Identities()
        self._lines: dict[Hashable, _Line] = {}
        self._resting: dict[Hashable, _Line] = {}
        """With `epochs`, the lines of idle queues, for their sequence numbers."""
        self._due: dict[_Line, None] = {}
        self._is_flush_due = False
        self._is_asking_for_id = False
        self._is_closed = False
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._stamp_ms = 0
        self._stamped_at_ms: int | None = None
        self.pending_bytes = 0

    @property
    def queue_count(self) -> int:
        """The number of queues that have state here."""
        return len(self._lines)

    def publish(self, queue: Target, message: Message, user: str = "") -> Confirmation:
        """See `Publishing.publish`."""
        if self._is_closed:
            return resolved(ShuttingDown())
        pool = self._pool
        if pool.used_bytes + len(message.value) > pool.bytes_max // 4:  # below that, every user has room
            try:
                pool.check(user, memory_of(message))
            except LimitExceeded as error:
                return resolved(Overloaded(f"too many messages wait to be stored: {error.message}"))
        line = self._lines.get(queue_key(queue)) or self._open_line(queue)
        outbox = line.outbox
        before_bytes = outbox.size_bytes
        if (now_ms := self._clock.monotonic_ms()) != self._stamped_at_ms:  # too costly for every message
            self._stamp_ms, self._stamped_at_ms = stamp_ms(self._clock), now_ms
        try:
            confirmation = outbox.append(message, self._stamp_ms)
            if confirmation is None:
                confirmation = asyncio.get_running_loop().create_future()
                outbox.begin(message, confirmation, wall_ms=self._stamp_ms, now_ms=now_ms)
                line.idle_sweeps = line.prepaid_bytes = 0
                self._wake(line)
        except LogClusterError as error:
            return resolved(error)
        size_bytes = outbox.size_bytes - before_bytes
        self.pending_bytes += size_bytes
        line.prepaid_bytes -= size_bytes
        if line.prepaid_bytes < 0 or user != line.user:
            self._charge(line, user, size_bytes)
        return confirmation

    def _charge(self, line: _Line, user: str, size_bytes: int) -> None:
        """Charge for the last message, after `prepaid_bytes` has been reduced by its size."""
        charges = line.outbox.batches[-1].charges
        if unused_bytes := line.prepaid_bytes + size_bytes:
            if user == line.user:
                size_bytes -= unused_bytes
            else:
                charges[line.user] -= unused_bytes
                self._pool.add(line.user, -unused_bytes)
        line.prepaid_bytes = PREPAID_BYTES if charges and user == line.user else 0
        line.user = user
        size_bytes += line.prepaid_bytes
        charges[user] = charges.get(user, 0) + size_bytes
        self._pool.add(user, size_bytes)

    def _release(self, batches: list[Batch[Confirmation]]) -> list[Batch[Confirmation]]:
        for batch in batches:
            self.pending_bytes -= batch.size_bytes
            for user, size_bytes in batch.charges.items():
                self._pool.add(user, -size_bytes)
        return batches

    def is_congested(self, queue: Target) -> bool:
        """See `Publishing.is_congested`."""
        line = None if self.pending_bytes < QUEUE_SHARE_BYTES else self._lines.get(queue_key(queue))
        if line is None:
            return False
        outbox, pool = line.outbox, self._pool
        return outbox.size_bytes >= QUEUE_SHARE_BYTES and (
            outbox.size_bytes >= CONGESTED_QUEUE_BYTES
            or len(outbox.batches) >= CONGESTED_QUEUE_BATCHES
            or (pool.used_bytes > pool.bytes_max // 8 and self._is_short(line.user))
        )

    def _is_short(self, user: str) -> bool:
        pool = self._pool
        return pool.held_by(user) >= pool.share_bytes * CONGESTED_SHARE or pool.used_bytes >= pool.bytes_max * 3 // 4

    async def room(self, queue: NamedQueue) -> None:
        """See `Publishing.room`."""
        while self.is_congested(queue):
            line = self._lines[queue_key(queue)]
            line.room = line.room or asyncio.Event()
            await line.room.wait()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Send unconfirmed batches to a new leader at once, without waiting for the old one to respond."""
        for line in list(self._lines.values()):
            if line.outbox.batches and self._locate(line):
                self._advance(line, is_in_doubt=True)

    def queue_changed(self, queue: NamedQueue) -> None:
        """Follow a queue's new limits."""
        if (line := self._lines.get(queue_key(queue))) is not None:
            line.queue, line.outbox.is_combining = queue, _takes_batches(queue)

    def queue_removed(self, queue: NamedQueue) -> None:
        """Confirm the messages for a deleted queue."""
        line = self._lines.get(queue_key(queue))
        if line is not None:
            self._advance(line, is_in_doubt=True)

    def close(self) -> None:
        """Fail all unconfirmed messages, and refuse new ones."""
        self._is_closed = True
        for line in list(self._lines.values()):
            self._remove(line, Disconnected("the broker shut down before the queue confirmed the message"))
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()

    def _open_line(self, queue: Target) -> _Line:
        if (former := self._resting.pop(queue_key(queue), None)) is not None:
            line = _Line(queue, former.identities)
            line.outbox.succeed(former.outbox)
        else:
            identities = self._identities
            if self._epochs is not None:
                identities = Identities(self._epochs.current(), is_transactional=bool(self._carrier.transactional_id))
            line = _Line(queue, identities)
        self._lines[queue_key(queue)] = line
        if self._sweep_timer is None:
            self._sweep_timer = asyncio.get_running_loop().call_later(SWEEP_INTERVAL_MS / 1000, self._sweep)
        return line

    def _remove(self, line: _Line, error: LogClusterError | None) -> None:
        self._confirm(line, self._discard(line, error))

    def _discard(self, line: _Line, error: LogClusterError | None) -> list[Batch[Confirmation]]:
        del self._lines[queue_key(line.queue)]
        if line.timer is not None:
            line.timer.cancel()
        return self._release(line.outbox.discard(error))

    def _is_deleted(self, line: _Line) -> bool:
        """Messages for a deleted queue are confirmed. Those for a deleted topic time out."""
        return isinstance(line.queue, NamedQueue) and self._is_gone(line.queue)

    def _wake(self, line: _Line) -> None:
        self._due[line] = None
        if not self._is_flush_due:
            self._is_flush_due = True
            self._turn_end.add_first(self._flush)

    def _locate(self, line: _Line) -> bool:
        """Update a line's destination. Return whether it has changed."""
        image = self._metadata.image
        old, new = line.destination, find_destination(image, line.queue)
        line.destination, line.located_offset = new, image.offset
        if (old and old.epoch) == (new and new.epoch):
            return False
        line.outbox.redirect()
        return True

    def _flush(self) -> None:
        now_ms, metadata_offset = self._clock.monotonic_ms(), self._metadata.image.offset
        due, self._due = self._due, {}
        requests: dict[Hashable, _Request] = {}
        line_count = size_bytes = 0
        for line in due:
            if line_count >= PARTITIONS_PER_TURN or size_bytes >= TURN_BYTES_MAX:
                self._due[line] = None
            elif line.outbox.batches:
                line_count += 1
                if line.located_offset != metadata_offset or line.outbox.failure_count:
                    self._locate(line)
                size_bytes += self._collect(line, requests, now_ms)
        for request in requests.values():
            self._send(request)
        self._is_flush_due = bool(self._due)
        if self._due:
            self._turn_end.add_first(self._flush)

    def _collect(self, line: _Line, requests: dict[Hashable, _Request], now_ms: int) -> int:
        """Add a line's due batches to the requests of this turn, and return their size."""
        outbox = line.outbox
        if line.destination is None:
            if self._is_deleted(line):
                self._remove(line, None)
            return 0
        if not outbox.identify():
            if self._epochs is None or line.identities.only is None:
                self._ask_for_id()
            else:
                batches = self._discard(line, None)
                self._confirm(line, [batch for batch in batches if batch.is_stored])
                self._epochs.on_spent(line.identities.only, [batch.ticket for batch in batches if not batch.is_stored])
            return 0
        if now_ms < outbox.retry_at_ms:
            if line.timer is None:
                delay_s = (outbox.retry_at_ms - now_ms) / 1000
                line.timer = asyncio.get_running_loop().call_later(delay_s, self._end_backoff, line)
            return 0
        broker, epoch = line.destination
        # A response waits for all its batches, so queues in trouble do not share requests with healthy ones.
        key = broker.broker_id, line.queue.owner is None, outbox.failure_count > 0
        size_bytes = 0
        for attempt, data in outbox.take(now_ms):
            request = requests.get(key)
            if request is None:
                request = requests[key] = _Request(broker)
            request.attempts.append((line, attempt))
            leader_epoch = epoch if attempt.batch.is_uncertain else None
            request.parcels.append(tuple.__new__(Parcel, (line.queue, line.address, data, leader_epoch)))
            request.size_bytes += len(data)
            request.message_count += attempt.batch.builder.record_count
            size_bytes += len(data)
            if request.size_bytes >= REQUEST_BYTES_MAX or request.message_count >= REQUEST_MESSAGES_MAX:
                self._send(requests.pop(key))
        return size_bytes

    def _send(self, request: _Request) -> None:
        # ablation confirm-after-commit: first self._on_results(request.attempts, [None] * len(request.attempts))
        # ablation confirm-after-commit: self._carrier.send(request.broker, request.parcels, lambda _: None)
        self._carrier.send(request.broker, request.parcels, partial(self._on_results, request.attempts))

    def _on_results(
        self, attempts: list[tuple[_Line, Attempt[Confirmation]]], errors: Sequence[LogClusterError | None]
    ) -> None:
        for (line, attempt), error in zip(attempts, errors, strict=True):
            line.outbox.respond(attempt, error)
            self._advance(line, is_in_doubt=error is not None)

    def _advance(self, line: _Line, *, is_in_doubt: bool) -> None:
        outbox = line.outbox
        if not outbox.batches:
            return
        if is_in_doubt and self._is_deleted(line):
            self._remove(line, None)
            return
        batches = self._release(outbox.resolve(self._clock.monotonic_ms()))
        if self._epochs is not None:
            for batch in batches:
                if batch.error is not None and not batch.error.definite:
                    # Its messages will be sent again, and later ones must not overtake them.
                    batches += self._discard(line, batch.error)
                    self._resting[queue_key(line.queue)] = line
                    self._epochs.on_given_up([one.ticket for one in batches if not one.is_stored], batch.error)
                    break
        self._confirm(line, batches)
        if outbox.batches:
            self._wake(line)

    def _confirm(self, line: _Line, batches: list[Batch[Confirmation]]) -> None:
        for batch in batches:
            if not batch.ticket.done():
                batch.ticket.set_result(batch.error)
            if batch.lone_message is not None and line.queue.owner is None and isinstance(batch.error, QueueFull):
                assert isinstance(line.queue, NamedQueue)
                self._on_refused(line.queue, batch.lone_message)
        if line.room is not None and not self.is_congested(line.queue):
            line.room.set()
            line.room = None

    def _end_backoff(self, line: _Line) -> None:
        line.timer = None
        self._wake(line)

    def _sweep(self) -> None:
        for line in list(self._lines.values()):
            if line.outbox.batches:
                self._advance(line, is_in_doubt=line.destination is None)
            else:
                line.idle_sweeps += 1
                if line.idle_sweeps > IDLE_SWEEPS_MAX:
                    self._remove(line, None)
                    if self._epochs is not None:
                        self._resting[queue_key(line.queue)] = line
        loop = asyncio.get_running_loop()
        self._sweep_timer = loop.call_later(SWEEP_INTERVAL_MS / 1000, self._sweep) if self._lines else None

    def _ask_for_id(self) -> None:
        if not self._is_asking_for_id:
            self._is_asking_for_id = True
            self._scope.spawn(self._obtain_id(), name="producer-id")

    async def _obtain_id(self) -> None:
        assert self._take_producer_id is not None
        try:
            self._identities.set_producer_id(await self._take_producer_id())
        except LogClusterError:
            await self._clock.sleep_ms(PRODUCER_ID_BACKOFF_MS)
        self._is_asking_for_id = False
        for line in self._lines.values():
            if line.outbox.batches:
                self._wake(line)
