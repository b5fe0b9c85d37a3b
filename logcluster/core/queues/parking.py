"""Parks records that wait for a delay or for their key, so that they block no others, and recalls them in time.

With key order, the parked records of a key follow all of its records in memory, and those are all tracked.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice, takewhile
from typing import Final

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.ended_records import EndedRecords
from logcluster.core.queues.pages import Row
from logcluster.core.queues.read_ahead import THROTTLED_COUNT, ReadAhead
from logcluster.model.probes import probe

RESIDENT_COUNT_MAX: Final = 1_000
"""This many delayed records stay in memory, and this many behind one record with their key."""
RESIDENT_COUNT_MIN: Final = 10
"""The same when memory is short."""
RECALLED_COUNT_MAX: Final = 256
"""No more records are recalled while this many wait for a worker."""
RECALLED_PER_KEY_MAX: Final = 40
SOON_MS: Final = 2_000
SOON_COUNT_MAX: Final = 8
"""This many records that are due soon leave a page early, which saves writing it again for each."""
PAGES_AT_ONCE_MAX: Final = 16
EXPIRED_PAGES_AT_ONCE_MAX: Final = 2
PARKED_AT_ONCE_MAX: Final = 25_000


class Parking:
    """Moves the records of one queue partition between its backlog and its pages."""

    def __init__(self, backlog: Backlog, locks: AcquisitionLocks, read_ahead: ReadAhead, ended: EndedRecords) -> None:
        self._backlog = backlog
        self._locks = locks
        self._read_ahead = read_ahead
        self._ended = ended
        self._recalled: list[int] = []
        self._heads: set[int] = set()
        """The records that held up their keys at the last sweep."""

    @property
    def _resident_count_max(self) -> int:
        return RESIDENT_COUNT_MIN if self._read_ahead.is_short_of_memory else RESIDENT_COUNT_MAX

    def park_unread(
        self,
        offsets: Sequence[int],
        key_hashes: Sequence[int | None],
        expiries: Mapping[int, int],
        delays: Mapping[int, int],
        wall_ms: int,
    ) -> Mapping[int, Row]:
        """Park some of the records that are being read, and return those."""
        backlog, parked, order = self._backlog, self._backlog.parked, self._backlog.order
        room = self._resident_count_max - len(backlog.delayed) - len(backlog.pending_delays)
        rows: dict[int, Row] = {}
        is_key_parked: dict[int, bool] = {}
        for offset, key in zip(offsets, key_hashes, strict=True):
            if backlog.window.is_passed(offset):
                continue
            not_before_ms = delays.get(offset, 0)
            room -= not_before_ms > 0
            is_parked = not_before_ms > 0 and room < 0 and offset not in self._locks.claims
            if key is not None and order.is_kept:
                if key not in is_key_parked:
                    is_key_parked[key] = parked.keys.first(key) is not None or (is_parked and not order.has_key(key))
                is_parked = is_key_parked[key]
            if is_parked:
                priority = backlog.priorities.pop(offset, 0)
                rows[offset] = Row(not_before_ms, not_before_ms and wall_ms, expiries.get(offset, 0), key, priority)
        parked.add(rows)
        return rows

    def sweep(self, wall_ms: int) -> bool:
        """Park retries and the records behind a stuck one, and return whether there were any. Call it every second."""
        backlog, count_max = self._backlog, self._resident_count_max
        if not (backlog.delayed or backlog.order.waiting or backlog.parked.count):
            return False
        chosen: list[int] = []
        if len(backlog.delayed) + len(backlog.pending_delays) > count_max:
            late = (offset for offset, time_ms in backlog.delayed.items() if time_ms > wall_ms + SOON_MS)
            for head in list(islice(late, PARKED_AT_ONCE_MAX)):
                self._choose(head, 0, chosen)
        earlier_heads, self._heads = self._heads, set()
        if len(backlog.order.waiting) > count_max:
            kept, held = backlog.delivery_states.kept, self._locks.held
            self._heads = {
                one for one in backlog.order.heads((*kept, *held)) if one in held or not backlog.is_ready(one)
            }
            # The records of a key that makes progress are cheaper to deliver from the read-ahead.
            for head in sorted(self._heads if self._read_ahead.is_short_of_memory else self._heads & earlier_heads):
                self._choose(head, count_max, chosen)
        backlog.park(chosen)
        backlog.parked.compact()
        return bool(chosen)

    def _choose(self, head: int, length_max: int, chosen: list[int]) -> None:
        """Cut the end off a key's chain if that is longer than `length_max`. With 0, the head may go too."""
        backlog, room = self._backlog, PARKED_AT_ONCE_MAX - len(chosen)
        chain = [head, *backlog.order.following(head)] if room > 0 else []
        if len(chain) <= length_max:
            return
        tail = list(takewhile(self._can_park, reversed(chain[min(length_max, RESIDENT_COUNT_MIN) :])))
        if tail:
            rest = chain[: -len(tail)]
            for offset in filter(backlog.is_unfinished, rest):
                backlog.keep(offset)
            backlog.order.cut(rest[-1] if rest else None, tail)
            chosen += tail

    def _can_park(self, offset: int) -> bool:
        backlog = self._backlog
        if offset in self._locks.held or not backlog.is_unfinished(offset) or not backlog.is_unhindered(offset):
            return False
        if offset in backlog.order.waiting:  # `Backlog.reach` could not recall it for a late deletion
            history = backlog.delivery_states.kept.get(offset)
            return history is None or not history.delivery_count
        return offset < backlog.window.read_offset or backlog.window.is_passed(offset)

    # Recalling.

    def _has_room(self) -> bool:
        backlog, held = self._backlog, self._locks.held
        if self._read_ahead.is_throttled and len(backlog.delivery_states.kept) >= THROTTLED_COUNT:
            return False
        if len(self._recalled) >= RECALLED_COUNT_MAX:
            kept, delayed = backlog.delivery_states.kept, backlog.delayed
            self._recalled = [
                one
                for one in self._recalled
                if one in kept and not (one in held or one in delayed or kept[one].end_reason)
            ]
        return len(self._recalled) < RECALLED_COUNT_MAX or not len(backlog.ready)

    def next_time_ms(self, wall_ms: int) -> int | None:
        """When `recall_due` has something to do."""
        parked = self._backlog.parked
        parked.wall_ms = wall_ms
        if self._read_ahead.has_many_tracked:
            return None
        times = (parked.due.next_ms() if self._has_room() else None, parked.expiring.next_ms())
        return min([time_ms for time_ms in times if time_ms is not None], default=None)

    def recall_due(self, wall_ms: int) -> None:
        """End parked records that have expired, and recall as many available ones as workers will soon need."""
        parked = self._backlog.parked
        parked.wall_ms = wall_ms
        for _ in range(EXPIRED_PAGES_AT_ONCE_MAX):
            if self._read_ahead.has_many_tracked or (number := parked.expiring.take(wall_ms)) is None:
                break
            self._expire(number, wall_ms)
        for _ in range(PAGES_AT_ONCE_MAX):
            if (
                self._read_ahead.has_many_tracked
                or not self._has_room()
                or (number := parked.due.take(wall_ms)) is None
            ):
                break
            self._recall(number, wall_ms)

    def _expire(self, number: int, wall_ms: int) -> None:
        backlog = self._backlog
        for offset, row in sorted(backlog.parked.rows(number).items()):
            if backlog.has_passed(row.expires_at_ms, wall_ms):
                self._ended.expire(offset)
            elif row.expires_at_ms:  # one that is in a gap of the cluster time is examined again later
                time_ms = row.expires_at_ms if row.expires_at_ms > wall_ms else wall_ms + 5 * SOON_MS
                backlog.parked.expiring.lower(number, time_ms)

    def _recall(self, number: int, wall_ms: int) -> None:
        backlog, parked, order = self._backlog, self._backlog.parked, self._backlog.order
        chosen: list[int] = []
        later: list[int] = []
        room: dict[int, int] = {}
        soon_count = 0 if self._read_ahead.is_short_of_memory else SOON_COUNT_MAX
        for offset, row in sorted(parked.rows(number).items()):
            key, time_ms = row.key_hash if order.is_kept else None, row.not_before_ms
            if key is not None:
                if key not in room:
                    has_turn = not order.has_key(key) and parked.keys.first(key) == number
                    room[key] = RECALLED_PER_KEY_MAX if has_turn else 0
                if not room[key]:
                    continue
                room[key] -= 1
            if time_ms <= wall_ms or (soon_count and time_ms <= wall_ms + SOON_MS):
                soon_count -= time_ms > wall_ms
                chosen.append(offset)
            else:
                later.append(time_ms)
                if key is not None:
                    room[key] = 0
        if later:
            parked.due.lower(number, min(later))
        if chosen:
            probe("queue.parked.recalled")
        self._recalled += backlog.recall(chosen, wall_ms)
