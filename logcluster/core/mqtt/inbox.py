"""The messages that wait for one session or shared subscription.

Entries are numbered, and stored in chunks. An entry is delivered only after it is committed, and a session's packet IDs
follow from the numbers, so a delivery needs no write of its own. A chunk leaves memory once the store has it, unless it
is being read.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Final, Protocol, TypeAlias

from logcluster.core.cluster_time import NO_GAP
from logcluster.core.mqtt import records
from logcluster.core.mqtt.journal import Journal
from logcluster.core.mqtt.messages import entry_qos, is_expired
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.records import ChunkRecord, InboxRecord
from logcluster.model.limits import KIB
from logcluster.model.probes import probe

Delivery: TypeAlias = tuple[int, bool, bytes | None]
"""A sequence number or `DIRECT`, whether an earlier connection may have had it, and the entry; None means PUBREL."""

DIRECT: Final = -1
"""Marks a QoS 0 message that has bypassed the inbox."""
PACKET_IDS: Final = 32_768
"""A session's packet ID is its sequence number modulo this, plus 1. Higher IDs are for shared subscriptions."""
CHUNK_BYTES: Final = 64 * KIB
WINDOW_BYTES: Final = 256 * KIB
"""A reader gets no more entries while it has this many unfinished bytes. The same applies to its direct messages."""
WINDOW_MAX: Final = 1_000
EXPIRED_PER_CALL_MAX: Final = 2_000

_END: Final = attrgetter("end")


class Channel(Protocol):
    """The link to a listener."""

    def deliver(self, handle: int, deliveries: list[Delivery]) -> None: ...

    def end(self, handle: int, error: MqttError) -> None:
        """Tell the listener to close a connection."""


class Reader:
    """A connection that reads an inbox. `count` and `size_bytes` are those of its unfinished entries."""

    __slots__ = ("channel", "count", "direct_bytes", "handle", "size_bytes", "window")

    def __init__(self, channel: Channel, handle: int, window: int) -> None:
        self.channel = channel
        self.handle = handle
        self.window = min(window, WINDOW_MAX)
        self.count = self.size_bytes = self.direct_bytes = 0


@dataclass(slots=True)
class InboxHost:
    """What the inboxes of a shard share.

    Attributes:
        load: asks for the chunks from a sequence number on to be read and passed to `Inbox.loaded`.
        on_due: asks for `Inbox.deliver` to be called soon.
        on_progress: asks for the inboxes in `unsaved` to be saved soon.
        dropped: the messages that no client will receive, by cause.
        queued_count, queued_bytes: the totals of all inboxes.
        gap: see `Sessions.set_gap`.
    """

    journal: Journal
    load: Callable[[Inbox, int], None]
    on_due: Callable[[Inbox], None]
    on_progress: Callable[[], None]
    unsaved: dict[Inbox, None] = field(default_factory=dict)
    dropped: Counter[str] = field(default_factory=Counter)
    queued_count: int = 0
    queued_bytes: int = 0
    gap: range = NO_GAP


class _Chunk:
    __slots__ = ("end", "entries", "first", "is_stored", "unfinished_count")

    def __init__(self, first: int, entries: list[bytes]) -> None:
        self.first = first
        self.end = first + len(entries)
        self.entries = entries
        self.unfinished_count = len(entries)
        self.is_stored = False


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
    """

    __slots__ = (
        "_added", "_chunks", "_committed", "_emptied", "_host", "_is_loading", "_is_shared", "_releasing", "_returned",
        "_stored_floor", "dropped_count", "next", "readers", "released", "repeat_end", "sent_end", "session_id",
        "size_bytes", "tail", "unfinished",
    )  # fmt: skip

    def __init__(self, host: InboxHost, session_id: int, record: InboxRecord, *, is_shared: bool) -> None:
        self.session_id = session_id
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
        self._chunks: list[_Chunk] = []
        self._added: list[bytes] = []
        self._emptied: list[int] = []
        """The ends of the finished chunks that are still stored."""
        self._releasing: list[tuple[Reader, int]] = []
        host.queued_count += self.count
        host.queued_bytes += self.size_bytes

    @property
    def count(self) -> int:
        """The number of entries that are not finished."""
        return self.tail - self.next + len(self.unfinished)

    @property
    def has_backlog(self) -> bool:
        return self.next < self.tail or bool(self._returned)

    # Writing

    def add(self, entry: bytes) -> None:
        """Add an entry. The caller must call `save` in the same atomic operation."""
        self._added.append(entry)
        self.tail += 1
        self.size_bytes += len(entry)

    def save(self) -> None:
        """Record the new entries and the progress. The caller ends the journal's operation."""
        journal = self._host.journal
        self._host.unsaved.pop(self, None)
        if self._added:
            self._save_added()
        for end in self._emptied:
            journal.delete(records.chunk_key(self.session_id, end - 1))
        self._emptied.clear()
        unfinished = tuple(self.unfinished)
        progress = InboxRecord(
            self.tail, self.next, unfinished, tuple(self.released), self.repeat_end, self.size_bytes, self.dropped_count
        )
        journal.put(records.numbered_key(records.INBOX, self.session_id), progress)
        releasing, self._releasing = self._releasing, []
        journal.after(partial(self._on_saved, self.tail, unfinished[0] if unfinished else self.next, releasing))

    def _save_added(self) -> None:
        added, self._added = self._added, []
        first, start, size_bytes = self.tail - len(added), 0, 0
        for end, entry in enumerate(added, 1):
            size_bytes += len(entry)
            if size_bytes >= CHUNK_BYTES or end == len(added):
                chunk = _Chunk(first + start, added[start:end])
                self._chunks.append(chunk)
                journal = self._host.journal
                journal.put(records.chunk_key(self.session_id, chunk.end - 1), ChunkRecord(chunk.first, chunk.entries))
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
        if chunk.unfinished_count and (not self.readers or chunk.first > self.next) and chunk in self._chunks:
            self._chunks.remove(chunk)

    def _note_progress(self) -> None:
        if self not in self._host.unsaved:
            self._host.unsaved[self] = None
            self._host.on_progress()

    def discard(self) -> bool:
        """Delete the inbox. Return True if it has chunks, which the caller must mark as garbage."""
        host = self._host
        host.unsaved.pop(self, None)
        host.queued_count -= self.count
        host.queued_bytes -= self.size_bytes
        for end in self._emptied:
            host.journal.delete(records.chunk_key(self.session_id, end - 1))
        if self.tail or self.dropped_count:
            host.journal.delete(records.numbered_key(records.INBOX, self.session_id))
        self.readers.clear()
        self._chunks.clear()
        return self.count > 0

    def note_dropped(self) -> None:
        """Count a message for which there was no room."""
        self.dropped_count += 1
        self._host.dropped["queue_full"] += 1
        self._note_progress()

    # Reading

    def attach(self, reader: Reader) -> None:
        """Start delivering. Everything that an earlier reader has released must be committed."""
        self.readers.append(reader)
        if self.has_backlog:
            self._host.on_due(self)

    def detach(self, reader: Reader) -> None:
        """Take back a reader's entries. The caller ends the journal's operation."""
        if reader not in self.readers:
            return
        self.readers.remove(reader)
        if self._releasing:
            self.save()
        if reader.count:
            for sequence, holder in self.unfinished.items():
                if holder is reader:
                    self.unfinished[sequence] = None
                    self._returned.append(sequence)
            self._returned.sort(reverse=True)
        if not self.readers:
            self._chunks = [chunk for chunk in self._chunks if not chunk.is_stored]
        elif self._returned:
            self._host.on_due(self)

    def deliver(self, wall_ms: int) -> None:
        """Give the readers what they have room for, in turns."""
        turns: list[tuple[Reader, list[Delivery]]] = [(reader, []) for reader in self.readers]
        ready, index, expired_count = list(turns), 0, 0
        while ready and (sequence := self._due()) is not None:
            index %= len(ready)
            reader, deliveries = ready[index]
            if reader.count >= reader.window or reader.size_bytes >= WINDOW_BYTES:
                del ready[index]
                continue
            if (chunk := self._find(sequence)) is None:
                self._load(sequence)
                break
            delivery = self._take(sequence, chunk, reader, wall_ms)
            if delivery is not None:
                deliveries.append(delivery)
                index += 1
            elif (expired_count := expired_count + 1) >= EXPIRED_PER_CALL_MAX:
                self._host.on_due(self)
                break
        for reader, deliveries in turns:
            if deliveries:
                reader.channel.deliver(reader.handle, deliveries)
        if len(ready) > 1:  # the next call continues the turn
            first = self.readers.index(ready[index % len(ready)][0])
            self.readers = self.readers[first:] + self.readers[:first]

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
        # A client that may hold a QoS 2 packet ID must get its PUBREL, or it would ignore the next use of that ID.
        if is_expired(entry, wall_ms, self._host.gap) and (
            entry_qos(entry) < 2 or (is_new and sequence >= self.sent_end and not is_repeat)
        ):
            self._host.dropped["expired"] += 1
            self._finish(sequence, chunk, reader)
            self._note_progress()
            return None
        return sequence, is_repeat, None if sequence in self.released else entry

    def _find(self, sequence: int) -> _Chunk | None:
        index = bisect_right(self._chunks, sequence, key=_END)
        return self._chunks[index] if index < len(self._chunks) and self._chunks[index].first <= sequence else None

    def _load(self, sequence: int) -> None:
        if not self._is_loading:
            probe("mqtt.inbox.read_from_store")
            self._is_loading = True
            self._host.load(self, sequence)

    def is_waiting_for(self, sequence: int) -> bool:
        """Whether an entry is neither finished nor in memory."""
        return (sequence >= self.next or sequence in self.unfinished) and self._find(sequence) is None

    def loaded(self, chunks: Iterable[ChunkRecord]) -> None:
        """Take the chunks that `InboxHost.load` has read."""
        self._is_loading = False
        if not self.readers:
            return
        for first, entries in chunks:
            if self._find(first) is None:
                chunk = _Chunk(first, entries)
                chunk.is_stored = True
                delivered = range(first, min(chunk.end, self.next))
                chunk.unfinished_count -= sum(sequence not in self.unfinished for sequence in delivered)
                if chunk.unfinished_count:
                    insort(self._chunks, chunk, key=_END)
        self._host.on_due(self)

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
        if self._releasing:
            self.save()
            self._host.journal.end()
        elif chunk is not None:
            self._note_progress()
        if chunk is not None and self.has_backlog:
            self._host.on_due(self)

    def _finish(self, sequence: int, chunk: _Chunk, reader: Reader) -> None:
        size_bytes = len(chunk.entries[sequence - chunk.first])
        chunk.entries[sequence - chunk.first] = b""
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
