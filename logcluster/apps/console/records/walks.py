"""Walks through one partition in either direction, and holds its next few matching records.

Pure. A log can be fetched only forwards. To go backwards, a walk fetches a window that should end at its position, and
adapts the window to the density of the log: it grows across the gaps of compaction, and shrinks if a fetch falls short.

Invariant: every record between the origin and `cursor` was either taken or does not match.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.rows import Row, row_of
from logcluster.client.fetching.stored_batches import FetchedBatches, StoredBatch

_GROWTH: Final = 16
_WINDOW_FILL: Final = 0.9


class Walk:
    """The progress in one partition, from `position` to `goal`.

    Args:
        quota: how many matching records to hold at first. It doubles whenever they were not enough.
    """

    def __init__(self, partition: int, *, position: int, goal: int, is_backward: bool, quota: int) -> None:
        self.partition = partition
        self.position = position
        self.goal = goal
        self.is_backward = is_backward
        self.rows: deque[Row] = deque()
        self.is_visited = False
        """Whether the walk has reached a batch."""
        self._passed_count = 0
        self.hidden_count = 0
        """Records of aborted transactions that were passed."""
        self._counts: list[int] = []
        """For each of the latest rows, the number of records before it."""
        self._quota = quota
        self._window = quota
        self._is_in_gap = False
        self._short_at: int | None = None
        self._reached_ms: int | None = None

    @property
    def cursor(self) -> int:
        """Where another walk would have to begin in order to go on."""
        return self.rows[0].offset + self.is_backward if self.rows else self.position

    @property
    def is_at_goal(self) -> bool:
        """Whether there is nothing more to fetch."""
        return self.position <= self.goal if self.is_backward else self.position >= self.goal

    @property
    def left_count(self) -> int:
        """The number of offsets between the cursor and the goal."""
        return max(0, self.cursor - self.goal if self.is_backward else self.goal - self.cursor)

    @property
    def scanned_count(self) -> int:
        """The number of records before the cursor. The next walk counts those that this one has read ahead."""
        return self._counts[-len(self.rows)] if self.rows else self._passed_count

    @property
    def rank(self) -> tuple[bool, int, int]:
        """Orders walks by the time of their next record. A walk that has seen no record could be the first."""
        time_ms = self.rows[0].timestamp_ms if self.rows else self._reached_ms
        sign = -1 if self.is_backward else 1
        return time_ms is not None, sign * (time_ms or 0), sign * self.partition

    @property
    def fetch_offset(self) -> int:
        """The offset of the next fetch."""
        return max(self.goal, self.position - self._window) if self.is_backward else self.position

    def skip_deleted(self, start: int) -> bool:
        """Take note that the log now begins at `start`. Returns whether that explains a refused fetch."""
        if start <= self.fetch_offset:
            return False
        if self.is_backward:
            self.goal = start
        else:
            self.position = start
        return True

    def advance(self, fetched: FetchedBatches, wanted: RecordFilter, *, size_bytes_max: int) -> Iterator[None]:
        """Scan the answer to a fetch at `fetch_offset`. Yields after each batch, where the caller may pause or stop.

        Raises:
            CorruptMessage: a batch is damaged.
        """
        offset = self.fetch_offset
        batches = fetched.batches()
        if self.is_backward:
            window = _window_for(batches, fetched, offset, size_bytes_max)
            if fetched.next_offset < self.position:
                self._shrink(window, fetched.next_offset)
                return
            batches = [batch for batch in reversed(batches) if batch.first_offset < self.position]
            self._grow(window, offset, batches)
        self.is_visited = self.is_visited or bool(batches)
        for batch in batches:
            if self.is_at_goal or not self._scan(batch, wanted):
                return
            yield
        if self.is_backward:
            self.position = min(self.position, offset)
        else:
            self.position = min(max(self.position, fetched.next_offset), self.goal)

    def _shrink(self, window: int, reached: int) -> None:
        """A fetch ended at `reached`, before the position."""
        self._short_at = reached
        distance = self.position - reached
        self._window = (distance + 1) // 2 if self._is_in_gap else min(window, distance)

    def _grow(self, window: int, offset: int, batches: Sequence[StoredBatch]) -> None:
        """A fetch at `offset` returned these batches before the position, newest first."""
        self._is_in_gap = not batches
        if batches:
            self._window = min(window, (self.position - min(offset, batches[-1].first_offset)) * _GROWTH)
        elif self._short_at is not None and self._short_at < offset:
            self._window = (offset - self._short_at + 1) // 2  # bisect, to find where the gap begins
        else:
            self._window = (self.position - offset) * _GROWTH

    def _scan(self, batch: StoredBatch, wanted: RecordFilter) -> bool:
        """Take the matches of a batch. Returns whether there is room for more."""
        begin, end = (self.goal, self.position) if self.is_backward else (self.position, self.goal)
        columns, indexes = wanted.select(batch, begin, end)
        room = self._quota - len(self.rows)
        if not self.rows:
            self._counts.clear()
        for index in (indexes[::-1] if self.is_backward else indexes)[:room]:
            row = row_of(columns.part(index, index + 1).records()[0], batch.state, wanted)
            self.rows.append(row)
            self._counts.append(self._passed_count + self._count_to(row.offset + self.is_backward, batch))
        has_room = len(indexes) < room
        if has_room:
            position = max(batch.first_offset, begin) if self.is_backward else min(batch.next_offset, end)
        else:
            position = self.rows[-1].offset + (not self.is_backward)
            self._quota *= 2
        count = self._count_to(position, batch)
        self._passed_count += count
        self.position = position
        if wanted.hides(batch):
            self.hidden_count += count
        else:
            self._reached_ms = batch.timestamp_ms if has_room else self.rows[-1].timestamp_ms
        return has_room

    def _count_to(self, offset: int, batch: StoredBatch) -> int:
        """How many records of a batch lie between the position and an offset; an upper bound after compaction."""
        low, high = (offset, self.position) if self.is_backward else (self.position, offset)
        count = min(high, batch.next_offset) - max(low, batch.first_offset)
        return 0 if batch.state == "marker" else max(0, min(count, batch.record_count))


def _window_for(batches: Sequence[StoredBatch], fetched: FetchedBatches, offset: int, size_bytes_max: int) -> int:
    """How many offsets of a log like these batches fit into one fetch, which begins with a whole batch."""
    if not batches:
        return fetched.next_offset - offset
    offset_count = fetched.next_offset - batches[0].first_offset
    room = size_bytes_max - fetched.size_bytes / len(batches)
    return max(1, int(_WINDOW_FILL * room * offset_count / fetched.size_bytes))
