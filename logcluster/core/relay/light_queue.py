"""A queue in the memory of one broker: order, limits, expiry and the messages that consumers hold.

Methods leave their results in `outgoing` and `letters`, which the host collects.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from logcluster.core.relay.consumers import QueueConsumers
from logcluster.core.relay.message_memory import MessageMemory, memory_of
from logcluster.model.errors import QueueFull
from logcluster.model.limits import KIB, MIB
from logcluster.model.routing.entries import QueueCounts, QueueOptions
from logcluster.model.routing.messages import REPEAT, DeadLetterReason, Delivered, Message
from logcluster.record.expiry import expiry_of
from logcluster.record.priority import priority_of

QUEUE_MESSAGES_MAX: Final = 100_000
QUEUE_BYTES_MAX: Final = 64 * MIB
SHORT_QUEUE_BYTES: Final = 16 * KIB
HEADROOM_DIVISOR: Final = 32
"""This part of each share is left for short queues, so that stalled queues do not stop working ones."""
HEADROOM_BYTES_MAX: Final = 16 * MIB
STALLED_MS: Final = 1_000
"""A queue whose messages have not been settled for so long leaves all of the headroom."""
DELIVERIES_PER_STEP: Final = 1_024
LENGTH_LIMIT: Final = "queue_length"
SIZE_LIMIT: Final = "exclusive_queue_size"


class _Entry:
    __slots__ = ("delivery_count", "expires_at_ms", "memory_bytes", "message", "offset", "priority")

    def __init__(self, message: Message, offset: int, memory_bytes: int) -> None:
        self.message = message
        self.offset = offset
        self.memory_bytes = memory_bytes
        self.priority = 0
        self.expires_at_ms: int | None = None
        self.delivery_count = 0


class _Level:
    """The ready messages of one priority. Those that were returned are older than all others."""

    __slots__ = ("fresh", "returned")

    def __init__(self) -> None:
        self.fresh: deque[_Entry] = deque()
        self.returned: list[tuple[int, _Entry]] = []

    @property
    def first(self) -> _Entry:
        return self.returned[0][1] if self.returned else self.fresh[0]


class LightQueue[Key: Hashable]:
    """One light queue. `Key` identifies a consumer or a fetcher; times are wall-clock times.

    A message expires when it is the first of its priority, so one may wait behind a message with a longer life.

    Attributes:
        user: who is charged for the messages.
        outgoing: messages that were dealt to consumers, and that the host has not passed on yet.
        letters: messages for the dead-letter exchange.
    """

    def __init__(self, options: QueueOptions, memory: MessageMemory, user: str) -> None:
        self.user = user
        self._has_expiries = False
        self._options = options
        self._memory = memory
        self._levels: dict[int, _Level] = {}
        self._held: dict[Key, dict[int, _Entry]] = {}
        self._next_offset = 0
        self._waiting_since_ms: int | None = None
        self._ready_body_bytes = 0
        self._pending_count = self._pending_body_bytes = 0
        """Of the messages that wait for the end of their transaction."""
        self._message_count = 0
        self._memory_bytes = 0
        self.ready_count = 0
        self.consumers: QueueConsumers[Key] = QueueConsumers(is_single_active=options.is_single_active_consumer)
        self.outgoing: dict[Key, list[Delivered]] = {}
        self.letters: list[tuple[Message, DeadLetterReason]] = []

    @property
    def counts(self) -> QueueCounts:
        return QueueCounts(
            ready_count=self.ready_count,
            unacknowledged_count=self._message_count - self.ready_count - self._pending_count,
            consumer_count=len(self.consumers),
        )

    @property
    def can_deal(self) -> bool:
        """Whether `deal` has more to do."""
        return bool(self.ready_count and self.consumers.credit)

    @property
    def next_expiry_ms(self) -> int | None:
        """The time after which `expire` has something to do."""
        times = [level.first.expires_at_ms for level in self._levels.values()]
        return min((time for time in times if time is not None), default=None)

    def publish(self, messages: Sequence[Message], now_ms: int, stamp_ms: int = 0) -> None:
        """Append all messages or none. Their time to live counts from `stamp_ms`, if that is later than now.

        Raises:
            QueueFull: a length limit refuses them, or there is no memory for them. The fact `limit` says which.
        """
        if self.ready_count:
            if self.consumers.credit:
                self.deal(now_ms)
            self.expire(now_ms)
        options = self._options
        if options.overflow != "drop-head" and self._lacks_room(messages):
            if options.overflow == "reject-publish-dlx" and options.dead_letter_exchange is not None:
                self.letters.extend((message, "maxlen") for message in messages)
            raise _full()
        sizes = [memory_of(message) for message in messages]
        self._reserve(messages, sizes, now_ms)
        for message, memory_bytes in zip(messages, sizes, strict=True):
            self._memory.add(self.user, message, memory_bytes)
            self._enqueue(self._new_entry(message, memory_bytes, max(now_ms, stamp_ms)))

    def prepare(self, messages: Sequence[Message], now_ms: int) -> None:
        """Set room aside for messages of a transaction, until `commit` or `abort`. Raises as `publish` does."""
        self.deal(now_ms)
        self.expire(now_ms)
        awaited_count = 0 if self.ready_count else self.consumers.room
        is_awaited = self._pending_count + len(messages) <= awaited_count
        if self._options.overflow != "drop-head" and not is_awaited and self._lacks_room(messages):
            raise _full()
        sizes = [memory_of(message) for message in messages]
        self._reserve(messages, sizes, now_ms)
        for message, memory_bytes in zip(messages, sizes, strict=True):
            self._memory.add(self.user, message, memory_bytes)
        self._count_pending(messages, 1)

    def commit(self, messages: Sequence[Message], stamp_ms: int) -> None:
        """Append prepared messages."""
        self._count_pending(messages, -1)
        for message in messages:
            self._enqueue(self._new_entry(message, memory_of(message), stamp_ms))

    def abort(self, messages: Sequence[Message]) -> None:
        """Discard prepared messages."""
        self._count_pending(messages, -1)
        for message in messages:
            self._end(_Entry(message, -1, memory_of(message)), None)

    def _count_pending(self, messages: Sequence[Message], sign: int) -> None:
        self._pending_count += sign * len(messages)
        self._pending_body_bytes += sign * sum(len(message.value) for message in messages)

    def _lacks_room(self, messages: Sequence[Message]) -> bool:
        body_bytes = sum(len(message.value) for message in messages)
        return self._exceeds(self._pending_count + len(messages), self._pending_body_bytes + body_bytes)

    def _enqueue(self, entry: _Entry) -> None:
        if self.consumers.starved and not self.ready_count:
            for key in self.consumers.awaited():
                self.consumers.advance(key, 1)
        if self.consumers.credit and not self.ready_count:
            # A message that does not have to wait neither expires nor counts towards a length limit.
            self._hand_out([entry])
        else:
            self._make_ready(entry).fresh.append(entry)
            self._drop_excess()

    def set_options(self, options: QueueOptions) -> None:
        """Apply new limits. The queued messages keep their expiry times."""
        self._has_expiries |= options.message_ttl_ms != self._options.message_ttl_ms
        self._options = options
        self._drop_excess()

    def deal(self, now_ms: int) -> None:
        """Give up to `DELIVERIES_PER_STEP` ready messages to the consumers with credit."""
        entries = []
        for _ in range(min(self.consumers.credit, DELIVERIES_PER_STEP)):
            entry = self._take_unexpired(now_ms)
            if entry is None:
                break
            entries.append(entry)
        self._hand_out(entries)

    def get(self, key: Key, now_ms: int) -> Delivered | None:
        """Give the next ready message to a fetcher."""
        entry = self._take_unexpired(now_ms)
        self.expire(now_ms)
        return None if entry is None else self._hold(key, [entry])[0]

    def acknowledge(self, key: Key, offsets: Iterable[int]) -> None:
        """Remove messages that `key` holds. Here and below, other offsets are ignored."""
        for entry in self._release(key, offsets):
            self._end(entry, None)

    def reject(self, key: Key, offsets: Iterable[int]) -> None:
        """Dead-letter held messages."""
        for entry in self._release(key, offsets):
            self._end(entry, "rejected")

    def requeue(self, key: Key, offsets: Iterable[int], now_ms: int, *, is_seen: bool = True) -> None:
        """Return held messages to their places. Unless `is_seen`, their last delivery does not count."""
        self._put_back(key, offsets, is_seen=is_seen)
        self.deal(now_ms)
        self._drop_excess()

    def leave(self, key: Key, now_ms: int, *, is_keeping: bool) -> bool:
        """Stop deliveries to a holder, and take back those in `outgoing`. Return whether it was a consumer.

        Args:
            is_keeping: it keeps the messages that it has received; otherwise they are requeued.
        """
        was_consumer = self.consumers.remove(key)
        self._put_back(key, [delivered.offset for delivered in self.outgoing.pop(key, ())], is_seen=False)
        self.requeue(key, [] if is_keeping else list(self._held.get(key, ())), now_ms)
        return was_consumer

    def expire(self, now_ms: int) -> None:
        """Dead-letter the expired messages at the front of each priority."""
        for priority, level in list(self._levels.items()):
            while priority in self._levels and _is_expired(level.first, now_ms):
                self._end(self._take(priority), "expired")

    def expire_all(self, now_ms: int) -> bool:
        """Also dead-letter the expired messages behind unexpired ones. Return whether any had expired."""
        count = self.ready_count
        for priority, level in list(self._levels.items()) if self._has_expiries else ():
            for entry in (*(entry for _, entry in sorted(level.returned)), *level.fresh):
                if _is_expired(entry, now_ms):
                    self.ready_count -= 1
                    self._ready_body_bytes -= len(entry.message.value)
                    self._end(entry, "expired")
            if self.ready_count < count:
                level.fresh = deque(entry for entry in level.fresh if not _is_expired(entry, now_ms))
                level.returned = [pair for pair in level.returned if not _is_expired(pair[1], now_ms)]
                heapify(level.returned)
                if not level.fresh and not level.returned:
                    del self._levels[priority]
        return self.ready_count < count

    def purge(self) -> int:
        """Remove the ready messages, and return their number."""
        count = self.ready_count
        for level in self._levels.values():
            for entry in (*level.fresh, *(entry for _, entry in level.returned)):
                self._end(entry, None)
        self._levels.clear()
        self.ready_count = self._ready_body_bytes = 0
        return count

    def clear(self) -> None:
        """Forget all messages and consumers, because the queue is deleted."""
        self.purge()
        for key, held in list(self._held.items()):
            self.acknowledge(key, list(held))
        self.outgoing.clear()
        self.consumers = QueueConsumers()

    def _reserve(self, messages: Sequence[Message], sizes: Sequence[int], now_ms: int) -> None:
        memory, count, size_bytes = self._memory, len(sizes), sum(sizes)
        if self._message_count + count > QUEUE_MESSAGES_MAX or self._memory_bytes + size_bytes > QUEUE_BYTES_MAX:
            raise QueueFull(
                f"an exclusive queue holds at most {QUEUE_MESSAGES_MAX} messages and {QUEUE_BYTES_MAX // MIB} MiB",
                hint="consume and acknowledge its messages, or use a queue that is not exclusive",
                limit=SIZE_LIMIT,
            )
        pool = memory.pool
        headroom_bytes = 0
        if self._memory_bytes >= SHORT_QUEUE_BYTES:  # it leaves as much as it holds, for the bursts of shorter queues
            share_bytes = pool.share_bytes
            if self._waiting_since_ms is None:
                self._waiting_since_ms = now_ms
            left_bytes = self._memory_bytes if now_ms - self._waiting_since_ms < STALLED_MS else share_bytes
            headroom_bytes = max(share_bytes // HEADROOM_DIVISOR, min(left_bytes, HEADROOM_BYTES_MAX, share_bytes // 4))
        if not pool.fits(self.user, size_bytes + headroom_bytes):
            cost = sum(memory.cost(self.user, message, size) for message, size in zip(messages, sizes, strict=True))
            if not pool.fits(self.user, cost + headroom_bytes):
                raise QueueFull(
                    f"the exclusive queues of the queue's user have reached their share of `{pool.limit}`",
                    hint="consume and acknowledge their messages, or use queues that are not exclusive",
                    limit=pool.limit,
                )
        self._message_count += count
        self._memory_bytes += size_bytes

    def _new_entry(self, message: Message, memory_bytes: int, now_ms: int) -> _Entry:
        options = self._options
        entry = _Entry(message, self._next_offset, memory_bytes)
        self._next_offset += 1
        entry.expires_at_ms = expiry_of(message.headers)
        if entry.expires_at_ms is not None:  # the queue's own time to live ends messages in order
            self._has_expiries = True
        if options.message_ttl_ms is not None:
            limit_ms = now_ms + options.message_ttl_ms
            entry.expires_at_ms = limit_ms if entry.expires_at_ms is None else min(limit_ms, entry.expires_at_ms)
        if options.priority_max:
            entry.priority = min(priority_of(message.headers), options.priority_max)
        return entry

    def _exceeds(self, more_count: int, more_bytes: int) -> bool:
        length_max, size_bytes_max = self._options.length_max, self._options.size_bytes_max
        return (length_max is not None and self.ready_count + more_count > length_max) or (
            size_bytes_max is not None and self._ready_body_bytes + more_bytes > size_bytes_max
        )

    def _drop_excess(self) -> None:
        while self._options.overflow == "drop-head" and self._exceeds(0, 0):
            self._end(self._take(max(self._levels)), "maxlen")

    def _make_ready(self, entry: _Entry) -> _Level:
        """Count an entry as ready, and return the level that the caller must add it to."""
        self.ready_count += 1
        self._ready_body_bytes += len(entry.message.value)
        level = self._levels.get(entry.priority)
        if level is None:
            level = self._levels[entry.priority] = _Level()
        return level

    def _take(self, priority: int) -> _Entry:
        level = self._levels[priority]
        entry = heappop(level.returned)[1] if level.returned else level.fresh.popleft()
        if not level.returned and not level.fresh:
            del self._levels[priority]
        self.ready_count -= 1
        self._ready_body_bytes -= len(entry.message.value)
        return entry

    def _take_unexpired(self, now_ms: int) -> _Entry | None:
        while self._levels:
            entry = self._take(max(self._levels))
            if not _is_expired(entry, now_ms):
                return entry
            self._end(entry, "expired")
        return None

    def _hand_out(self, entries: list[_Entry]) -> None:
        for key, hand in self.consumers.deal(entries).items():
            self.outgoing.setdefault(key, []).extend(self._hold(key, hand))

    def _hold(self, key: Key, entries: list[_Entry]) -> list[Delivered]:
        held = self._held.setdefault(key, {})
        deliveries = []
        for entry in entries:
            held[entry.offset] = entry
            entry.delivery_count += 1
            is_redelivered = entry.delivery_count > 1 or REPEAT in entry.message.headers
            deliveries.append(Delivered(entry.message, entry.offset, entry.delivery_count, is_redelivered))
        return deliveries

    def _release(self, key: Key, offsets: Iterable[int]) -> list[_Entry]:
        held = self._held.get(key)
        if held is None:
            return []
        entries = [entry for offset in offsets if (entry := held.pop(offset, None)) is not None]
        if not held:
            del self._held[key]
        return entries

    def _put_back(self, key: Key, offsets: Iterable[int], *, is_seen: bool) -> None:
        limit = self._options.delivery_limit
        for entry in self._release(key, offsets):
            if not is_seen:
                entry.delivery_count -= 1
            if limit is not None and entry.delivery_count > limit:
                self._end(entry, "delivery_limit")
            else:
                heappush(self._make_ready(entry).returned, (entry.offset, entry))

    def _end(self, entry: _Entry, reason: DeadLetterReason | None) -> None:
        self._message_count -= 1
        self._waiting_since_ms = None
        self._memory_bytes -= entry.memory_bytes
        self._memory.remove(self.user, entry.message, entry.memory_bytes)
        if reason is not None and self._options.dead_letter_exchange is not None:
            self.letters.append((entry.message, reason))


def _full() -> QueueFull:
    return QueueFull("the queue has reached its length limit", limit=LENGTH_LIMIT)


def _is_expired(entry: _Entry, now_ms: int) -> bool:
    return entry.expires_at_ms is not None and entry.expires_at_ms <= now_ms
