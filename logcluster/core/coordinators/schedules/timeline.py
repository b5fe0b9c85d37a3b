"""The scheduled records of one partition. There may be millions, so only the next ones and recent changes are in
memory.

`contents` has every waiting record up to `read_to`, and `order` has their keys in sorted order. Later records are in
the state store, and are read in pages. A new record is inserted at its sorted position, so due records are always at
the start of `order`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Sequence
from typing import Final

from logcluster.core.coordinators.machine import Entity
from logcluster.core.coordinators.schedules.authorship import author_in
from logcluster.core.coordinators.schedules.recent import RecentStates
from logcluster.core.coordinators.schedules.records import (
    FIRST_KEY,
    LAST_KEY,
    Counts,
    CountsRecord,
    Definition,
    DefinitionRecord,
    EndRecord,
    Flight,
    FlightRecord,
    Progress,
    ProgressRecord,
    ScheduledRecord,
    TimelineRecord,
    schedule_key,
    time_of,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.invariants import invariant

RECORD_OVERHEAD_BYTES: Final = 300
"""What Python needs for a record in memory, beside its content."""
READ_AHEAD_MS: Final = 10_000
"""Records are read from the store so long before they are due."""
_NOBODY: Final[frozenset[str]] = frozenset()


class Timeline(Entity[TimelineRecord]):
    """The entity of the schedule coordinator: the scheduled records of one partition, or one recurring schedule.

    Attributes:
        flight: the batch in flight. Its records are no longer in `order`.
        producer: the producer ID and next sequence number for this object's batches; None until it has one.
        producer_destination: the partition in which a recurring schedule has used `producer`.
        definition, progress: the state of a recurring schedule, which has no waiting records.
        size_bytes: the approximate memory use of `contents`.
        denied_authors: the authors of due records that were left in the store, although they precede `read_to`.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.counts = Counts()
        self.flight: Flight | None = None
        self.producer: tuple[int, int] | None = None
        self.producer_destination: TopicIdPartition | None = None
        self.definition: Definition | None = None
        self.progress = Progress()
        self.contents: dict[bytes, bytes] = {}
        self.order: list[bytes] = []
        self.read_to = LAST_KEY
        self.recent = RecentStates()
        self.size_bytes = 0
        self.denied_authors: frozenset[str] = _NOBODY
        self._read_ahead_ms = READ_AHEAD_MS

    # -- entity ------------------------------------------------------------------------------------------------------

    def replay(self, record: TimelineRecord) -> None:
        """Take over what a record says."""
        if isinstance(record, ScheduledRecord):  # by far the most frequent, and class patterns are slow
            _, key, content = record
            if content is None:
                self._drop(key)
            elif key <= self.read_to:
                self._keep(key, content)
            self.recent.put(key, content)
            return
        match record:
            case EndRecord(key=key, end=end):
                self.recent.put(key, end)
            case FlightRecord(flight=flight):
                self.flight = flight
                if flight is not None:
                    self._take_out(flight.keys)
            case CountsRecord(counts=counts):
                self.counts = counts or Counts()
            case DefinitionRecord(definition=definition):
                self.definition = definition
            case ProgressRecord(progress=progress):
                self.progress = progress or Progress()

    def on_loaded(self, now_ms: int) -> None:
        """Only counts and flight were read: what waits is in the store."""
        # ablation schedule-flight: first self.flight = None
        self.read_to = FIRST_KEY if self.counts.pending else LAST_KEY

    def is_at_rest(self) -> bool:
        """Nothing waits, and nothing is remembered."""
        return not self.progress.version and self.counts == Counts() and not self.recent

    # -- what is in memory -------------------------------------------------------------------------------------------

    def _keep(self, key: bytes, content: bytes) -> None:
        if key not in self.contents:
            insort(self.order, key)
            self.contents[key] = content
            self.size_bytes += len(content) + RECORD_OVERHEAD_BYTES

    def _take_out(self, keys: Sequence[bytes]) -> None:
        if self.order[: len(keys)] == list(keys):
            del self.order[: len(keys)]
            return
        for key in keys:
            index = bisect_left(self.order, key)
            if index < len(self.order) and self.order[index] == key:
                del self.order[index]

    def _drop(self, key: bytes) -> None:
        self._take_out((key,))
        content = self.contents.pop(key, None)
        if content is not None:
            self.size_bytes -= len(content) + RECORD_OVERHEAD_BYTES

    def due_count(self, wall_ms: int) -> int:
        """How many of the records in memory have to come by now."""
        return bisect_left(self.order, schedule_key(max(0, wall_ms + 1), b""))

    def next_due_ms(self) -> int:
        """When the next record has to come, or the next ones have to be read; wall clock."""
        return time_of(self.order[0]) if self.order else time_of(self.read_to) - self._read_ahead_ms

    def wants_page(self, wall_ms: int, *, size_bytes_max: int) -> bool:
        """Is it time to read what comes next?"""
        if self.read_to == LAST_KEY or self.size_bytes > size_bytes_max // 2:
            return False
        return time_of(self.read_to) <= wall_ms + self._read_ahead_ms

    def take_page(self, token: object, after: bytes, page: Sequence[tuple[bytes, bytes]], end: bytes) -> bool:
        """Take over what the store has in `(after, end]`; False, and nothing done, if it has been overtaken.

        Args:
            token: of `recent`, before the store was read.
        """
        if token is not self.recent.token or after != self.read_to:
            return False
        found = self.merge(after, page, end)
        for key, content in found.items():
            self._keep(key, content)
        self.read_to = end
        self._read_ahead_ms = READ_AHEAD_MS
        return True

    def merge(self, after: bytes, page: Sequence[tuple[bytes, bytes]], end: bytes) -> dict[bytes, bytes]:
        """What waits in `(after, end]`, given what the store has there; not what is on its way."""
        found = dict(page)
        for key, state in self.recent.overlay():
            if not isinstance(state, bytes):
                found.pop(key, None)
            elif after < key <= end:
                found[key] = state
        for key in () if self.flight is None else self.flight.keys:
            found.pop(key, None)
        return found

    def trim(self, size_bytes_max: int) -> None:
        """Leave the last records to the store when there are too many; one stays in any case."""
        if self.size_bytes <= size_bytes_max:
            return
        while len(self.order) > 1 and self.size_bytes > size_bytes_max // 2:
            self.size_bytes -= len(self.contents.pop(self.order.pop())) + RECORD_OVERHEAD_BYTES
        if self.order:
            self.read_to = self.order[-1]

    def unload(self) -> None:
        """Leave all records to the store until the first one is due."""
        if self.order:
            self.read_to = schedule_key(time_of(self.order[0]), b"")
        self.contents, self.order, self.size_bytes, self._read_ahead_ms = {}, [], 0, 0

    def skip_denied(self, wall_ms: int, may_write: Callable[[str], bool]) -> None:
        """Leave the due records of denied authors to the store, so that they do not keep others out of memory."""
        authors = {key: author_in(self.contents[key]) for key in self.order[: self.due_count(wall_ms)]}
        if denied := {author for author in dict.fromkeys(authors.values()) if not may_write(author)}:
            self.denied_authors |= denied
            for key, author in authors.items():
                if author in denied:
                    self._drop(key)

    def retry_denied(self) -> None:
        """Read all records from the store again."""
        self.unload()
        self.read_to, self.denied_authors = FIRST_KEY, _NOBODY

    def check(self) -> None:
        """Check what must hold of records in memory.

        Raises:
            InvariantViolation: something does not.
        """
        flying = () if self.flight is None or self.flight.cargo is not None else self.flight.keys
        invariant(
            self.counts.pending >= len(self.order) + len(flying),
            "the pending count must include all records in memory",
            name=self.name,
        )
        invariant(self.order == sorted(set(self.order)), "records must be ordered by delivery time", name=self.name)
        invariant(
            not self.order or self.order[-1] <= self.read_to,
            "records in memory must not lie beyond the read position",
            name=self.name,
        )
        invariant(not set(flying) & set(self.order), "a record in flight must not also be waiting", name=self.name)
