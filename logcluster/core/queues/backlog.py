"""The unfinished records of a queue partition, and what each of them waits for while no worker holds it.

A record that no worker holds is in exactly one state: ready; ready to be delivered alone; delayed; behind an earlier
record with its key; resting until the outcome of its last delivery is written; or out, because it ended without being
accepted or belongs to a transaction. A parked record is in none of them until it is recalled; see `parking`.

Only a written outcome lets other records proceed. Otherwise, a leader that crashes could have delivered a record ahead
of the one with which its successor starts, or the successor could count deliveries again from an older number.
Plain redelivery gives up the latter: a record does not rest, so that no later one overtakes it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from logcluster.core.cluster_time import NO_GAP
from logcluster.core.queues.delivery_states import DeliveryHistory, DeliveryStates, StateChanges
from logcluster.core.queues.key_order import KeyOrder
from logcluster.core.queues.lease_runs import with_leases
from logcluster.core.queues.pages import Row
from logcluster.core.queues.parked import ParkedRecords
from logcluster.core.queues.priority_index import PriorityIndex
from logcluster.core.queues.ready import ReadyRecords
from logcluster.core.queues.shrinking import shrink
from logcluster.core.queues.window import Window
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe
from logcluster.model.queues import LeaseTerm, QueuePolicy, QueueProgress, QueueRecordState

LOST_ALONE_COUNT: Final = 2
"""A record that was lost with so many workers is handed out alone: it may be what killed them."""
KEYED_LEASES_MAX: Final = 32
"""An unordered queue stores more leases of one response without their keys, each of which would need its own run."""
WINDOW_LENGTH_MAX: Final = 1_000_000
"""A byte each. Beyond that, what is open is kept one by one."""
EXPIRED_AT_ONCE_MAX: Final = 10_000
"""Bounds the work of one event-loop turn. The backlog stays due until the others are taken too."""
_STALE_EXPIRIES_MIN: Final = 1_024


class Backlog:
    """The unfinished records of one queue partition.

    Attributes:
        alone: records that must be delivered alone.
        delayed: the wall-clock time until which each delayed record waits, by offset.
        pending_delays: the end and length of the delay of each untracked record that waits for its key. A new leader
            puts tracked records first, so such a record must not be tracked before the earlier ones.
        is_plain: records are redelivered at once, in their original place, and never alone.
        priorities: the priority of each unfinished record that has one, by offset.
        ahead: untracked records in flight that were taken before they were read; see `priorities`.
        index: the priorities of unread records; None if the queue ignores priorities.
        leased_keys: with key order, the tracked records that wait until no record with their key is leased.
    """

    def __init__(
        self, progress: QueueProgress, states: Sequence[QueueRecordState], *, is_ordered: bool, policy: QueuePolicy
    ) -> None:
        self._failure_count_limit = policy.failure_count_limit
        self.is_plain = policy.redelivery == "plain"
        self.default_priority = policy.default_priority
        self._has_skipped = False
        self._is_ordered = is_ordered
        self._is_holding = self._is_holding_in_write = False
        self.parked = ParkedRecords([state for state in states if state.page], is_ordered=is_ordered)
        states = [state for state in states if not state.page]
        all_states = with_leases(progress, states)
        self.delivery_states = DeliveryStates(all_states)
        for state in all_states[len(states) :]:  # the next progress no longer has the former leader's runs
            self.delivery_states.change(self.delivery_states.kept[state.offset])
        self.window = Window(progress.start_offset, progress.finished)
        self.order = KeyOrder(is_kept=is_ordered)
        self.ready = ReadyRecords()
        self.alone = ReadyRecords()
        self.delayed: dict[int, int] = {}
        self._delays: list[tuple[int, int]] = []
        self.pending_delays: dict[int, tuple[int, int]] = {}
        self._expiries: dict[int, int] = {}
        self._expiry_times: list[tuple[int, int]] = []
        self.gap = NO_GAP
        self._resting: set[int] = set()
        self._resting_in_write: set[int] = set()
        self._finished: list[int] = []
        self._finished_in_write: list[int] = []
        self._finished_early: set[int] = set()
        """Finished before their turn, which may come before that is written."""
        if self.parked.count:
            probe("queue.parked.inherited")
            self._reconcile_pages(progress)
        kept = self.delivery_states.kept
        self.priorities = {offset: history.priority for offset, history in kept.items() if history.priority}
        self.ahead: set[int] = set()
        self.index: PriorityIndex | None = None
        taken = _taken_ahead(self.priorities, progress)
        # A write in parts that came to no end may have left histories that the progress knows nothing of.
        beyond = progress.start_offset + WINDOW_LENGTH_MAX
        self.delivery_states.remove(
            [
                offset
                for offset in kept
                if offset >= beyond and offset not in taken and not self.window.is_passed(offset)
            ]
        )
        offsets = sorted(kept)
        for offset in offsets:
            if offset not in taken and not self.window.is_passed(offset):
                self.window.pass_unread(offset)
            if kept[offset].expires_at_ms:
                self._watch_expiries([(offset, kept[offset].expires_at_ms)])
        self.window.advance()
        self.leased_keys = _leased_keys([kept[offset] for offset in offsets]) if is_ordered else {}
        self._resume(self.order.add(offsets, [kept[offset].key_hash for offset in offsets]))

    def _reconcile_pages(self, progress: QueueProgress) -> None:
        """Repair what a partly stored change, a truncated log or a time without key order has left in the pages."""
        parked, states = self.parked, self.delivery_states
        for offset in parked.offsets(progress.start_offset, parked.count):
            if not self.window.is_passed(offset):
                row = parked.pop(offset)  # it is read again, unless the progress lists it as taken ahead
                if offset not in states.kept and _taken_ahead({offset: row.priority}, progress):
                    states.add(DeliveryHistory.of_row(offset, row))
        for offset, history in sorted(states.kept.items()):
            if offset in parked:
                parked.pop(offset)
            if parked.has_earlier(history.key_hash, offset) and self.is_unhindered(offset):
                if self.window.is_passed(offset):
                    parked.add({offset: history.row()})
                    states.remove((offset,))
                elif not _taken_ahead({offset: history.priority}, progress):
                    states.remove((offset,))

    def park(self, offsets: Sequence[int]) -> None:
        """Move waiting records to the pages. They must have been cut from their keys' chains."""
        rows: dict[int, Row] = {}
        for offset in offsets:
            key, expires_at_ms = self.order.forget(offset), self._expiries.pop(offset, 0)
            priority, (time_ms, delay_ms) = self.priorities.pop(offset, 0), self.pending_delays.pop(offset, (0, 0))
            history = self.delivery_states.kept.get(offset)
            rows[offset] = history.row() if history else Row(time_ms, time_ms - delay_ms, expires_at_ms, key, priority)
            self.delayed.pop(offset, None)
        if rows:
            self._pass(offsets)
            self.delivery_states.remove(offsets)
            self.parked.add(rows)
            self._order_delays()
            self._watch_expiries(())

    def recall(self, offsets: Sequence[int], wall_ms: int = 0) -> Sequence[int]:
        """Track parked records again, and return those that do not wait for their key."""
        histories = [DeliveryHistory.of_row(offset, self.parked.pop(offset)) for offset in offsets]
        for history in histories:
            if history.not_before_ms <= wall_ms:
                history.not_before_ms = 0
            if history.priority:
                self.priorities[history.offset] = history.priority
            self.delivery_states.add(history)
        self._watch_expiries([(one.offset, one.expires_at_ms) for one in histories if one.expires_at_ms])
        turns = self.order.add(offsets, [history.key_hash for history in histories])
        self._resume(turns)
        return turns

    def reach(self, offset: int, *, is_ending: bool = False) -> None:
        """Recall a record if it is parked. It overtakes parked records with its key only if the caller ends it."""
        parked = self.parked
        if offset in parked and (is_ending or not parked.has_earlier(parked.row(offset).key_hash, offset)):
            self.recall((offset,), parked.wall_ms)

    def add(
        self,
        offsets: Sequence[int],
        key_hashes: Sequence[int | None],
        next_offset: int,
        expiries: Iterable[tuple[int, int]],
    ) -> Sequence[int]:
        """Take records that were read; returns those whose turn it is, which are ready."""
        window = self.window
        if next_offset - window.start_offset > WINDOW_LENGTH_MAX:
            self.skip_to(next_offset, offsets, key_hashes, expiries)
            return ()
        fresh = window.add(offsets, next_offset)
        if not fresh:
            window.advance()
            return ()
        if len(fresh) != len(offsets):
            hashes = dict(zip(offsets, key_hashes, strict=True))
            key_hashes = [hashes[offset] for offset in fresh]
            expiries = [expiry for expiry in expiries if not window.is_passed(expiry[0])]
        window.advance()
        self._watch_expiries(expiries)
        turns = self.order.add(fresh, key_hashes)
        if self.is_plain and not self._is_ordered and self.delivery_states.kept:
            self.ready.add_in_place(turns)  # a former leader's tracked records may lie beyond these
        else:
            self.ready.add(turns)
        return turns

    def skip_to(
        self,
        next_offset: int,
        offsets: Sequence[int],
        key_hashes: Sequence[int | None],
        expiries: Iterable[tuple[int, int]],
    ) -> None:
        """Pass a gap that no window can hold, or purged records. All open records are tracked individually."""
        window = self.window
        for offset in (*window.open_offsets(window.start_offset, window.open_count), *sorted(self.ahead)):
            self.keep(offset)
        added = [(offset, key) for offset, key in zip(offsets, key_hashes, strict=True) if not window.is_passed(offset)]
        self._has_skipped |= next_offset > window.read_offset
        window.skip_to(next_offset)
        self._watch_expiries(expiries)
        turns = self.order.add([offset for offset, _ in added], [key for _, key in added])
        for offset, _ in added:
            self.keep(offset)
        self.ready.add(turns)

    def _watch_expiries(self, expiries: Iterable[tuple[int, int]]) -> None:
        for offset, expires_at_ms in expiries:
            self._expiries[offset] = expires_at_ms
            if expires_at_ms not in self.gap:
                heapq.heappush(self._expiry_times, (expires_at_ms, offset))
        if len(self._expiry_times) > 2 * len(self._expiries) + _STALE_EXPIRIES_MIN:
            # A finished record would otherwise keep its entry until its time to live is over.
            self._expiry_times = [entry for entry in self._expiry_times if entry[1] in self._expiries]
            heapq.heapify(self._expiry_times)

    def set_gap(self, gap: range) -> None:
        """Keep the records that expire at these times; see `ClusterTime.gap`."""
        self.gap = gap
        self._expiry_times = sorted((at_ms, offset) for offset, at_ms in self._expiries.items() if at_ms not in gap)

    def has_passed(self, expires_at_ms: int, wall_ms: int) -> bool:
        """Whether an expiry time is over. 0 means none."""
        return 0 < expires_at_ms <= wall_ms and expires_at_ms not in self.gap

    @property
    def resident_count(self) -> int:
        """The number of unfinished records that are in memory and not parked."""
        return self.window.open_count + len(self.delivery_states.kept) + len(self.ahead)

    @property
    def expiry_count(self) -> int:
        return len(self._expiries)

    @property
    def has_expiries(self) -> bool:
        """Whether an unfinished record has a time to live."""
        return bool(self._expiries) or self.parked.expiring.next_ms() is not None

    def expires(self, offset: int) -> bool:
        """Whether an unfinished record has an expiry time."""
        if offset in self.parked:
            return self.parked.row(offset).expires_at_ms > 0
        history = self.delivery_states.kept.get(offset)
        return offset in self._expiries if history is None else history.expires_at_ms > 0

    def set_expiries(self, expiries: Iterable[tuple[int, int]]) -> None:
        """Replace the expiry times of unfinished records; 0 means none."""
        for offset, expires_at_ms in expiries:
            if not self.is_unfinished(offset):
                if offset in self.parked:
                    self.parked.set_expiry(offset, expires_at_ms)
                continue
            if expires_at_ms:
                self._watch_expiries([(offset, expires_at_ms)])
            else:
                self._expiries.pop(offset, None)
            history = self.delivery_states.kept.get(offset)
            if history is not None and history.expires_at_ms != expires_at_ms:
                history.expires_at_ms = expires_at_ms
                self.delivery_states.change(history)

    def expire_after_delivery(self, times: Mapping[int, int]) -> None:
        """Give untracked records earlier expiry times. While they wait, they still expire at the former ones."""
        for offset, expires_at_ms in times.items():
            if offset in self._expiries and offset not in self.delivery_states.kept:
                self._expiries[offset] = expires_at_ms

    def unfinished(self, from_offset: int, count_max: int, *, includes_parked: bool = True) -> list[int]:
        """Offsets of unfinished records that have been read, ascending."""
        kept = self.delivery_states.offsets.first(count_max, from_offset=from_offset)
        if self.parked.count and includes_parked:
            kept += self.parked.offsets(from_offset, count_max)
        return sorted([*self.window.open_offsets(from_offset, count_max), *kept])[:count_max]

    def is_unfinished(self, offset: int) -> bool:
        """Whether it was read, taken ahead or is kept, and is neither finished nor parked."""
        if offset in self.delivery_states.kept:
            return True
        return not self.window.is_passed(offset) if offset < self.window.read_offset else offset in self.ahead

    def is_passed(self, offset: int) -> bool:
        """Whether the queue will skip the offset when it reads it, or has done so."""
        return self.window.is_passed(offset) or self.is_taken_ahead(offset)

    def is_taken_ahead(self, offset: int) -> bool:
        """Whether an unread record was taken because of its priority. It may be in flight, tracked or finished."""
        return self.index is not None and (self.index.is_taken(offset) or offset in self.delivery_states.kept)

    def count_unread(self, end_offset: int) -> int:
        """The number of offsets below `end_offset` that the queue has neither read nor passed."""
        taken_count = 0 if self.index is None else self.index.count_taken(end_offset)
        return max(0, self.window.count_unread(end_offset) - taken_count)

    def open_ahead(self, offset: int, priority: int, expires_at_ms: int) -> None:
        """Take a record before it is read. The caller delivers, keeps or finishes it at once."""
        self.ahead.add(offset)
        self.priorities[offset] = priority
        if expires_at_ms:
            self._watch_expiries([(offset, expires_at_ms)])

    def _pass(self, offsets: Sequence[int]) -> None:
        if self.index is not None:
            self.ahead.difference_update(offsets)
            offsets = [offset for offset in offsets if offset < self.window.read_offset]
        self.window.pass_read(offsets)
        self.window.advance()

    def keep(self, offset: int) -> DeliveryHistory:
        """The history of an unfinished record; it gets one if it has none, and the start offset can pass it."""
        history = self.delivery_states.kept.get(offset)
        if history is None:
            history = self.delivery_states.begin(offset, self.order.key_of(offset), self._expiries.get(offset, 0))
            history.priority = self.priorities.get(offset, 0)
            history.not_before_ms, history.delay_ms = self.pending_delays.pop(offset, (0, 0))
            self._pass((offset,))
        return history

    def keep_leased(self, offsets: Sequence[int], term: LeaseTerm) -> list[DeliveryHistory]:
        """As `keep`, for ascending untracked records that start their first lease."""
        key_of, expiries = self.order.key_of, self._expiries
        histories = [DeliveryHistory(offset, key_of(offset), expiries.get(offset, 0)) for offset in offsets]
        for history in histories if self.priorities else ():
            history.priority = self.priorities.get(history.offset, 0)
        for offset in offsets if self.pending_delays else ():
            self.pending_delays.pop(offset, None)
        if histories:
            with_keys = self.order.is_kept or len(histories) <= KEYED_LEASES_MAX
            self.delivery_states.begin_leased(histories, term, with_keys=with_keys)
            self._pass(offsets)
        return histories

    def delay(self, offset: int, not_before_ms: int, wall_ms: int) -> None:
        """Hold back a record that has just been read and that no worker holds."""
        if offset in self.order.waiting and offset not in self.delivery_states.kept:
            self.pending_delays[offset] = not_before_ms, not_before_ms - wall_ms
            return
        self.withdraw(offset)
        history = self.keep(offset)
        history.not_before_ms, history.delay_ms = not_before_ms, not_before_ms - wall_ms
        self._resume((offset,))

    def set_delay(self, offset: int, not_before_ms: int, wall_ms: int) -> None:
        """Replace the delay of a record that no worker holds, unless it has been delivered or has ended."""
        times = (not_before_ms, wall_ms) if not_before_ms > wall_ms else (0, 0)
        due_ms, history = max(not_before_ms, wall_ms), self.delivery_states.kept.get(offset)
        if offset in self.parked:
            if not (row := self.parked.row(offset)).delivery_count and max(row.not_before_ms, wall_ms) != due_ms:
                self.parked.set_delay(offset, *times)
        elif self.is_unfinished(offset) and max(self.not_before_ms(offset), wall_ms) != due_ms:
            if history is None:
                self.delay(offset, *times)
            elif not history.delivery_count and self.is_unhindered(offset):
                self.delay(offset, *times)
                self.delivery_states.change(history)

    def not_before_ms(self, offset: int) -> int:
        """The earliest time of an unfinished record's next delivery, or 0."""
        history = self.delivery_states.kept.get(offset)
        return self.pending_delays.get(offset, (0, 0))[0] if history is None else history.not_before_ms

    def begin_again(self, offset: int, key_hash: int | None, priority: int) -> DeliveryHistory:
        """Give a finished or ended record a new history."""
        history = self.delivery_states.begin(offset, key_hash, 0)
        if priority:
            history.priority = self.priorities[offset] = priority
        return history

    def is_ready(self, offset: int) -> bool:
        """Whether an unfinished record that nobody has could be handed out now."""
        if offset in self.order.waiting or offset in self.delayed:
            return False
        return self.is_unhindered(offset) and not (self.leased_keys and self.order.key_of(offset) in self.leased_keys)

    def is_unhindered(self, offset: int) -> bool:
        """Whether nothing but its key or a delay keeps an unfinished record that no session holds from delivery."""
        history = self.delivery_states.kept.get(offset)
        return history is None or not (
            history.lease or history.end_reason or history.transaction or self._is_resting(offset)
        )

    def _is_resting(self, offset: int) -> bool:
        return offset in self._resting or offset in self._resting_in_write

    def _row_of(self, offset: int) -> ReadyRecords:
        history = self.delivery_states.kept.get(offset)
        return self.alone if history is not None and self._is_isolated(history) else self.ready

    def _is_isolated(self, history: DeliveryHistory) -> bool:
        # On the last attempt one loss is enough, or the record that caused it would end its neighbors, too.
        is_last = history.failure_count + 1 >= self._failure_count_limit
        return not self.is_plain and history.lost_count >= (1 if is_last else LOST_ALONE_COUNT)

    def set_policy(self, policy: QueuePolicy) -> None:
        """Change the policy, which decides whether an available record is delivered alone."""
        is_plain = policy.redelivery == "plain"
        if (policy.failure_count_limit, is_plain) == (self._failure_count_limit, self.is_plain):
            return
        self._failure_count_limit, self.is_plain = policy.failure_count_limit, is_plain
        for source, target in ((self.ready, self.alone), (self.alone, self.ready)):
            moved = [offset for offset in source if self._row_of(offset) is target]
            for offset in moved:
                source.remove(offset)
            target.add_first(moved)

    def withdraw(self, offset: int) -> None:
        """Take an unfinished record that nobody has out of its place."""
        if self.is_ready(offset):
            self._row_of(offset).remove(offset)
        else:
            self.delayed.pop(offset, None)

    def rest(self, history: DeliveryHistory) -> None:
        """A delivery has ended: no worker holds the record, and it proceeds when that is written."""
        self.delivery_states.change(history)
        self._resting.add(history.offset)

    def hold_keys(self) -> None:
        """Records were finished unread. Their keys are unknown, so with key order all records wait for the write."""
        self._is_holding = self._is_ordered

    @property
    def is_holding_keys(self) -> bool:
        """Whether a write that `hold_keys` waits for is outstanding."""
        return self._is_holding or self._is_holding_in_write

    def resume_plain(self) -> None:
        """With plain redelivery, let the records that rest proceed now. Call this when their outcomes are decided."""
        if self.is_plain and self._resting:
            rested, self._resting = self._resting, set()
            self._resume(rested)

    def finish(self, offsets: Sequence[int]) -> None:
        """Finish records that have been withdrawn and that no worker holds."""
        self._pass(offsets)
        if self.priorities:
            for offset in offsets:
                self.priorities.pop(offset, None)
        if self.delivery_states.kept:
            self.delivery_states.remove(offsets)
        if self._expiries:
            for offset in offsets:
                self._expiries.pop(offset, None)
        for offset in offsets if self.pending_delays else ():
            self.pending_delays.pop(offset, None)
        if self._resting:
            self._resting.difference_update(offsets)
        if self._resting_in_write:
            self._resting_in_write.difference_update(offsets)
        if not self.order.waiting.isdisjoint(offsets):
            self._finished_early.update(self.order.waiting.intersection(offsets))
        self._finished.extend(offsets)

    def _resume(self, offsets: Iterable[int]) -> None:
        """Find places for records that nobody has and that their turn, or the end of a delivery, does not hold back."""
        kept = self.delivery_states.kept
        fresh: list[int] = []
        back: list[int] = []
        for offset in offsets:
            history = self.keep(offset) if offset in self.pending_delays else kept.get(offset)
            if history is None:
                fresh.append(offset)
            elif not self.is_ready(offset):
                continue
            elif history.not_before_ms:
                self.delayed[offset] = history.not_before_ms
                heapq.heappush(self._delays, (history.not_before_ms, offset))
            elif self._is_isolated(history):
                self.alone.add((offset,))
            else:
                back.append(offset)
        self.ready.add(fresh)
        if back and self.is_plain:
            self.ready.add_in_place(back)
        elif back:
            self.ready.add_first(back)

    def resume(self, offset: int) -> None:
        """A record that was out is back, as its history says."""
        self._resume((offset,))

    def move_delays(self, by_ms: int) -> None:
        """The wall clock was set ahead by so much, or back."""
        self.parked.retime(lambda row: by_ms if row.delivery_count else min(by_ms, 0))
        for history in self.delivery_states.kept.values():
            # Before the first delivery, the time is the record's own, which no jump may postpone.
            if history.not_before_ms and (by_ms < 0 or history.delivery_count):
                history.not_before_ms = max(1, history.not_before_ms + by_ms)
                self.delivery_states.change(history)
        self._order_delays()

    def bound_delays(self, wall_ms: int) -> None:
        """Let no record wait for longer than its delay, whatever the clock said by which that began."""
        self.parked.bound_delays(wall_ms)
        for history in self.delivery_states.kept.values():
            if history.delay_ms and history.not_before_ms > wall_ms + history.delay_ms:
                history.not_before_ms = wall_ms + history.delay_ms
                self.delivery_states.change(history)
        self._order_delays()

    def _order_delays(self) -> None:
        kept = self.delivery_states.kept
        self.delayed = {offset: kept[offset].not_before_ms for offset in self.delayed}
        self._delays = sorted((not_before_ms, offset) for offset, not_before_ms in self.delayed.items())

    def wake(self, wall_ms: int) -> None:
        """Delays that are over make records ready."""
        delays = self._delays
        due = []
        while delays and delays[0][0] <= wall_ms:
            not_before_ms, offset = heapq.heappop(delays)
            if self.delayed.get(offset) == not_before_ms:
                del self.delayed[offset]
                due.append(offset)
        for offset in due:
            self._row_of(offset).add_first((offset,))

    def take_expired(self, wall_ms: int) -> list[int]:
        """Unfinished records whose time to live is over since the last call; workers may hold some of them."""
        times = self._expiry_times
        expired: list[int] = []
        while times and times[0][0] <= wall_ms and len(expired) < EXPIRED_AT_ONCE_MAX:
            expires_at_ms, offset = heapq.heappop(times)
            if 0 < self._expiries.get(offset, 0) <= expires_at_ms:
                expired.append(offset)
        return expired

    def is_due(self, wall_ms: int) -> bool:
        """Whether a delay or a time to live may be over."""
        delays, expiries = self._delays, self._expiry_times
        return bool((delays and delays[0][0] <= wall_ms) or (expiries and expiries[0][0] <= wall_ms))

    def next_time_ms(self) -> int | None:
        """When, by the wall clock, a delay or a time to live is over."""
        if not self._delays and not self._expiry_times:
            return None
        return min([heap[0][0] for heap in (self._delays, self._expiry_times) if heap])

    @property
    def is_changed(self) -> bool:
        is_changed = bool(self._finished) or self._has_skipped or self._is_holding
        return is_changed or self.delivery_states.is_changed or bool(self.parked.changed)

    def take_changes(self) -> StateChanges:
        """What is to be written of records that are kept."""
        self._has_skipped = False
        self._is_holding_in_write, self._is_holding = self._is_holding, False
        self._finished_in_write, self._finished = self._finished, []
        self._resting_in_write, self._resting = self._resting, set()
        # ablation queue-way-when-kept: (self.delivery_states.take_changes(), self.on_written())[0]
        return self.delivery_states.take_changes()

    def on_written(self) -> None:
        """Make way for those who waited for it."""
        finished, self._finished_in_write = self._finished_in_write, []
        rested, self._resting_in_write = self._resting_in_write, set()
        self._is_holding_in_write = False
        self.delivery_states.on_written()
        keys = dict.fromkeys(map(self.order.key_of, finished)) if self.parked.keys.count else None
        # ablation queue-key-held-by-failed: self.order.finish([*finished, *rested])
        turns = self.order.finish(finished)
        if keys:
            self.parked.wake_keys([key for key in keys if not self.order.has_key(key)])
        if self._finished_early:
            turns = [offset for offset in turns if offset not in self._finished_early]
            self._finished_early.difference_update(finished)
        if self.delivery_states.kept or self.pending_delays:
            self._resume(dict.fromkeys([*turns, *rested]))  # a record may get its turn and be written at once
        else:
            self.ready.add(turns)

    def on_not_written(self) -> None:
        """Everything waits for the next write."""
        self._finished = self._finished_in_write + self._finished
        self._resting |= self._resting_in_write
        self._finished_in_write, self._resting_in_write = [], set()
        self._is_holding, self._is_holding_in_write = self.is_holding_keys, False
        self.delivery_states.on_not_written()

    def shrink(self) -> None:
        shrink(self._expiries, self.pending_delays, self.priorities, self.leased_keys, self.ahead)
        self.order.shrink()
        self.delivery_states.shrink()
        self._order_delays()
        self._watch_expiries(())

    def check(self, held: Iterable[int]) -> None:
        """Raises `InvariantViolation` if a record is in another place than it should be, or in none."""
        self.window.check()
        self.order.check()
        ready, alone = sorted(self.ready), sorted(self.alone)
        window = self.window
        unheld = {*window.open_offsets(window.start_offset, window.open_count), *self.delivery_states.kept} - set(held)
        expected = [offset for offset in unheld if self.is_ready(offset)]
        if ready != sorted(offset for offset in expected if self._row_of(offset) is self.ready):
            raise InvariantViolation(
                "the ready set must contain exactly the available records", ready=ready, expected=expected
            )
        if alone != sorted(offset for offset in expected if self._row_of(offset) is self.alone):
            raise InvariantViolation(
                "the set of records to deliver alone must contain exactly those that are available",
                alone=alone,
                expected=expected,
            )
        if not self.ahead <= set(held):
            raise InvariantViolation("a record that was taken ahead must be in flight or tracked", ahead=self.ahead)
        if self.parked.count and any(offset in self.parked for offset in (*unheld, *held)):
            raise InvariantViolation("a parked record must not also be in memory")
        if not self.delayed.keys() <= unheld:
            raise InvariantViolation("a delayed record must not be held", delayed=self.delayed)


def _leased_keys(histories: Sequence[DeliveryHistory]) -> dict[int, list[int]]:
    """The offsets of the tracked records of each key that has a lease."""
    found: dict[int, list[int]] = {one.key_hash: [] for one in histories if one.lease and one.key_hash is not None}
    for history in histories if found else ():
        if history.key_hash in found:
            found[history.key_hash].append(history.offset)
    return found


def _taken_ahead(priorities: dict[int, int], progress: QueueProgress) -> set[int]:
    """The tracked records that the progress lists as taken ahead. The window need not reach that far."""
    taken = progress.taken_ahead
    if taken is None:
        return set()
    marks = dict(taken.marks)
    return {offset for offset, priority in priorities.items() if taken.from_offset <= offset < marks.get(priority, 0)}
