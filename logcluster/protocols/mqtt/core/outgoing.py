"""The listener's side of the messages to one client: packet IDs, the receive maximum, and the QoS handshakes.

After a failover, a shard delivers again what it does not know to be finished. A session's entries arrive in the order
of their numbers, so the window recognizes the repetitions, and the client sees none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple, Protocol, TypeAlias

from logcluster.core.cluster_time import NO_GAP
from logcluster.core.mqtt.messages import entry_qos, is_expired, make_entry
from logcluster.core.mqtt.requests import Subscription
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.inbox import DIRECT, PACKET_IDS
from logcluster.protocols.mqtt.core.readers import FLIGHT_BYTES, REPORT_BYTES, WINDOW_BYTES, Delivery

PACKET_ID_MAX: Final = 65_535


class _Stage(IntEnum):
    PUBACK = 1
    PUBREC = 2
    RELEASE = 3
    """PUBREC has arrived, and the shard has yet to store that."""
    PUBCOMP = 4


class ReadRights(Protocol):
    """What a client may read."""

    def may_receive(self, entry: bytes) -> bool: ...

    def is_suspended(self, entry: bytes) -> bool:
        """Whether a denied entry must be kept, because its subscription is denied as a whole."""


class Report(NamedTuple):
    """For a shard: the PUBRECs, the finished entries, and the sizes of the direct messages and entries sent."""

    received: list[int]
    finished: list[int]
    direct_bytes: int
    sent_bytes: int
    is_paused: bool
    denied_count: int
    """See `Window.denied_count`."""


class Source:
    """An inbox as seen through one link. A new link to the shard needs a new source.

    Attributes:
        subscription: the member's options if the inbox is that of a shared subscription.
        delivered_end: the shard has delivered the entries below this number on this link.
        is_paused: as last reported.
    """

    __slots__ = ("delivered_end", "direct_bytes", "finished", "is_paused", "on_report", "sent_bytes", "subscription")

    def __init__(self, on_report: Callable[[], None], subscription: Subscription | None = None) -> None:
        self.on_report = on_report
        self.subscription = subscription
        self.finished: list[int] = []
        self.direct_bytes = self.sent_bytes = self.delivered_end = 0
        self.is_paused = False

    def finish(self, sequence: int) -> None:
        if not self.finished:
            self.on_report()
        self.finished.append(sequence)


Queued: TypeAlias = tuple[Source, int, bool, bytes]
"""A delivery that waits in a window, after its source."""


class _Parked(bytes):
    """The first byte of an entry that is in a file."""

    file: str
    place: slice


class _Flight:
    __slots__ = ("is_repeat", "sequence", "shared", "stage")

    def __init__(self, shared: Source | None, sequence: int, stage: _Stage, *, is_repeat: bool) -> None:
        self.shared, self.sequence, self.stage, self.is_repeat = shared, sequence, stage, is_repeat


class Window:
    """The messages of one connection, from its session and its shared subscriptions.

    Attributes:
        source: the session's inbox.
        received_end: this connection has received the session's entries below this number.
        is_paused: the client does not read, so the shards should keep its messages.
        wanted_file: `take` waits for this file to be passed to `restore`.
        denied: the entries that wait for the client's permission. They stay unfinished, and others pass them.
        denied_count: their number if the client may read other subscriptions, which they must not block, or else 0.
    """

    __slots__ = (
        "_flights", "_last_shared_id", "_queue", "_receive_max", "_releasing", "_unfinished", "_unreported",
        "denied", "denied_count", "is_paused", "received_end", "source", "wanted_file",
    )  # fmt: skip

    def __init__(self, source: Source, receive_max: int) -> None:
        self.source = source
        self.received_end = 0
        self.wanted_file = ""
        self.denied: list[Queued] | None = None
        self.denied_count = 0
        self.is_paused = False
        self._receive_max = min(receive_max, PACKET_ID_MAX - PACKET_IDS)
        self._queue: deque[Queued] | None = None
        self._flights: dict[int, _Flight] = {}
        self._unfinished: dict[int, None] = {}
        self._releasing: dict[int, bool] = {}
        """The entries in the order of their PUBRECs, and whether PUBREL may be sent."""
        self._unreported: list[int] = []
        self._last_shared_id = PACKET_IDS

    @property
    def has_outgoing(self) -> bool:
        return bool(self._queue or self._releasing)

    def next_size_bytes(self) -> int:
        return len(self._queue[0][3]) if self._queue else 0

    @property
    def head(self) -> Queued | None:
        return self._queue[0] if self._queue else None

    def parkable(self) -> list[Queued]:
        """Return the next waiting entries that are worth a file."""
        items, size_bytes = [], 0
        for item in self._queue or ():
            if item[1] != DIRECT and len(item[3]) > FLIGHT_BYTES and size_bytes < WINDOW_BYTES:
                items.append(item)
                size_bytes += len(item[3])
        return items if size_bytes >= REPORT_BYTES else []

    def park(self, items: list[Queued], file: str) -> None:
        """Free those of the entries that still wait. The file has them all, one after another."""
        stubs, start = {}, 0
        for item in items:
            stub = stubs[id(item)] = _Parked(item[3][:1])
            stub.file, stub.place = file, slice(start, start := start + len(item[3]))
        self._replace(stubs)

    def restore(self, file: str, data: bytes) -> None:
        self.wanted_file = ""
        self._replace({id(item): data[stub.place] for item, stub in self._stubs() if stub.file == file})

    def parked_files(self) -> set[str]:
        return {stub.file for _, stub in self._stubs()}

    def _stubs(self) -> list[tuple[Queued, _Parked]]:
        return [(item, item[3]) for item in self._queue or () if isinstance(item[3], _Parked)]

    def _replace(self, entries: Mapping[int, bytes]) -> None:
        """Replace the entries of the items with these `id`s, and report the change in memory to their shards."""
        queue = self._queue or deque()
        for _ in range(len(queue)):
            source, sequence, is_repeat, old = item = queue.popleft()
            if (entry := entries.get(id(item))) is not None:
                source.sent_bytes += len(old) - len(entry)
                source.on_report()
            queue.append(item if entry is None else (source, sequence, is_repeat, entry))

    def reattach(self, source: Source) -> None:
        """Continue the session on a new link."""
        self.source = source
        self._unreported = [sequence for sequence, is_stored in self._releasing.items() if not is_stored]

    def withdraw(self, source: Source) -> None:
        """Forget the unsent messages of a shared subscription, which its shard has taken back."""
        if self._queue:
            self._queue = deque(item for item in self._queue if item[0] is not source)

    def add(self, source: Source, deliveries: Iterable[Delivery]) -> None:
        """Take deliveries from a shard."""
        queue = self._queue = self._queue or deque()
        if (options := source.subscription) is not None:
            for sequence, is_repeat, entry in deliveries:
                assert entry is not None, "shared subscriptions have no QoS 2"
                # Another member may have had it. That drops QoS 0, but is no reason for DUP on a new packet ID.
                queue.append((source, sequence, is_repeat and not entry_qos(entry), _for_member(entry, options)))
            return
        for sequence, is_repeat, entry in deliveries:
            if sequence >= source.delivered_end:
                source.delivered_end = sequence + 1
            # ablation mqtt-listener-knows-repeats: sequence != DIRECT and sequence not in self._unfinished
            if sequence >= self.received_end:
                self.received_end = sequence + 1
                self._unfinished[sequence] = None
                if entry is None:
                    self._flights[sequence % PACKET_IDS + 1] = _Flight(None, sequence, _Stage.RELEASE, is_repeat=True)
                    self._releasing[sequence] = True
            elif sequence != DIRECT:
                self._add_again(sequence, is_released=entry is None)
                source.sent_bytes += len(entry or b"")
                continue
            if entry is not None:
                queue.append((source, sequence, is_repeat, entry))
        if self._unreported or source.sent_bytes >= REPORT_BYTES:
            source.on_report()

    def _add_again(self, sequence: int, *, is_released: bool) -> None:
        if sequence not in self._unfinished:
            probe("mqtt.delivery.repeat_ignored")
            self.source.finish(sequence)
        elif is_released and sequence in self._releasing:
            self._releasing[sequence] = True

    def take(self, size_bytes_max: int, wall_ms: int, rights: ReadRights | None, gap: range = NO_GAP) -> list[Delivery]:
        """Return the next packets, with packet IDs in place of sequence numbers."""
        packets = self._take_releases() if self._releasing else []
        queue, flights = self._queue, self._flights
        while queue and (len(queue[0][3]) <= size_bytes_max or not packets):
            source, sequence, is_repeat, entry = queue[0]
            shared = None if source.subscription is None else source
            qos, packet_id = entry_qos(entry), 0
            if qos and len(flights) >= self._receive_max:
                break
            if type(entry) is _Parked:
                self.wanted_file = entry.file
                break
            if qos:
                packet_id = sequence % PACKET_IDS + 1 if shared is None else self._shared_id()
                if packet_id in flights:
                    break
                flights[packet_id] = _Flight(shared, sequence, _Stage(qos), is_repeat=is_repeat)
            queue.popleft()
            is_wanted = bool(qos) if is_repeat else not is_expired(entry, wall_ms, gap)
            if is_wanted and (rights is None or rights.may_receive(entry)):
                packets.append((packet_id, is_repeat, entry))
                size_bytes_max -= len(entry)
            elif is_wanted and qos and shared is None and rights is not None and rights.is_suspended(entry):
                del flights[packet_id]
                self.denied = self.denied or []
                self.denied.append((source, sequence, is_repeat, entry))
                continue
            elif qos:
                self.discard(packet_id)
            if sequence == DIRECT:
                source.direct_bytes += len(entry)
            else:
                source.sent_bytes += len(entry)
                if not qos:
                    self._finish(shared, sequence)
            if source.direct_bytes >= REPORT_BYTES or source.sent_bytes >= REPORT_BYTES:
                source.on_report()
        self._queue = queue or None
        return packets

    def retry_denied(self) -> None:
        """Put the denied entries back in front. Call this before `take` whenever the permissions have changed."""
        if self.denied is not None:
            self._queue = deque((*self.denied, *(self._queue or ())))
            self.denied, self.denied_count = None, 0

    def _take_releases(self) -> list[Delivery]:
        packets: list[Delivery] = []
        stored = []
        for sequence, is_stored in self._releasing.items():
            if not is_stored:
                break
            stored.append(sequence)
        for sequence in stored:
            del self._releasing[sequence]
            self._flights[sequence % PACKET_IDS + 1].stage = _Stage.PUBCOMP
            packets.append((sequence % PACKET_IDS + 1, False, None))
        return packets

    def _shared_id(self) -> int:
        while True:
            self._last_shared_id = PACKET_IDS + 1 if self._last_shared_id == PACKET_ID_MAX else self._last_shared_id + 1
            if self._last_shared_id not in self._flights:
                return self._last_shared_id

    def _finish(self, shared: Source | None, sequence: int) -> None:
        if shared is None:
            del self._unfinished[sequence]
        (shared or self.source).finish(sequence)

    def acknowledge(self, packet_id: int) -> None:
        """Handle PUBACK."""
        self._end_flight(packet_id, _Stage.PUBACK)

    def complete(self, packet_id: int) -> None:
        """Handle PUBCOMP."""
        self._end_flight(packet_id, _Stage.PUBCOMP)

    def _end_flight(self, packet_id: int, stage: _Stage) -> None:
        flight = self._flights.get(packet_id)
        if flight is not None and flight.stage is stage:
            del self._flights[packet_id]
            self._finish(flight.shared, flight.sequence)

    def receive(self, packet_id: int) -> bool:
        """Handle PUBREC, and return whether the packet ID is in use."""
        flight = self._flights.get(packet_id)
        if flight is not None and flight.stage is _Stage.PUBREC:
            flight.stage = _Stage.RELEASE
            self._releasing[flight.sequence] = False
            self._unreported.append(flight.sequence)
            self.source.on_report()
        return flight is not None

    def discard(self, packet_id: int) -> None:
        """Finish a message that the client will not get. If it may know the packet ID, it still gets PUBREL."""
        flight = self._flights.get(packet_id)
        if flight is None or flight.stage > _Stage.PUBREC:
            return
        if flight.stage is _Stage.PUBREC and flight.is_repeat:
            self.receive(packet_id)
        else:
            self._end_flight(packet_id, flight.stage)

    def report(self, source: Source) -> Report:
        """Return what has happened to a source's entries since the last call."""
        received: list[int] = []
        if source is self.source and self._unreported:
            # The shard ignores entries that it has not delivered again, and PUBRECs must be stored in their order.
            late = (index for index, sequence in enumerate(self._unreported) if sequence >= source.delivered_end)
            count = next(late, len(self._unreported))
            received, self._unreported = self._unreported[:count], self._unreported[count:]
        denied_count = self.denied_count if source is self.source else 0
        report = Report(received, source.finished, source.direct_bytes, source.sent_bytes, self.is_paused, denied_count)
        source.finished, source.direct_bytes, source.sent_bytes, source.is_paused = [], 0, 0, self.is_paused
        return report


def _for_member(entry: bytes, options: Subscription) -> bytes:
    qos, retain = min(entry_qos(entry), options.qos), bool(entry[0] & 1) and options.retain_as_published
    if not options.identifier and entry[0] == qos << 1 | retain:
        return entry
    identifiers = (options.identifier,) if options.identifier else ()
    return make_entry(entry[1:], qos, retain=retain, subscription_ids=identifiers)
