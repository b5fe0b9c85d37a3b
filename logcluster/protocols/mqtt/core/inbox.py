"""The messages that wait for one session or shared subscription.

Entries are numbered, and stored in chunks. An entry is delivered only after it is committed, and a session's packet IDs
follow from the numbers, so a delivery needs no write of its own. A chunk leaves memory once the store has it, unless it
is being read and its user has room for it.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Final, TypeAlias

from logcluster.core.cluster_time import NO_GAP
from logcluster.core.mqtt import records
from logcluster.core.mqtt.codec.packets import V5
from logcluster.core.mqtt.messages import NEVER_MS, PURGED_ENTRY, entry_expiry_ms, entry_qos, is_expired
from logcluster.core.mqtt.records import ChunkRecord, InboxRecord
from logcluster.core.rights.pools import Account
from logcluster.model.limits import KIB
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.budgets import NO_LIMITS, Budgets, Limits
from logcluster.protocols.mqtt.core.encoding import encode_entry
from logcluster.protocols.mqtt.core.filter_tree import shrink
from logcluster.protocols.mqtt.core.journal import Journal
from logcluster.protocols.mqtt.core.payloads import Payloads
from logcluster.protocols.mqtt.core.readers import (
    FREE_BYTES,
    FULL,
    WINDOW_BYTES,
    Allowance,
    Delivery,
    Reader,
    allowance,
    may_read_ahead,
)

DIRECT: Final = -1
"""Marks a QoS 0 message that has bypassed the inbox."""
PACKET_IDS: Final = 32_768
"""A session's packet ID is its sequence number modulo this, plus 1. Higher IDs are for shared subscriptions."""
CHUNK_BYTES: Final = 64 * KIB
CACHED_CHUNK_BYTES: Final = 250
CACHED_ENTRY_BYTES: Final = 48
RETURNED_BYTES: Final = 100
EXPIRED_PER_CALL_MAX: Final = 2_000
PACKET_EXCESS_BYTES: Final = 3
"""A packet is at most this much larger than its entry."""
TOO_LARGE_COUNT_MAX: Final = 1_000
TOO_LARGE_FILL_MAX: Final = 1 / 4
"""Bound the entries that a shared subscription keeps for a member that accepts larger packets."""
HELD_BACK_MS: Final = 30_000
"""An inbox that a pool has slowed down counts as held back until it is empty, or has delivered nothing for so long."""

_Turn: TypeAlias = tuple[Reader, list[Delivery], Allowance]
_END: Final = attrgetter("end")


@dataclass(slots=True)
class InboxHost:
    """What the inboxes of a shard share.

    Attributes:
        load: asks for the chunks from a sequence number on to be read and passed to `Inbox.loaded`.
        on_due: asks for `Inbox.deliver` to be called soon.
        on_progress: asks for the inboxes in `unsaved` to be saved soon.
        starved: the inboxes whose next entry waits for memory. The shard calls `Inbox.deliver` again.
        held_back: the inboxes that are behind because of a pool, with the time at which that excuse ends.
        cached: the inboxes that have stored chunks in memory.
        expiring: when each inbox may next have an expired entry in the store.
        dropped: the messages that no client will receive, by cause.
        queued_count, queued_bytes: the totals of all inboxes.
        gap: see `Sessions.set_gap`.
    """

    journal: Journal
    load: Callable[[Inbox, int], None]
    on_due: Callable[[Inbox], None]
    on_progress: Callable[[], None]
    budgets: Budgets
    unsaved: dict[Inbox, None] = field(default_factory=dict)
    starved: dict[Inbox, None] = field(default_factory=dict)
    held_back: dict[Inbox, int] = field(default_factory=dict)
    cached: dict[Inbox, None] = field(default_factory=dict)
    expiring: dict[Inbox, int] = field(default_factory=dict)
    dropped: Counter[str] = field(default_factory=Counter)
    queued_count: int = 0
    queued_bytes: int = 0
    gap: range = NO_GAP
    limits: Limits = NO_LIMITS

    def tick(self, wall_ms: int) -> None:
        """Take back what stalled readers no longer use."""
        self.held_back = {one: end_ms for one, end_ms in self.held_back.items() if end_ms > wall_ms and one.has_waiting}
        account = self.budgets.deliveries
        for inbox in list(self.cached):
            if not may_read_ahead(account, inbox.user, account.pool.bytes_max // 8):
                inbox.evict()

    def discard(self) -> None:
        """Free the inboxes when the leadership has ended."""
        self.unsaved, self.starved, self.held_back, self.cached, self.expiring = {}, {}, {}, {}, {}
        self.budgets.close()


@dataclass(slots=True)
class _Purge:
    purged_count: int = 0
    has_rewritten: bool = False
    delays_reader: bool = False


class _Chunk:
    """After an eviction, `entries` is empty, and `sizes` has those of the entries that readers hold."""

    __slots__ = ("cached_bytes", "end", "entries", "first", "is_stored", "sizes", "unfinished_count")

    def __init__(self, first: int, entries: list[bytes]) -> None:
        self.first = first
        self.end = first + len(entries)
        self.entries = entries
        self.unfinished_count = len(entries)
        self.is_stored = False
        self.cached_bytes = 0
        self.sizes: dict[int, int] | None = None


class Inbox:
    """One inbox. A session's has at most one reader.

    Attributes:
        tail: the number of the next entry to be added.
        next: the first entry that has not been delivered.
        unfinished: the delivered entries that are not finished, in order, with the reader that has each.
        released: those of them with QoS 2 whose PUBREC has arrived. They are never published again.
        repeat_end: earlier connections may have received the entries below this number.
        sent_end: the present connection may have received the entries below this number from an earlier leader.
        size_bytes: of all entries that are not finished.
        purged_count: how many of them are known to be `PURGED_ENTRY`.
    """

    __slots__ = (
        "_added", "_cached_bytes", "_chunks", "_committed", "_denied_since", "_emptied", "_host", "_is_loading",
        "_is_shared", "_purge", "_queued_bytes", "_releasing", "_returned", "_returned_bytes", "_stored_floor",
        "_too_large", "_wanted_bytes", "dropped_count", "next", "purged_count", "readers", "released", "repeat_end",
        "sent_end", "session_id", "size_bytes", "tail", "unfinished", "user",
    )  # fmt: skip

    def __init__(self, host: InboxHost, session_id: int, record: InboxRecord, user: str, *, is_shared: bool) -> None:
        self.session_id, self.user = session_id, user
        self.tail = self._committed = record.tail
        self.next = record.next
        self.unfinished: dict[int, Reader | None] = dict.fromkeys(record.unfinished)
        self.released: dict[int, None] = dict.fromkeys(record.released)
        self.repeat_end = record.tail if is_shared else record.repeat_end
        self.sent_end = 0
        self.size_bytes = record.size_bytes
        self.dropped_count = record.dropped_count
        self.readers: list[Reader] = []
        self._host = host
        self._is_shared = is_shared
        self._is_loading = False
        self._stored_floor = next(iter(self.unfinished), self.next)
        self._returned = list(reversed(record.unfinished))
        """The unfinished entries without a reader, oldest last."""
        self._too_large: dict[int, int] | None = None
        """The unfinished entries that no reader with room has accepted, with the sizes of their packets."""
        self._denied_since = -1, 0
        """The oldest unfinished entry while some were denied, and since when it is that."""
        self._chunks: list[_Chunk] = []
        self._added: list[bytes] = []
        self._emptied: list[int] = []
        """The ends of the finished chunks that are still stored."""
        self._releasing: list[tuple[Reader, int]] = []
        self._purge: _Purge | None = None
        self._cached_bytes = self._queued_bytes = self._returned_bytes = self.purged_count = 0
        self._wanted_bytes = 0
        """The size of the next entry if it was too large, so that waiting for memory does not read it again."""
        host.queued_count += self.count
        host.queued_bytes += self.size_bytes
        if self.count:
            host.expiring[self] = 0
            self._charge(self.size_bytes, len(self._returned))

    @property
    def count(self) -> int:
        """The number of entries that are not finished."""
        return self.tail - self.next + len(self.unfinished)

    @property
    def has_waiting(self) -> bool:
        return self.next < self.tail or bool(self._returned)

    # Memory

    def _charge(self, size_bytes: int, returned_count: int) -> None:
        budgets = self._host.budgets
        if (queued_bytes := size_bytes & -FREE_BYTES) != self._queued_bytes:
            budgets.queued.add(self.user, queued_bytes - self._queued_bytes)
            self._queued_bytes = queued_bytes
        if (returned_bytes := returned_count * RETURNED_BYTES) != self._returned_bytes:
            budgets.sessions.add(self.user, returned_bytes - self._returned_bytes)
            self._returned_bytes = returned_bytes

    def transfer(self, user: str) -> None:
        """Charge another user. The inbox must have no reader."""
        self._charge(0, 0)
        self.user = user
        self._charge(self.size_bytes, len(self._returned))

    def _cache(self, chunk: _Chunk) -> None:
        """Charge for a stored chunk that is in memory. The journal's own limits cover the others."""
        chunk.cached_bytes = CACHED_CHUNK_BYTES + CACHED_ENTRY_BYTES * len(chunk.entries) + sum(map(len, chunk.entries))
        self._cached_bytes += chunk.cached_bytes
        self._host.cached[self] = None
        self._host.budgets.deliveries.add(self.user, chunk.cached_bytes)

    def _uncache(self, chunk: _Chunk) -> None:
        self._host.budgets.deliveries.add(self.user, -chunk.cached_bytes)
        self._cached_bytes -= chunk.cached_bytes
        chunk.cached_bytes = 0
        if not self._cached_bytes:
            self._host.cached.pop(self, None)

    def evict(self) -> None:
        """Free the entries that can be read from the store again."""
        for chunk in self._chunks:
            if chunk.is_stored and chunk.entries:
                self._uncache(chunk)
                delivered = zip(range(chunk.first, self.next), chunk.entries, strict=False)
                chunk.sizes = {number: len(entry) for number, entry in delivered if self.unfinished.get(number)}
                chunk.entries = []
        self._chunks = [chunk for chunk in self._chunks if chunk.entries or (chunk.sizes and self.readers)]

    # Writing

    def add(self, entry: bytes) -> None:
        """Add an entry. The caller must call `save` in the same atomic operation."""
        self._added.append(entry)
        self.tail += 1
        self.size_bytes += len(entry)

    def save(self, payloads: Payloads | None = None) -> None:
        """Record the new entries and the progress. The caller ends the journal's operation."""
        journal = self._host.journal
        self._host.unsaved.pop(self, None)
        if self._added:
            self._save_added(payloads)
        for end in self._emptied:
            journal.delete(records.chunk_key(self.session_id, end - 1))
        self._emptied.clear()
        if self.size_bytes >= FREE_BYTES or self._queued_bytes or self._returned or self._returned_bytes:
            self._charge(self.size_bytes, len(self._returned))
        unfinished = tuple(self.unfinished)
        progress = InboxRecord(
            self.tail, self.next, unfinished, tuple(self.released), self.repeat_end, self.size_bytes, self.dropped_count
        )
        journal.put(records.numbered_key(records.INBOX, self.session_id), progress)
        releasing, self._releasing = self._releasing, []
        # ablation mqtt-release-before-pubrel: first self._on_saved(self._committed, self._stored_floor, releasing)
        # ablation mqtt-release-before-pubrel: first releasing = []
        journal.after(partial(self._on_saved, self.tail, unfinished[0] if unfinished else self.next, releasing))

    def _save_added(self, payloads: Payloads | None) -> None:
        added, self._added = self._added, []
        first, start, size_bytes = self.tail - len(added), 0, 0
        for end, entry in enumerate(added, 1):
            size_bytes += len(entry)
            if size_bytes >= CHUNK_BYTES or end == len(added):
                chunk = _Chunk(first + start, added[start:end])
                self._chunks.append(chunk)
                journal = self._host.journal
                key = records.chunk_key(self.session_id, chunk.end - 1)
                if payloads is None:
                    journal.put(key, ChunkRecord(chunk.first, chunk.entries))
                else:
                    journal.put(key, payloads.stored_chunk(key, chunk.first, chunk.entries))
                journal.when_stored(partial(self._on_stored, chunk))
                self._host.queued_count += end - start
                self._host.queued_bytes += size_bytes
                start, size_bytes = end, 0

    def _on_saved(self, tail: int, floor: int, releasing: list[tuple[Reader, int]]) -> None:
        self._committed, self._stored_floor = tail, floor
        if releasing and (reader := releasing[0][0]) in self.readers:
            reader.channel.deliver(reader.handle, [(sequence, False, None) for _, sequence in releasing])
        if self.readers and self.next < tail:
            self._host.on_due(self)

    def _on_stored(self, chunk: _Chunk) -> None:
        chunk.is_stored = True
        if not chunk.unfinished_count or chunk not in self._chunks:
            return
        self._note_expiry(min(map(entry_expiry_ms, chunk.entries)))
        if not self.readers or chunk.first > self.next:
            self._chunks.remove(chunk)
            return
        self._cache(chunk)
        if not may_read_ahead(self._host.budgets.deliveries, self.user):
            self.evict()

    def _note_progress(self) -> None:
        if self not in self._host.unsaved:
            self._host.unsaved[self] = None
            self._host.on_progress()

    def discard(self) -> bool:
        """Delete the inbox. Return True if it has chunks, which the caller must mark as garbage."""
        host = self._host
        for inboxes in (host.unsaved, host.starved, host.held_back, host.expiring):
            inboxes.pop(self, None)
        self._purge = None
        self._charge(0, 0)
        self.evict()
        for reader in self.readers:
            reader.release(host.budgets)
        host.queued_count -= self.count
        host.queued_bytes -= self.size_bytes
        for end in self._emptied:
            host.journal.delete(records.chunk_key(self.session_id, end - 1))
        if self.tail or self.dropped_count:
            host.journal.delete(records.numbered_key(records.INBOX, self.session_id))
        self.readers.clear()
        self._chunks.clear()
        return self.count > 0

    def may_exceed_limits(self) -> bool:
        """Whether a pool rather than the client has made the inbox full, and there is disk space for more."""
        return self in self._host.held_back and may_read_ahead(self._host.budgets.queued, self.user)

    def note_dropped(self, limit: str) -> None:
        """Count a message for which there was no room."""
        self._host.budgets.report(limit, self.user)
        self.dropped_count += 1
        self._host.dropped["queue_full"] += 1
        self._note_progress()

    # Reading

    def attach(self, reader: Reader) -> None:
        """Start delivering. Everything that an earlier reader has released must be committed."""
        self.readers.append(reader)
        self._recall(None)
        if self.has_waiting:
            self._host.on_due(self)

    def set_paused(self, reader: Reader, is_paused: bool) -> None:
        reader.is_paused = is_paused
        self._recall(reader)
        if self.has_waiting:
            self._host.on_due(self)

    def detach(self, reader: Reader) -> None:
        """Take back a reader's entries. The caller ends the journal's operation."""
        if reader not in self.readers:
            return
        self.readers.remove(reader)
        reader.release(self._host.budgets)
        self._wanted_bytes = 0
        if self._releasing:
            self.save()
        if reader.count:
            for sequence, holder in self.unfinished.items():
                if holder is reader:
                    self.unfinished[sequence] = None
                    self._returned.append(sequence)
            self._returned.sort(reverse=True)
            self._charge(self.size_bytes, len(self._returned))
        if not self.readers:
            self._recall(None)
            self.evict()
            shrink(self.unfinished)
            shrink(self.released)
        elif self._returned:
            self._host.on_due(self)

    def deliver(self, wall_ms: int) -> None:
        """Give the readers what they have room for, in turns."""
        budgets, is_light = self._host.budgets, self.size_bytes < FREE_BYTES
        turns: list[_Turn] = [
            (one, [], FULL if is_light else allowance(budgets, one)) for one in self.readers if not one.is_paused
        ]
        self._fill(list(turns), wall_ms)
        for reader, deliveries, _ in turns:
            if deliveries:
                reader.channel.deliver(reader.handle, deliveries)
                reader.charge(budgets)
                if self in self._host.held_back:
                    self._host.held_back[self] = wall_ms + HELD_BACK_MS
        if self._cached_bytes and not may_read_ahead(budgets.deliveries, self.user):
            self.evict()

    def _fill(self, ready: list[_Turn], wall_ms: int) -> None:
        index = expired_count = 0
        while ready and (sequence := self._due()) is not None:
            index %= len(ready)
            reader, deliveries, allowed = ready[index]
            if (
                reader.count >= reader.window
                or reader.size_bytes >= WINDOW_BYTES
                or (allowed is not FULL and not self._is_allowed(sequence, reader, allowed, wall_ms))
            ):
                del ready[index]
                continue
            if (chunk := self._find(sequence)) is None or not chunk.entries:
                self._load(sequence)
                break
            self._wanted_bytes = 0
            if reader.packet_bytes_max and (packet_bytes := self._excess(sequence, chunk, reader, wall_ms)):
                if any(other.accepts(packet_bytes) for other, _, _ in ready):
                    index += 1
                    continue
                if self._set_aside(sequence, packet_bytes):
                    continue
                if any(other.accepts(packet_bytes) for other in self.readers):
                    break
            delivery = self._take(sequence, chunk, reader, wall_ms)
            if delivery is not None:
                deliveries.append(delivery)
                index += 1
            elif (expired_count := expired_count + 1) >= EXPIRED_PER_CALL_MAX:
                self._host.on_due(self)
                break
        if len(ready) > 1:  # the next call continues the turn
            first = self.readers.index(ready[index % len(ready)][0])
            self.readers = self.readers[first:] + self.readers[:first]

    def _excess(self, sequence: int, chunk: _Chunk, reader: Reader, wall_ms: int) -> int:
        """Return the size of an entry's packet if it must not be lost and is too large for a reader, or else 0."""
        entry = chunk.entries[sequence - chunk.first]
        if len(entry) + PACKET_EXCESS_BYTES <= reader.packet_bytes_max or not entry_qos(entry):
            return 0
        packet_bytes = len(encode_entry(entry, 1, False, V5, wall_ms))
        return 0 if reader.accepts(packet_bytes) or is_expired(entry, wall_ms, self._host.gap) else packet_bytes

    def _set_aside(self, sequence: int, packet_bytes: int) -> bool:
        """Let the next entries pass this one, and return False if too many are waiting like that."""
        waiting = self._too_large = self._too_large or {}
        if len(waiting) >= TOO_LARGE_COUNT_MAX:
            return False
        if self._host.limits.fill(len(waiting), sum(waiting.values())) >= TOO_LARGE_FILL_MAX:
            return False
        if sequence == self.next:
            self.next += 1
        else:
            self._returned.pop()
        self.unfinished[sequence], waiting[sequence] = None, packet_bytes
        return True

    def _recall(self, reader: Reader | None) -> None:
        """Make the entries due again that were too large, or only those that a reader accepts."""
        if waiting := self._too_large:
            due = [sequence for sequence, size in waiting.items() if reader is None or reader.accepts(size)]
            for sequence in due:
                del waiting[sequence]
            self._returned = sorted((*self._returned, *due), reverse=True)

    def note_denied(self, reader: Reader, count: int, now_ms: int) -> int:
        """Note a reader's denied entries. Return the age of the denial if they block all others, or else 0."""
        if reader not in self.readers:
            return 0
        if count != reader.denied_count:
            reader.set_denied(count)
            self._host.on_due(self)
        if not count or (oldest := next(iter(self.unfinished), None)) is None:
            return 0
        if oldest != self._denied_since[0]:
            self._denied_since = oldest, now_ms
        is_full = reader.count >= reader.window or reader.size_bytes >= WINDOW_BYTES or self.next - oldest >= PACKET_IDS
        return now_ms - self._denied_since[1] if is_full and reader.count <= count and self.has_waiting else 0

    def _is_allowed(self, sequence: int, reader: Reader, allowed: Allowance, wall_ms: int) -> bool:
        host = self._host
        if reader.count >= allowed.window:
            if reader.has_finished:  # otherwise a larger window would not have helped
                self._hold_back(host.budgets.windows, reader, wall_ms)
                reader.has_finished = False
            return False
        if (chunk := self._find(sequence)) is not None and chunk.entries:
            self._wanted_bytes = len(chunk.entries[sequence - chunk.first])
        if reader.unsent_bytes < allowed.unsent_bytes and self._wanted_bytes <= allowed.entry_bytes:
            return True
        host.starved[self] = None
        self._hold_back(host.budgets.deliveries, reader, wall_ms)
        return False

    def _hold_back(self, account: Account, reader: Reader, wall_ms: int) -> None:
        if self not in self._host.held_back:
            self._host.budgets.report(account.pool.limit, reader.user)
        self._host.held_back[self] = wall_ms + HELD_BACK_MS

    def _due(self) -> int | None:
        if self._returned:
            return self._returned[-1]
        # A packet ID is used again only when no later leader can believe that it is still in use.
        used_count = len(self.unfinished) if self._is_shared else self.next - self._stored_floor
        return self.next if self.next < self._committed and used_count < PACKET_IDS else None

    def _take(self, sequence: int, chunk: _Chunk, reader: Reader, wall_ms: int) -> Delivery | None:
        entry = chunk.entries[sequence - chunk.first]
        is_new = sequence == self.next
        if is_new:
            self.next += 1
        else:
            self._returned.pop()
        self.unfinished[sequence] = reader
        reader.count += 1
        reader.size_bytes += len(entry)
        is_repeat = sequence < self.repeat_end or (self._is_shared and not is_new)
        if is_expired(entry, wall_ms, self._host.gap) and self._may_expire(sequence, entry, is_new=is_new):
            self._count_expired(entry)
            self._finish(sequence, chunk, reader)
            self._note_progress()
            return None
        if sequence in self.released:
            return sequence, is_repeat, None
        reader.unsent_bytes += len(entry)
        return sequence, is_repeat, entry

    def _find(self, sequence: int) -> _Chunk | None:
        index = bisect_right(self._chunks, sequence, key=_END)
        return self._chunks[index] if index < len(self._chunks) and self._chunks[index].first <= sequence else None

    def _load(self, sequence: int) -> None:
        if self._purge is not None:
            self._purge.delays_reader = True
        elif not self._is_loading:
            probe("mqtt.inbox.read_from_store")
            self._is_loading = True
            self._host.load(self, sequence)

    def is_waiting_for(self, sequence: int) -> bool:
        """Whether an entry is neither finished nor in memory."""
        return (sequence >= self.next or sequence in self.unfinished) and self._find(sequence) is None

    def loaded(self, chunks: Iterable[ChunkRecord], wall_ms: int) -> None:
        """Take the chunks that `InboxHost.load` has read, and deliver from them before they can be evicted."""
        self._is_loading = False
        if not self.readers:
            return
        added = []
        for first, entries in chunks:
            if (chunk := self._find(first)) is None:
                chunk = _Chunk(first, entries)
                chunk.is_stored = True
                delivered = range(first, min(chunk.end, self.next))
                chunk.unfinished_count -= sum(sequence not in self.unfinished for sequence in delivered)
                if chunk.unfinished_count:
                    insort(self._chunks, chunk, key=_END)
                    added.append(chunk)
            elif not chunk.entries:
                chunk.entries, chunk.sizes = entries, None
                added.append(chunk)
        self.deliver(wall_ms)  # before the charge, or a large entry would wait for the memory that it takes itself
        for chunk in added:
            if chunk.unfinished_count and chunk.entries:
                self._cache(chunk)
        if not may_read_ahead(self._host.budgets.deliveries, self.user):
            self.evict()

    def settle(self, reader: Reader, received: Iterable[int], finished: Iterable[int]) -> None:
        """Handle a reader's PUBRECs and its finished entries. Numbers that it does not hold are ignored."""
        unfinished = self.unfinished
        for sequence in received:
            if unfinished.get(sequence) is reader and not self._is_shared:
                self.released[sequence] = None
                self._releasing.append((reader, sequence))
        chunk = None
        for sequence in finished:
            if unfinished.get(sequence) is reader:
                if chunk is None or not chunk.first <= sequence < chunk.end:
                    chunk = self._find(sequence)
                    assert chunk is not None, "a chunk stays in memory while a reader holds one of its entries"
                self._finish(sequence, chunk, reader)
        reader.has_finished |= chunk is not None
        if self._too_large and chunk is not None:
            self._recall(reader)
        reader.charge(self._host.budgets)
        if self._releasing:
            self.save()
            self._host.journal.end()
        elif chunk is not None:
            self._note_progress()
        if chunk is not None and self.has_waiting:
            self._host.on_due(self)

    def _finish(self, sequence: int, chunk: _Chunk, reader: Reader) -> None:
        if chunk.sizes is None:
            size_bytes = len(chunk.entries[sequence - chunk.first])
            chunk.entries[sequence - chunk.first] = b""
        else:
            size_bytes = chunk.sizes.pop(sequence)
        del self.unfinished[sequence]
        if self.released:
            self.released.pop(sequence, None)
        reader.count -= 1
        reader.size_bytes -= size_bytes
        self.size_bytes -= size_bytes
        self._host.queued_count -= 1
        self._host.queued_bytes -= size_bytes
        chunk.unfinished_count -= 1
        if not chunk.unfinished_count:
            self._chunks.remove(chunk)
            self._emptied.append(chunk.end)
            if chunk.cached_bytes:
                self._uncache(chunk)

    # Expiry

    def _may_expire(self, sequence: int, entry: bytes, *, is_new: bool) -> bool:
        # A client that may hold a QoS 2 packet ID must get its PUBREL, or it would ignore the next use of that ID.
        return entry_qos(entry) < 2 or (is_new and sequence >= self.sent_end and sequence >= self.repeat_end)

    def _count_expired(self, entry: bytes) -> None:
        if entry != PURGED_ENTRY:
            self._host.dropped["expired"] += 1
        elif self.purged_count:
            self.purged_count -= 1

    def _note_expiry(self, due_ms: int) -> None:
        if due_ms < self._host.expiring.get(self, NEVER_MS):
            self._host.expiring[self] = due_ms

    def begin_purge(self) -> bool:
        """Return whether a pass over the stored chunks may begin. Nothing is loaded until it has ended."""
        if self._is_loading or self._purge is not None or self._host.expiring.pop(self, None) is None:
            return False
        self._purge = _Purge()
        self.evict()
        return True

    @property
    def may_purge(self) -> bool:
        """False once the inbox is deleted, or a reader waits for the store."""
        return self._purge is not None and not self._purge.delays_reader

    def purge(self, chunks: Iterable[ChunkRecord], wall_ms: int) -> None:
        """Delete the expired entries of the next stored chunks. This is one operation of the journal."""
        assert self._purge is not None
        count, size_bytes = self.count, self.size_bytes
        for chunk in chunks:
            if self._find(chunk.first) is None:
                self._purge_chunk(chunk, self._purge, wall_ms)
            else:
                self._note_expiry(min(map(entry_expiry_ms, chunk.entries)))
        self.purged_count = max(self.purged_count, self._purge.purged_count)  # it is not stored
        if self.size_bytes != size_bytes:
            self._wanted_bytes = 0
            self._returned = [sequence for sequence in self._returned if sequence in self.unfinished]
            if self._too_large:
                self._too_large = {one: size for one, size in self._too_large.items() if one in self.unfinished}
            self._host.queued_count -= count - self.count
            self._host.queued_bytes -= size_bytes - self.size_bytes
            self.save()
            self._host.journal.end()

    def _purge_chunk(self, chunk: ChunkRecord, purge: _Purge, wall_ms: int) -> None:
        size_bytes, kept_count, due_ms = self.size_bytes, 0, NEVER_MS
        for sequence, entry in enumerate(chunk.entries, chunk.first):
            is_new = sequence >= self.next
            if not is_new and sequence not in self.unfinished:
                continue
            expires_ms = entry_expiry_ms(entry) if self._may_expire(sequence, entry, is_new=is_new) else NEVER_MS
            if expires_ms > wall_ms:
                kept_count, due_ms = kept_count + 1, min(due_ms, expires_ms)
                continue
            self._count_expired(entry)
            self.size_bytes -= len(entry)
            chunk.entries[sequence - chunk.first] = PURGED_ENTRY
            if not is_new:
                del self.unfinished[sequence]
            elif sequence == self.next:
                self.next += 1
            else:  # the numbers after `next` can have no gaps
                self.size_bytes += len(PURGED_ENTRY)
                self.purged_count += 1
                purge.purged_count += 1
                kept_count += 1
        self._note_expiry(due_ms)
        if self.size_bytes != size_bytes:
            end = chunk.first + len(chunk.entries)
            if kept_count:
                self._host.journal.put(records.chunk_key(self.session_id, end - 1), chunk)
                purge.has_rewritten = True
            else:
                self._emptied.append(end)

    def end_purge(self, rest_until_ms: int, *, is_complete: bool) -> None:
        """End a pass. The next one is not due before `rest_until_ms`."""
        host = self._host
        if self._purge is None:
            return
        if (due_ms := host.expiring.get(self) if is_complete else 0) is not None:
            host.expiring[self] = max(due_ms, rest_until_ms)
        if self._purge.has_rewritten:  # a load must not find the former contents of a chunk
            self.save()
            host.journal.when_stored(self._on_purged)
            host.journal.end()
        else:
            self._on_purged()

    def _on_purged(self) -> None:
        self._purge = None
        if self.readers:
            self._host.on_due(self)
