"""Delivers the records of one partition by priority.

The queue reads its log in offset order as usual, and scans further ahead for priorities only. When a record beyond the
read offset has the highest priority, it is taken ahead of its turn and delivered at once. It stays in `Backlog.ahead`
while it is in flight, and becomes a tracked record if anything but an accept happens to it.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, offsets_within
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.memory import Pressure
from logcluster.core.queues.priority_index import PriorityIndex
from logcluster.core.queues.read_ahead import KEPT_COUNT_MAX, THROTTLED_COUNT
from logcluster.core.queues.ready import ReadyRecords
from logcluster.model.finished_offsets import TakenAhead

LOOK_AHEAD_COUNT: Final = 1_000_000
"""Priorities apply among at least this many offsets from the read offset on."""
SCAN_STEP_COUNT: Final = 50_000
"""A full index grows again only by this many offsets at once, so that no batch is scanned many times."""
FRUGAL_LOOK_AHEAD_COUNT: Final = 2_000
"""Replaces both under memory pressure."""
EXPIRED_AT_ONCE_MAX: Final = 2_000
_STALE_MIN: Final = 1_024


class ReadyByPriority(ReadyRecords):
    """Available records: the highest level first, and in offset order within a level."""

    __slots__ = ("_default", "_heaps", "_level_max", "_levels", "_priorities", "_removed_count")

    def __init__(self, priorities: Mapping[int, int], level_max: int, default: int) -> None:
        self._priorities = priorities
        self._default = default
        self._level_max = level_max
        self._levels: dict[int, int] = {}
        """By offset. An entry of a heap that is missing here was removed."""
        self._heaps: dict[int, list[int]] = {}
        self._removed_count = 0

    def __len__(self) -> int:
        return len(self._levels)

    def __iter__(self) -> Iterator[int]:
        return iter(self._levels)

    def first_few(self, count: int) -> list[int]:
        """The records that would be taken next."""
        return heapq.nsmallest(count, self._levels, key=lambda offset: (-self._levels[offset], offset))

    def add(self, offsets: Iterable[int]) -> None:
        """Add records at their place in the order."""
        for offset in offsets:
            level = self._levels[offset] = min(self._priorities.get(offset, self._default), self._level_max)
            heapq.heappush(self._heaps.setdefault(level, []), offset)

    def add_first(self, offsets: Iterable[int]) -> None:
        """The same as `add`: a record that comes back has its old place."""
        self.add(offsets)

    def add_in_place(self, offsets: Iterable[int]) -> None:
        """The same as `add`."""
        self.add(offsets)

    def remove(self, offset: int) -> None:
        """Take out a record if it is there."""
        self._levels.pop(offset, None)
        self._removed_count += 1
        if self._removed_count > len(self._levels) + _STALE_MIN:
            self._heaps, self._removed_count = {}, 0
            self.add(list(self._levels))

    def top_level(self) -> int:
        """The level of the next record; -1 if there is none."""
        while self._heaps:
            level = max(self._heaps)
            heap = self._heaps[level]
            while heap and self._levels.get(heap[0]) != level:
                heapq.heappop(heap)
            if heap:
                return level
            del self._heaps[level]
        return -1

    def first(self) -> int:
        """The offset of the next record. There must be one."""
        return self._heaps[self.top_level()][0]

    def take(self, count: int, *, below_offset: int | None = None) -> list[int]:
        """Take up to `count` records of the highest level."""
        level = self.top_level()
        heap = self._heaps.get(level, [])
        taken: list[int] = []
        while heap and len(taken) < count and (below_offset is None or heap[0] < below_offset):
            offset = heapq.heappop(heap)
            if self._levels.get(offset) == level:
                del self._levels[offset]
                taken.append(offset)
        return taken


class Priorities:
    """The priorities of one queue partition. The caller passes every record to `scan` before the queue reads it.

    Args:
        level_max: the group's `queue.priority.max`.
        is_ordered: records may wait for their key, so none is taken ahead of its turn.
        stored: what was taken ahead earlier.

    Attributes:
        due_offset: nothing is delivered until the log is scanned up to here.
        has_more_expired: the last `take` stopped at its limit of expired records, and should be repeated.
    """

    def __init__(
        self, backlog: Backlog, locks: AcquisitionLocks, *, level_max: int, is_ordered: bool, stored: TakenAhead | None
    ) -> None:
        self._backlog = backlog
        self._locks = locks
        self.level_max = level_max
        self.due_offset = 0
        self.pressure = Pressure.NONE
        self.has_more_expired = False
        self._looks_ahead = level_max > 0 and not is_ordered
        self._index = backlog.index = PriorityIndex(backlog.window, level_max if self._looks_ahead else 0, stored)
        self._unranked = range(backlog.window.start_offset, backlog.window.read_offset)
        """Records that the queue may have read while it ignored priorities."""
        self._rank()

    def _rank(self) -> None:
        backlog = self._backlog
        self._ready = ReadyByPriority(backlog.priorities, self.level_max, backlog.default_priority)
        self._ready.add(backlog.ready)
        backlog.ready = self._ready

    def stored(self) -> TakenAhead | None:
        """What the queue's progress must say about the records that were taken ahead."""
        return self._index.stored(self._backlog.ahead)

    def restarted(self, level_max: int) -> Priorities | None:
        """The successor of this object, which scans the log again; None if the queue needs none."""
        backlog = self._backlog
        for offset in sorted(backlog.ahead):
            backlog.keep(offset)
        stored = self.stored()
        backlog.ready, backlog.index = ReadyRecords(), None
        backlog.ready.add(sorted(self._ready))
        return priorities_for(None, backlog, self._locks, level_max, stored)

    # Scanning.

    @property
    def scan_offset(self) -> int:
        """Where to scan the log next."""
        return self._unranked.start if self._unranked else self._index.scan_offset

    def scan_end(self, end_offset: int) -> int:
        """The offset up to which the log should be scanned now."""
        limit = self._backlog.window.read_offset + (FRUGAL_LOOK_AHEAD_COUNT if self.pressure else LOOK_AHEAD_COUNT)
        if self._unranked:
            return self._unranked.stop
        if not self._looks_ahead or self._index.scan_offset >= limit:
            return min(end_offset, self._index.unresolved_offset)
        return min(end_offset, limit + (FRUGAL_LOOK_AHEAD_COUNT if self.pressure else SCAN_STEP_COUNT))

    @property
    def is_ranking(self) -> bool:
        """Whether records that were already read must be scanned before the queue reads on."""
        return bool(self._unranked)

    @property
    def must_read(self) -> bool:
        """Whether the queue has not yet read all that the former leader had read."""
        return self._backlog.window.read_offset < self._index.from_offset

    @property
    def has_ready(self) -> bool:
        """Whether a record that was already read is available."""
        return len(self._ready) > 0

    @property
    def is_behind(self) -> bool:
        """Whether a record that is not scanned or read yet may have a higher priority than all known ones."""
        return self.must_read or self.scan_offset < self.scan_end(self.due_offset)

    def scan(self, records: Sequence[tuple[int, int, int]], next_offset: int) -> None:
        """Take note of the log from `scan_offset` up to `next_offset`.

        Args:
            records: the offset, priority and expiry time (or 0) of each record with a priority above 0.
        """
        backlog, index, locks = self._backlog, self._index, self._locks
        if self._unranked:
            self._rank_read(records, next_offset)
            return
        scanned = range(index.scan_offset, next_offset)
        for offset in index.extend(records, next_offset):
            if offset not in backlog.delivery_states.kept:
                self._track(offset)
        for offset in sorted(offsets_within(locks.claims, scanned)) if locks.claims else ():
            self.reach(offset)
            if index.is_taken(offset):
                history = backlog.delivery_states.kept.get(offset)
                is_free = history is not None and not history.delivery_count and backlog.is_ready(offset)
                for claimed in locks.read_claims([offset] if is_free else [], range(offset, offset + 1)):
                    backlog.withdraw(claimed)

    def _rank_read(self, records: Sequence[tuple[int, int, int]], next_offset: int) -> None:
        backlog = self._backlog
        for offset, priority, _ in records:
            if offset in self._unranked and backlog.is_unfinished(offset):
                backlog.priorities[offset] = priority
        self._unranked = range(max(next_offset, self._unranked.start), self._unranked.stop)
        if not self._unranked:
            self._rank()

    def on_read(
        self,
        offsets: Sequence[int],
        key_hashes: Sequence[int | None],
        expiries: Iterable[tuple[int, int]],
        next_offset: int,
    ) -> tuple[Sequence[int], Sequence[int | None], Iterable[tuple[int, int]]]:
        """The queue reads up to `next_offset`. Return the arguments without the records that were taken before."""
        backlog, index = self._backlog, self._index
        if backlog.ahead:
            for offset in sorted(offsets_within(backlog.ahead, range(backlog.window.read_offset, next_offset))):
                backlog.keep(offset)
        fresh = []
        for position, offset in enumerate(offsets):
            if priority := index.priority_at(offset):
                if index.is_taken(offset) or backlog.window.is_passed(offset):
                    continue
                backlog.priorities[offset] = priority
            fresh.append(position)
        if len(fresh) == len(offsets):
            return offsets, key_hashes, expiries
        kept = [offsets[position] for position in fresh]
        wanted = set(kept)
        return kept, [key_hashes[position] for position in fresh], [item for item in expiries if item[0] in wanted]

    # Taking records.

    @property
    def waiting_count(self) -> int:
        """The number of unread records that can be taken now."""
        self._index.follow()
        is_full = len(self._backlog.delivery_states.kept) >= KEPT_COUNT_MAX
        is_full |= self.pressure >= Pressure.SHORT and len(self._locks.held) >= THROTTLED_COUNT
        return 0 if is_full else sum(self._index.waiting.values())

    def count_ahead(self, first_offset: int, last_offset: int) -> int:
        """The number of unread records in a range that are in flight, or wait to be taken ahead of their turn."""
        open_count = len(offsets_within(self._backlog.ahead, range(first_offset, last_offset + 1)))
        return open_count + self._index.count_waiting(None, first_offset, last_offset)

    def count_untaken(self, offsets: Sequence[int]) -> int:
        """How many of these scanned records the queue has not passed."""
        return len(offsets) - sum(map(self._backlog.is_passed, offsets))

    def take(self, count: int, wall_ms: int, expire: Callable[[int], None]) -> list[int]:
        """Take up to `count` records of the highest level, ascending.

        A response has one level only, because workers process it in offset order.

        Args:
            expire: ends a record whose time to live is over, given its offset and the time.
        """
        index, ready, expired_count, level = self._index, self._ready, 0, 0
        taken: list[int] = []
        while len(taken) < count and expired_count < EXPIRED_AT_ONCE_MAX:
            waiting_level, ready_level = max(index.waiting) if self.waiting_count else -1, ready.top_level()
            top_level = max(waiting_level, ready_level)
            if top_level < 0 or (taken and top_level != level):
                break
            level, wanted = top_level, count - len(taken)
            # A lowered maximum can put a tracked record behind unread ones of its new level.
            first_ready = ready.first() if ready_level == level else None
            first_waiting = index.first_waiting(level) if waiting_level == level else None
            if first_waiting is None or (first_ready is not None and first_ready < first_waiting):
                taken += ready.take(wanted, below_offset=first_waiting)
                continue
            for offset in index.take(level, min(wanted, EXPIRED_AT_ONCE_MAX), below_offset=first_ready):
                self._open(offset)
                if self._backlog.has_passed(index.expiry_at(offset), wall_ms):
                    expired_count += 1
                    expire(offset)
                else:
                    taken.append(offset)
        self.has_more_expired = expired_count >= EXPIRED_AT_ONCE_MAX
        return taken

    def _open(self, offset: int) -> None:
        self._backlog.open_ahead(offset, self._index.priority_at(offset), self._index.expiry_at(offset))

    def _track(self, offset: int) -> None:
        self._open(offset)
        self._backlog.keep(offset)
        self._ready.add((offset,))

    def reach(self, offset: int) -> None:
        """Track a record that a former leader took ahead, and the earlier ones of its level, which it also took."""
        index = self._index
        if level := index.level_at(offset):
            count = index.count_waiting(level, index.first_waiting(level), offset)
            if count + len(self._backlog.delivery_states.kept) <= KEPT_COUNT_MAX:
                for taken in index.take(level, count):
                    self._track(taken)

    def knows(self, offsets: Sequence[int]) -> bool:
        """Whether all of these ascending offsets are read, or are scanned and have a priority that takes them ahead."""
        index = self._index
        unread = offsets[bisect_left(offsets, self._backlog.window.read_offset) :]
        return all(index.level_at(offset) or index.is_taken(offset) for offset in unread)


def priorities_for(
    current: Priorities | None,
    backlog: Backlog,
    locks: AcquisitionLocks,
    level_max: int,
    stored: TakenAhead | None = None,
) -> Priorities | None:
    """The priorities of a queue under a new maximum; None if it ignores them and has taken nothing ahead."""
    if current is not None:
        return current if current.level_max == level_max else current.restarted(level_max)
    if not level_max and stored is None:
        return None
    return Priorities(backlog, locks, level_max=level_max, is_ordered=backlog.order.is_kept, stored=stored)
