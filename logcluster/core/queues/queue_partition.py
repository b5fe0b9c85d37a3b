"""One group's queue in one partition under one leadership: which session holds which record, and how each record ends.

This module has no I/O, clock or randomness of its own. Times named `now_ms` are monotonic and used for locks. Times
named `wall_ms` are wall-clock times, used for delays and time to live. The caller must:

- read the log from `read_offset` while there is `demand()`, and pass the records to `add()`;
- write the result of `take_change()`, one write at a time, then determine and report its outcome;
- respond to a settlement when `written_change` reaches the value that `pending_change` had after `settle()`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, Lock, Session, offsets_within
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.attempts import is_worker_attempt
from logcluster.core.queues.backlog import WINDOW_LENGTH_MAX, Backlog
from logcluster.core.queues.clock_jumps import ClockJumps
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.dead_letters import DeadLetters
from logcluster.core.queues.deliveries import Acquired, QueueDescription, RecordDescription, Refusal, Settlement
from logcluster.core.queues.delivery_states import next_deliveries
from logcluster.core.queues.description import describe_queue, describe_record
from logcluster.core.queues.ended_records import Decision, EndedRecords
from logcluster.core.queues.failures import Failures
from logcluster.core.queues.lease_settlements import LeaseSettlements
from logcluster.core.queues.leases import Lease, Leases
from logcluster.core.queues.memory import Pressure, records_size_bytes, texts_size_bytes
from logcluster.core.queues.parking import Parking
from logcluster.core.queues.prefetch import may_wait
from logcluster.core.queues.priorities import priorities_for
from logcluster.core.queues.read_ahead import THROTTLED_COUNT, ReadAhead
from logcluster.core.queues.refusals import ENDED_OTHERWISE, join_refusals, refusal_of_ended, refusal_of_finished
from logcluster.core.queues.relayed import LOCK_DURATION_MS, RelayedRecords
from logcluster.core.queues.time_limits import TimeLimits
from logcluster.core.queues.transactions import TransactionalAccepts
from logcluster.core.queues.waiting import WaitingRecords
from logcluster.model.queues import (
    LeaseTerm,
    QueueOrder,
    QueuePolicy,
    QueueProgress,
    QueueStateChange,
    StoredQueue,
)
from logcluster.model.transactions import Outcome, TransactionIdentity

GAP_CHECK_MS: Final = 1_000
"""How often the caller is woken to end a gap."""
RETURN_TIME_MS: Final = 1_000
"""How long a new leader waits for earlier sessions before it delivers records that they may still hold."""
SETTLED_AT_ONCE_MAX: Final = 100_000
ROUTING_AHEAD_MAX: Final = 10_000
"""A queue without workers reads no further while this many records wait to be addressed."""

_NOTHING: Final = Acquired([], [])


class QueuePartitionState:
    """The state machine of one queue partition.

    Args:
        stored: the state that was written last.
        start_offset: where the queue starts if no state was written.
        end_offset: see the attribute.
        random: returns a number from 0 to 1, for jitter.
        now_ms: the current time. Nothing is delivered until the previous number of sessions is back, or for one second.
        wall_ms: the wall-clock time, from which the rest of each stored lease is measured.
        counts: the counters to update.
        first_partition_count, started_ms, was_ordered: see `QueueProgress`. They are used only if no state was written.

    Attributes:
        end_offset: the end of the readable log. The caller keeps it up to date.
        log_start_offset: the value last passed to `forget_deleted`.
        written_change: the number of the last change that was written.
        transactions: the records that are accepted when their transaction commits.
        ended: the records that end without being accepted.
        letters: those of them that become dead letters.
        waiting: the records that wait for a delivery.
        leases: the deliveries without a session.
        time_limits: the caller has it `enforce` the policy's limit about every second.
        parking: moves records that wait for long to and from `parked`.
    """

    def __init__(  # noqa: PLR0913 - the state of a new queue
        self,
        stored: StoredQueue,
        *,
        policy: QueuePolicy,
        order: QueueOrder,
        start_offset: int,
        end_offset: int,
        random: Callable[[], float],
        now_ms: int,
        wall_ms: int = 0,
        counts: QueueCounts | None = None,
        first_partition_count: int = 0,
        started_ms: int = 0,
        was_ordered: bool = False,
    ) -> None:
        self._counts = counts or QueueCounts()
        progress = stored.progress or QueueProgress(
            start_offset=start_offset,
            first_partition_count=first_partition_count,
            started_ms=started_ms,
            is_ordered=was_ordered,
        )
        self._first_partition_count = progress.first_partition_count
        self._started_ms = progress.started_ms
        self.message_ttl_ms = progress.message_ttl_ms
        self.author = progress.author
        self.log_start_offset = 0
        self._expiring_offset = 0
        """Retention is about to delete the records below this offset."""
        self._deleted_in_use: list[int] = []
        self._policy = policy
        self._backlog = Backlog(progress, stored.records, is_ordered=order == "key", policy=policy)
        self._locks = AcquisitionLocks()
        self.priorities = priorities_for(None, self._backlog, self._locks, policy.priority_max, progress.taken_ahead)
        self._clocks = ClockJumps(self._backlog)
        self._read_ahead = ReadAhead(self._backlog, self._locks, policy.in_flight_count_max)
        self._archiver = Archiver(progress.rejected_offsets, progress.dead_letters)
        self.leases = Leases(
            self._backlog, self._locks, self._counts, key=progress.lease_key, now_ms=now_ms, wall_ms=wall_ms
        )
        self.transactions = TransactionalAccepts(self._backlog, self._locks, self.leases)
        self.relayed = RelayedRecords(self._backlog, self._locks, progress, end_offset)
        self._expected_sessions = self._stored_session_count = progress.session_count
        self._return_until_ms = now_ms + RETURN_TIME_MS
        self._emptying: tuple[Session, int] | None = None
        """A session that receives no records until it holds none, and the deadline after which another one
        is chosen.
        """
        self._refused_unread: dict[int, int] = {}
        """Deliveries of a former leader that were released or rejected before this one read the record, by offset."""
        self._is_initialized = stored.progress is not None
        self._is_ordered = progress.is_ordered or order == "key"
        """It outlasts the workers, whose queue may be loaded without any order."""
        self._is_changed = not self._is_initialized or self._is_ordered != progress.is_ordered
        self._change = 0
        self._is_writing = False
        self.written_change = 0
        self.end_offset = end_offset
        parts = self._backlog, self._locks, self._archiver
        restored_offset = end_offset if progress.is_restored else 0
        self.ended = EndedRecords(*parts, counts=self._counts, policy=policy, restored_offset=restored_offset)
        self.waiting = WaitingRecords(*parts, ended=self.ended, transactions=self.transactions, counts=self._counts)
        self.letters = DeadLetters(self._backlog, self._archiver, self._counts)
        self._failures = Failures(
            self._backlog,
            self._archiver,
            self.ended,
            self._read_ahead,
            counts=self._counts,
            policy=policy,
            random=random,
        )
        self.lease_settlements = LeaseSettlements(*parts, leases=self.leases, failures=self._failures)
        self.time_limits = TimeLimits(self._backlog, self._locks, leases=self.leases, failures=self._failures)
        self.parked = self._backlog.parked
        self.parking = Parking(self._backlog, self._locks, self._read_ahead, self.ended)

    # Reading the log.

    @property
    def read_offset(self) -> int:
        """Where to read the log next."""
        return self._backlog.window.read_offset

    @property
    def policy(self) -> QueuePolicy:
        """The delivery policy. It may be replaced at any time, and also applies to records that have already ended."""
        return self._policy

    @policy.setter
    def policy(self, policy: QueuePolicy) -> None:
        self._policy = self._failures.policy = policy
        self._backlog.set_policy(policy)
        self._read_ahead.set_in_flight_count_max(policy.in_flight_count_max)
        self.priorities = priorities_for(self.priorities, self._backlog, self._locks, policy.priority_max)
        self.ended.set_policy(policy)

    def rescan(self) -> None:
        """Discard the index of priorities, because the expiry times in it are outdated."""
        if self.priorities is not None:
            self.priorities = self.priorities.restarted(self._policy.priority_max)

    def room(self) -> int:
        """The number of further records that the queue can take now."""
        return 0 if self._waits_for_router() else self._read_ahead.room()

    def demand(self, record_size_bytes: int, *, is_reading: bool) -> int:
        """The part of `room` that is worth reading now; see `ReadAhead.demand`."""
        return 0 if self._waits_for_router() else self._read_ahead.demand(record_size_bytes, is_reading=is_reading)

    def _waits_for_router(self) -> bool:
        return not self._locks.sessions and len(self.ended.routes.unaddressed) >= ROUTING_AHEAD_MAX

    @property
    def has_sessions(self) -> bool:
        """Whether a worker has a session."""
        return bool(self._locks.sessions)

    def add(
        self,
        offsets: Sequence[int],
        key_hashes: Sequence[int | None],
        *,
        next_offset: int,
        expiries: Iterable[tuple[int, int]] = (),
        delays: Sequence[tuple[int, int, int]] = (),
        wall_ms: int = 0,
    ) -> None:
        """Add the records up to `next_offset`. Offsets from `read_offset` on that have no record are finished.

        Args:
            offsets: in ascending order. Those below `read_offset` are ignored.
            expiries: the offset and wall-clock expiry time of each record that has a time to live.
            delays: the offset, earliest delivery time and priority of each record that has such a time.
        """
        read_offset = self.read_offset
        if next_offset <= read_offset:
            return
        if offsets and offsets[0] < read_offset:
            new = [index for index, offset in enumerate(offsets) if offset >= read_offset]
            offsets = [offsets[index] for index in new]
            key_hashes = [key_hashes[index] for index in new]
            expiries = [expiry for expiry in expiries if expiry[0] >= read_offset]
        if self.priorities is not None:
            offsets, key_hashes, expiries = self.priorities.on_read(offsets, key_hashes, expiries, next_offset)
        delays = [item for item in delays if item[0] >= read_offset and not self._backlog.is_passed(item[0])]
        if self.priorities is not None:  # the index ignores these records, so that none is taken before it is read
            self._backlog.priorities.update((offset, priority) for offset, _, priority in delays if priority)
        if delays or self.parked.keys.count:
            times, expiry_times = {offset: at_ms for offset, at_ms, _ in delays if at_ms > wall_ms}, dict(expiries)
            parked = self.parking.park_unread(offsets, key_hashes, expiry_times, times, wall_ms)
            key_hashes = [key for offset, key in zip(offsets, key_hashes, strict=True) if offset not in parked]
            offsets = [offset for offset in offsets if offset not in parked]
            expiries = [item for item in expiry_times.items() if item[0] not in parked]
            delays = [item for item in delays if item[0] not in parked]
        turns = self._backlog.add(offsets, key_hashes, next_offset, expiries)
        self._read_ahead.on_added(offsets, turns)
        self.end_offset = max(self.end_offset, next_offset)
        if self._locks.claims:
            for offset in self._locks.read_claims(turns, range(read_offset, self.read_offset)):
                self._backlog.withdraw(offset)
        for offset, not_before_ms, _ in delays:
            # ablation sqs-delay-header: False
            if not_before_ms > wall_ms and offset not in self._locks.held:
                self._backlog.delay(offset, not_before_ms, wall_ms)
        if self._refused_unread:
            self._note_refused(range(read_offset, self.read_offset))

    def _note_refused(self, read: range) -> None:
        for offset in offsets_within(self._refused_unread, read):
            delivery_count = self._refused_unread.pop(offset)
            # One that waits for its key was never delivered. Tracked, it would go first at the next leader.
            if self._backlog.is_unfinished(offset) and offset not in self._backlog.order.waiting:
                self._backlog.keep(offset).refused_delivery = delivery_count

    def forget_deleted(self, log_start_offset: int) -> bool:
        """Finish the records below the start of the log; returns whether anything has changed.

        A record that a worker holds is finished by a later call, if its delivery fails.
        """
        offsets, window, delivery_states = self._deleted_in_use, self._backlog.window, self._backlog.delivery_states
        parked_count = 0
        if log_start_offset > self.log_start_offset:
            parked_count = self.parked.drop_below(log_start_offset)
            self._counts.dropped += parked_count
            self.log_start_offset = log_start_offset
            offsets = delivery_states.offsets.first(len(delivery_states.kept), below_offset=log_start_offset)
            opened = window.open_offsets(0, max(0, log_start_offset - window.start_offset))
            offsets += opened[: bisect_left(opened, log_start_offset)]
            offsets += [offset for offset in self._deleted_in_use if offset >= log_start_offset]
        self.leases.drop(offsets)
        self._deleted_in_use = self.ended.drop_deleted(offsets) if offsets else offsets
        if self.read_offset >= log_start_offset:
            return len(self._deleted_in_use) < len(offsets) + parked_count
        self._counts.dropped += self._backlog.count_unread(log_start_offset)
        self._is_changed = True
        self.add((), (), next_offset=log_start_offset)
        return True

    def forget_compacted(self, offsets: Iterable[int]) -> None:
        """Finish records that compaction has removed; `forget_deleted` finishes those that a worker still holds."""
        self._deleted_in_use = self.ended.drop_deleted(sorted({*self._deleted_in_use, *offsets}))

    # Memory.

    @property
    def is_empty(self) -> bool:
        """Whether all records that were read are finished."""
        return not (self._backlog.resident_count or self.parked.count)

    @property
    def size_bytes(self) -> int:
        return records_size_bytes(self._backlog, self._locks)

    def shrink(self) -> None:
        """Free the memory that finished records have left behind."""
        self._backlog.shrink()
        self._locks.shrink()

    def texts_size_bytes(self) -> int:
        return texts_size_bytes(self._backlog)

    @property
    def pressure(self) -> Pressure:
        return self._read_ahead.pressure

    def set_pressure(self, pressure: Pressure) -> None:
        self._read_ahead.set_pressure(pressure)
        if self.priorities is not None:
            self.priorities.pressure = pressure

    @property
    def is_throttled(self) -> bool:
        """Whether no record is available, and the owner's share has no room for further ones."""
        has_more = self.read_offset < self.end_offset or self.parked.count > 0
        return has_more and self._read_ahead.is_throttled and not len(self._backlog.ready)

    @property
    def is_blocked_by_waiting(self) -> bool:
        """Whether records that no worker can take would keep a new record from being delivered."""
        is_stopped = self._read_ahead.is_full or self._read_ahead.is_throttled
        backlog = self._backlog
        return is_stopped and not len(backlog.ready) and 2 * len(self._locks.held) <= backlog.resident_count

    # Sessions.

    def open_session(self, session_id: str) -> None:
        """Register a worker's session. Settling does not require one."""
        self._locks.open(session_id)
        self._note_order()

    def _note_order(self) -> None:
        if self._is_ordered and not self._backlog.order.is_kept:
            self._is_ordered, self._is_changed = False, True

    def end_session(self, session_id: str, now_ms: int, wall_ms: int) -> None:
        """End a session, and fail the records that it holds.

        For a clean exit, first call `keep_only` with no offsets.
        """
        self._clocks.follow(now_ms, wall_ms)
        for offset in self._locks.held_by(session_id):
            self._failures.fail(offset, self._locks.drop(offset), wall_ms, reason="the worker was lost", is_lost=True)
        self._backlog.resume_plain()
        self._locks.end(session_id)

    def claim(self, session_id: str, first_offset: int, last_offset: int, delivery_count: int, now_ms: int) -> None:
        """Restore the locks that a session received from an earlier leader, unless another session holds
        the records.
        """
        locks, backlog = self._locks, self._backlog
        session = locks.open(session_id)
        end = min(last_offset + 1, self.end_offset, first_offset + SETTLED_AT_ONCE_MAX)
        free_count = self._free_count()
        if self.pressure is Pressure.EXHAUSTED:
            free_count = min(free_count, THROTTLED_COUNT - len(locks.claims))
        given: list[int] = []
        unread: list[int] = []
        for offset in range(max(first_offset, 0), end):
            self.reach(offset)
            lock = locks.held.get(offset)
            if lock is not None:
                if lock.session is session and lock.delivery_count != delivery_count:
                    self._failures.give_back(offset, locks.drop(offset))
            elif len(given) + len(unread) >= free_count:
                continue
            elif offset >= self.read_offset and not (backlog.is_taken_ahead(offset) or backlog.is_unfinished(offset)):
                if offset not in locks.claims and not backlog.window.is_passed(offset):
                    unread.append(offset)
            elif self._can_resume(offset, delivery_count):
                backlog.withdraw(offset)
                given.append(offset)
        backlog.resume_plain()
        if given:
            locks.give(self._lock(session, given, delivery_count, now_ms, 0))
        if unread:
            locks.claim(self._lock(session, unread, delivery_count, now_ms, 0))

    def keep_only(self, session_id: str, offsets: Container[int], now_ms: int, wall_ms: int) -> None:
        """Take back all other records of a session, which never received them or no longer wants them.

        This is not a failure.
        """
        for offset in self._locks.held_by(session_id):
            if offset not in offsets:
                self._failures.give_back(offset, self._locks.drop(offset), wall_ms)
        self._backlog.resume_plain()
        self._locks.give_up_claims(session_id, offsets)

    def reach(self, offset: int) -> None:
        """Prepare for a worker's report about a record that a former leader may have delivered out of turn."""
        if self.parked.count and not self._read_ahead.has_many_tracked:
            self._backlog.reach(offset)
        if self.priorities is not None:
            self.priorities.reach(offset)

    def _can_resume(self, offset: int, delivery_count: int) -> bool:
        """Whether a delivery that a former leader started can continue, because no other has started since."""
        backlog, next_count = self._backlog, self._ended_deliveries(offset) + 1
        return (
            offset not in self._locks.held
            and backlog.is_unfinished(offset)
            # With plain redelivery, the former leader may not have stored the end of the earlier deliveries.
            and (delivery_count == next_count or (backlog.is_plain and next_count < delivery_count < 2**30))
            # The end of a delay is not stored, but the delivery shows that it was over.
            and (offset in backlog.delayed or backlog.is_ready(offset))
        )

    def _ended_deliveries(self, offset: int) -> int:
        history = self._backlog.delivery_states.kept.get(offset)
        return 0 if history is None else history.delivery_count

    def _lock(self, session: Session, offsets: list[int], delivery_count: int, now_ms: int, wall_ms: int) -> Lock:
        is_relayed = session.session_id == self.relayed.session_id
        deadline_ms = now_ms + (LOCK_DURATION_MS if is_relayed else self._policy.lock_duration_ms)
        return Lock(session, offsets, delivery_count, now_ms, wall_ms, deadline_ms)

    # Acquisition.

    def _free_count(self) -> int:
        """How many more records may be in flight."""
        return self._policy.in_flight_count_max - len(self._locks.held) - len(self._locks.claims)

    @property
    def ready_count(self) -> int:
        """The number of records that can be acquired now. This is cheap, because it is called before each `acquire`."""
        if self._is_halted():
            return 0
        backlog, ahead_count = self._backlog, 0 if self.priorities is None else self.priorities.waiting_count
        count = len(backlog.ready) + len(backlog.alone) + ahead_count
        return max(0, min(count, self._free_count())) if count else 0

    @property
    def is_starting(self) -> bool:
        """Whether records are held back until the first state is stored, or until earlier sessions are back."""
        return not self._is_initialized or len(self._locks.sessions) < self._expected_sessions

    def is_at_in_flight_limit(self, now_ms: int) -> bool:
        """Whether records have waited for a whole lock duration because too many others are in flight."""
        is_held_up = self._free_count() <= 0 and len(self._backlog.ready) > 0
        return is_held_up and now_ms - self._read_ahead.active_ms >= self._policy.lock_duration_ms

    @property
    def is_at_retry_limit(self) -> bool:
        """Whether new records wait because too many are tracked individually."""
        return self._read_ahead.is_full and self.read_offset < self.end_offset

    def acquire(self, session_id: str, count_max: int, now_ms: int, wall_ms: int) -> Acquired:
        """Lock available records for a session. A session that is not open receives none."""
        if not self._may_deliver(now_ms, wall_ms):
            return _NOTHING
        session = self._locks.sessions.get(session_id)
        count = min(count_max, self._free_count())
        if session is None or session.is_alone or count <= 0:
            return _NOTHING
        backlog = self._backlog
        if backlog.alone:
            if not session.held_count:
                session.is_alone = True
                self._emptying = None
                return self._hand_out(session, backlog.alone.take(1), now_ms, wall_ms)
            if self._is_emptying(session, now_ms):
                return _NOTHING
        offsets = self._take(count, wall_ms)
        return self._hand_out(session, offsets, now_ms, wall_ms) if offsets else _NOTHING

    def lease(
        self,
        count_max: int,
        duration_ms: int,
        attempt: int,
        now_ms: int,
        wall_ms: int,
        *,
        call_id: bytes = b"",
        concurrency: int = 0,
    ) -> list[Lease]:
        """Lease available records, in offset order. A repeated `attempt` other than 0 gets its leases again.

        Args:
            concurrency: if not 0, a worker gets further records only if it may prefetch them.
        """
        self._note_order()
        may_deliver = self._may_deliver(now_ms, wall_ms)
        if attempt and (repeated := self.leases.repeat(attempt, duration_ms, now_ms, wall_ms)):
            return repeated
        if not may_deliver or (count := min(count_max, self._free_count())) <= 0:
            return []
        offsets = self._backlog.alone.take(1) or (
            self._take_for_worker(count, concurrency or count, wall_ms)
            if is_worker_attempt(attempt)
            else self.leases.take_in_order(lambda wanted: self._take(wanted, wall_ms), count, wall_ms)
        )
        if not offsets:
            return []
        self._read_ahead.active_ms = now_ms
        term = LeaseTerm(wall_ms, wall_ms + duration_ms, duration_ms, attempt)
        return self.leases.start(offsets, term, now_ms, call_id)

    def _take_for_worker(self, count: int, concurrency: int, wall_ms: int) -> list[int]:
        offsets = self._take(min(count, concurrency), wall_ms)
        ahead_count = min(count, self._prefetch_room()) - len(offsets)
        if ahead_count > 0 and may_wait(self._policy, self._backlog.delivery_states.kept, offsets):
            offsets += self._take(ahead_count, wall_ms)
        return offsets

    def _prefetch_room(self) -> int:
        """Half of the in-flight limit is kept for records that start at once."""
        return self._free_count() - self._policy.in_flight_count_max // 2

    def may_prefetch(self, offsets: Iterable[int]) -> bool:
        """Whether the worker that has just leased these records may hold more than it can start."""
        return self._prefetch_room() >= 0 and may_wait(self._policy, self._backlog.delivery_states.kept, offsets)

    @property
    def has_in_flight_room(self) -> bool:
        """Whether the in-flight limit and the owner's memory allow another delivery."""
        return self._free_count() > 0 and not (self.is_throttled and len(self._locks.held) >= THROTTLED_COUNT)

    def _take(self, count: int, wall_ms: int) -> list[int]:
        priorities = self.priorities
        return priorities.take(count, wall_ms, self.ended.expire) if priorities else self._backlog.ready.take(count)

    def _may_deliver(self, now_ms: int, wall_ms: int) -> bool:
        self._clocks.follow(now_ms, wall_ms)
        if self._locks.is_due(now_ms) or self._backlog.is_due(wall_ms) or self._expected_sessions or self.parked.count:
            self.expire(now_ms, wall_ms)
            if self._backlog.is_due(wall_ms):
                return False  # more records have expired than one call ends
        else:
            self._read_ahead.pass_slow(now_ms)
        return not self._is_halted()

    def _is_halted(self) -> bool:
        if (
            not self._is_initialized
            or self._policy.is_paused
            or self._archiver.blocked
            or self._backlog.is_holding_keys
        ):
            return True
        if self._expected_sessions:
            if len(self._locks.sessions) < self._expected_sessions:
                return True
            self._expected_sessions = 0
        return self.priorities is not None and self.priorities.is_behind

    def _is_emptying(self, session: Session, now_ms: int) -> bool:
        """Whether this session is being drained for a record that must be delivered alone. Only one is at a time."""
        if self._emptying is None or self._emptying[0].is_ended or self._emptying[1] <= now_ms:
            self._emptying = (session, now_ms + self._policy.lock_duration_ms)
        return self._emptying[0] is session

    def _hand_out(self, session: Session, offsets: list[int], now_ms: int, wall_ms: int) -> Acquired:
        offsets.sort()
        self._read_ahead.active_ms = now_ms
        self._counts.delivered += len(offsets)
        deliveries, by_count = next_deliveries(self._backlog.delivery_states.kept, offsets)
        self._counts.redelivered += len(offsets) - len(by_count.get(1, ()))
        for delivery_count, together in by_count.items():
            self._locks.give(self._lock(session, together, delivery_count, now_ms, wall_ms))
        return Acquired(offsets, deliveries)

    # Settlement.

    def settle(self, session_id: str, settlement: Settlement, now_ms: int, wall_ms: int) -> list[Refusal]:
        """Apply a settlement. Return the records for which it was rejected; all others are settled."""
        self._clocks.follow(now_ms, wall_ms)
        offsets, delivery_count, kind = settlement[:3]
        if len(offsets) > SETTLED_AT_ONCE_MAX:
            return [Refusal(offsets[0], offsets[-1], f"at most {SETTLED_AT_ONCE_MAX} records can be settled at once")]
        locks = self._locks
        if kind == "renew":
            others = locks.renew(session_id, offsets, delivery_count, now_ms + self._policy.lock_duration_ms)
        elif kind == "accept":
            accepted, others = locks.take_back(session_id, offsets, delivery_count)
            if accepted:
                self._counts.accepted += len(accepted)
                self._read_ahead.active_ms = now_ms
                self._backlog.finish(accepted)
        else:
            others = []
            for offset in offsets:
                lock = locks.held.get(offset)
                # ablation queue-lock-of-session: lock
                if lock and lock.session.session_id == session_id and lock.delivery_count == delivery_count:
                    self._failures.release_or_reject(offset, locks.drop(offset), settlement, wall_ms)
                else:
                    others.append(offset)
            self._backlog.resume_plain()
        if not others:
            return []
        reasons = [(offset, self._settle_other(session_id, offset, settlement, now_ms, wall_ms)) for offset in others]
        self._backlog.resume_plain()
        return join_refusals(reasons)

    def _settle_other(self, session_id: str, offset: int, settlement: Settlement, now_ms: int, wall_ms: int) -> str:
        """Settle a record that the session does not hold. Return the reason for a rejection, or an empty string."""
        self.reach(offset)
        if settlement.kind in ("release", "reject"):
            self._backlog.delivery_states.note_refusal(offset, settlement.delivery_count)
        lock = self._locks.held.get(offset) or self._locks.claims.get(offset)
        if lock and (lock.session.session_id != session_id or offset in self._locks.held):
            return "the record has been delivered again"
        backlog, kind = self._backlog, settlement.kind
        if not backlog.is_unfinished(offset):
            if offset in self.parked:
                return "the record will be delivered again"
            if backlog.is_passed(offset):
                return refusal_of_finished(settlement, is_accepted=offset not in self._archiver.remembered)
            return self._settle_unread(offset, settlement)
        history = backlog.delivery_states.kept.get(offset)
        if history is not None and history.transaction is not None:
            return self.transactions.note(history, settlement)
        if kind == "accept" and history is not None and history.is_refused(settlement.delivery_count):
            return ENDED_OTHERWISE
        if kind == "accept" and offset not in self._archiver.archiving:
            # Nobody else has it, so the work is done, whoever did it.
            backlog.withdraw(offset)
            self._archiver.remove(offset)
            backlog.finish((offset,))
            self._counts.accepted += 1
            return ""
        session = self._locks.sessions.get(session_id)
        cannot_hold = session is None or self._free_count() <= 0
        if not self._can_resume(offset, settlement.delivery_count) or (kind == "renew" and cannot_hold):
            return "the delivery has already ended" if history is None else refusal_of_ended(settlement, history)
        # A former leader began this delivery.
        backlog.withdraw(offset)
        session = session or Session(session_id)
        lock = self._lock(session, [offset], settlement.delivery_count, now_ms, wall_ms)
        if kind == "renew":
            self._locks.give(lock)
        else:
            self._failures.release_or_reject(offset, lock, settlement, wall_ms)
        return ""

    def _settle_unread(self, offset: int, settlement: Settlement) -> str:
        """Settle a record that a former leader delivered, and that this leader has not read yet."""
        window = self._backlog.window
        if not 0 <= offset < self.end_offset or offset - window.start_offset >= WINDOW_LENGTH_MAX:
            return "the record does not exist"
        if settlement.kind in ("release", "reject"):
            self._refused_unread.setdefault(offset, max(settlement.delivery_count, 1))
        elif settlement.kind == "accept" and offset in self._refused_unread:
            return ENDED_OTHERWISE
        if settlement.kind in ("accept", "release"):
            self._locks.claims.pop(offset, None)
        if settlement.kind == "accept":
            window.pass_unread(offset)
            window.advance()
            self._backlog.hold_keys()
            self._is_changed = True
        is_returned = settlement.kind == "release" and settlement.is_returned
        return "" if settlement.kind == "accept" or is_returned else "the record will be delivered again"

    def end_transaction(self, transaction: TransactionIdentity, outcome: Outcome, now_ms: int, wall_ms: int) -> None:
        """Finish the records that were accepted in a transaction, or make them available again if it aborted."""
        self._clocks.follow(now_ms, wall_ms)
        self._is_changed = True  # to be written in any case: so no later leader has records of the transaction
        open_count = self.transactions.count
        others = self.transactions.end(transaction, outcome, now_ms, wall_ms)
        if outcome == "commit":
            self._counts.accepted += open_count - self.transactions.count - len(others)
        for offset, settlement in others:
            lock = self._lock(Session(""), [offset], self._ended_deliveries(offset), now_ms, wall_ms)
            if settlement is None:
                self._failures.give_back(offset, lock, wall_ms)  # its worker may accept it in another transaction
            else:
                self._failures.release_or_reject(offset, lock, settlement, wall_ms)
        self._backlog.resume_plain()

    # An operator's requests.

    def requeue(self, offset: int, key_hash: int | None, priority: int = 0) -> str:
        """Deliver a finished record of the log again, as if it were new; return why not, or an empty string.

        A record that is going to be delivered anyway is left as it is, so the call can be repeated.
        """
        backlog = self._backlog
        if offset < self._expiring_offset:
            return "retention is about to delete the original record"
        history = backlog.delivery_states.kept.get(offset)
        if not self.is_finished(offset) and (history is None or history.end_reason is None):
            return ""
        if offset in backlog.order:  # its end is not stored yet, or an earlier record with its key is unfinished
            return "the queue has not finished the record yet; try again"
        if self._read_ahead.is_full:
            return "the queue has too many unfinished records; try again when its workers have caught up"
        self._archiver.remembered.pop(offset, None)
        backlog.order.add((offset,), (key_hash,))
        backlog.rest(backlog.begin_again(offset, key_hash, priority))
        backlog.resume_plain()
        return ""

    def decide(self, offset: int, decision: Decision) -> bool:
        """Apply an operator's decision to a record. Return False if it is finished, held, or being copied."""
        is_decided = self.ended.decide(offset, decision)
        self._backlog.resume_plain()
        return is_decided

    def end_restore(self) -> None:
        """The length limit holds. Once the excess of a restore is in the dead letters, the policy alone applies."""
        if self.ended.restored_offset and not self._archiver.archiving:
            self.ended.restored_offset, self._is_changed = 0, True

    # Expiry.

    @property
    def has_expiries(self) -> bool:
        """Whether an unfinished record that has been read has a time to live."""
        return self._backlog.has_expiries

    def set_expiries(self, expiries: Iterable[tuple[int, int]]) -> None:
        """Replace the expiry times of records, given by offset; 0 means none. Finished records are ignored."""
        self._backlog.set_expiries(expiries)

    def set_delays(self, times: Iterable[tuple[int, int]], wall_ms: int) -> None:
        """Replace the earliest delivery times of those records, given by offset, that have never been delivered."""
        for offset, time_ms in times:
            if offset not in self._locks.held:
                self._backlog.set_delay(offset, time_ms, wall_ms)

    def expire_after_delivery(self, times: Mapping[int, int]) -> None:
        """Give records earlier expiry times, which apply once their next delivery ends without an accept."""
        self._backlog.expire_after_delivery(times)

    def end_grace(self) -> None:
        """Apply the times of `expire_after_delivery` now."""
        self._backlog.set_gap(self._backlog.gap)

    def expire_below(self, end_offset: int, count_max: int) -> bool:
        """End the records that retention is about to delete. Call this repeatedly until it returns True.

        Args:
            count_max: the maximum number of records that wait to be dead-lettered at a time.
        """
        self._expiring_offset = max(self._expiring_offset, end_offset)
        offsets = [offset for offset in self.unfinished(0, count_max) if offset < end_offset]
        is_done = not offsets and self._backlog.window.read_offset >= end_offset
        for offset in offsets:
            if not self.ended.is_in_use(offset):
                self.ended.expire(offset)
        return is_done

    # Time.

    def set_gap(self, gap: range) -> None:
        """Postpone the expiry of records at these times, in place of the previous ones; see `ClusterTime.gap`."""
        if gap is not self._backlog.gap:
            self._backlog.set_gap(gap)

    def skip_time(self, duration_ms: int) -> None:
        """A test has advanced the wall clock. Unlike a correction of the clock, that shortens delays and leases."""
        self._clocks.expect(duration_ms)
        self._locks.shorten_leases(duration_ms)

    def extend_expired_locks(self, now_ms: int, duration_ms: int) -> None:
        """Call this before `expire` if workers could not renew their locks because the broker was paused."""
        self._locks.extend_expired(now_ms, now_ms + duration_ms)

    def expire(self, now_ms: int, wall_ms: int) -> None:
        """Expire locks, delays and times to live, and move the start offset past slow records that block others."""
        self._clocks.follow(now_ms, wall_ms)
        locks, backlog = self._locks, self._backlog
        if locks.is_due(now_ms):
            for offset in locks.take_expired(now_ms):
                if (lock := locks.drop(offset)).session is locks.leases:
                    self.lease_settlements.expire(offset, lock, wall_ms)
                else:
                    self._failures.fail(offset, lock, wall_ms, reason="the lock ran out", is_lost=True)
            backlog.resume_plain()
        if self.parked.count:
            self.parking.recall_due(wall_ms)
        if backlog.is_due(wall_ms):
            backlog.wake(wall_ms)
            self.ended.expire_due(wall_ms)
        if self._expected_sessions and self._return_until_ms <= now_ms:
            self._expected_sessions = 0
        self._read_ahead.pass_slow(now_ms)

    def next_deadline_ms(self, now_ms: int, wall_ms: int) -> int | None:
        """When `expire` has something to do, or `acquire` may have more to give, in terms of `now_ms`."""
        self._clocks.follow(now_ms, wall_ms)
        times = [self._locks.next_deadline_ms(), self._read_ahead.next_time_ms()]
        time_ms = self._backlog.next_time_ms()
        if time_ms is not None:
            times.append(now_ms + max(0, time_ms - wall_ms))
        if self.parked.count and (time_ms := self.parking.next_time_ms(wall_ms)) is not None:
            times.append(now_ms + max(0, time_ms - wall_ms))
        if self._expected_sessions:
            times.append(self._return_until_ms)
        if self._backlog.gap and self._backlog.has_expiries:
            times.append(now_ms + GAP_CHECK_MS)
        return min([time for time in times if time is not None], default=None)

    # Queries.

    def describe(self) -> QueueDescription:
        """Describe the queue. This is cheap enough for every scrape of metrics."""
        described = describe_queue(
            self._backlog, self._locks, self._archiver, end_offset=self.end_offset, is_full=self._read_ahead.is_full
        )
        # What waits for the end of a transaction is its worker's, too.
        count = self.transactions.count
        return replace(described, in_flight_count=described.in_flight_count + count) if count else described

    def describe_record(self, offset: int) -> RecordDescription | None:
        """Describe a record; None if it is finished or has not been read."""
        return describe_record(self._backlog, self._locks, self._archiver, offset)

    @property
    def blocked_offset(self) -> int | None:
        """The offset of the record that blocks the queue until an operator decides."""
        return self._archiver.blocked.smallest()

    def is_finished(self, offset: int) -> bool:
        """Whether a record is finished. A former leader may have stored that for a record that has not been read."""
        return self._backlog.is_passed(offset) and not self._backlog.is_unfinished(offset) and offset not in self.parked

    def unfinished(self, from_offset: int, count_max: int, *, includes_parked: bool = True) -> list[int]:
        """Offsets of unfinished records that have been read, ascending."""
        return self._backlog.unfinished(from_offset, count_max, includes_parked=includes_parked)

    def held_offsets(self, session_id: str) -> list[int]:
        """Offsets of the records that a session holds, ascending."""
        return self._locks.held_by(session_id)

    def held_deliveries(self, session_id: str, offsets: Iterable[int]) -> dict[int, list[int]]:
        """Group offsets by their delivery count. Those that the session does not hold are under 0."""
        return self._locks.by_delivery_count(session_id, offsets)

    def held_count(self, session_id: str) -> int:
        """The number of records that a session holds."""
        session = self._locks.sessions.get(session_id)
        return 0 if session is None else session.held_count

    # Persistence.

    @property
    def pending_change(self) -> int:
        """The number of the change that, once written, covers all decisions so far."""
        return self._change + self._has_changed()

    def require_write(self) -> None:
        """Have the state written even if nothing has changed. A leader that has been replaced cannot do that."""
        self._is_changed = True

    def _has_changed(self) -> bool:
        is_changed = self._is_changed or self.relayed.is_changed or self._stored_session_count != self._session_count
        return is_changed or self._archiver.is_changed or self._backlog.is_changed

    @property
    def _session_count(self) -> int:
        """The number of sessions, including those that may still reconnect."""
        return max(len(self._locks.sessions), self._expected_sessions)

    def take_change(self) -> QueueStateChange | None:
        """Take the next change to write. Return None if nothing has changed or a write is in flight."""
        if self._is_writing or not self._has_changed():
            return None
        self._is_writing = True
        self._is_changed = self._archiver.is_changed = False
        self._change += 1
        self._stored_session_count = self._session_count
        records, removed_offsets, leases = self._backlog.take_changes()
        if self.parked.changed:
            pages, removed_pages = self.parked.take_changes()
            records, removed_offsets = records + pages, removed_offsets + removed_pages
        window = self._backlog.window
        progress = QueueProgress(
            start_offset=window.start_offset,
            finished=window.finished(),
            taken_ahead=None if self.priorities is None else self.priorities.stored(),
            rejected_offsets=tuple(self._archiver.remembered),
            session_count=self._stored_session_count,
            dead_letters=self._archiver.dead_letters,
            first_partition_count=self._first_partition_count,
            started_ms=self._started_ms,
            reserved_offset=self.relayed.take_reserved_offset(),
            had_consumer=self.relayed.had_consumer,
            leases=leases,
            lease_key=self.leases.key,
            message_ttl_ms=self.message_ttl_ms,
            is_ordered=self._is_ordered,
            is_restored=bool(self.ended.restored_offset),
            author=self.author,
        )
        return QueueStateChange(progress=progress, records=records, removed_offsets=removed_offsets)

    def on_written(self) -> None:
        """The change is stored."""
        self._is_writing = False
        self._is_initialized = True
        self.written_change = self._change
        self.relayed.on_written()
        self._backlog.on_written()
        self.parked.end_write(is_written=True)

    def on_not_written(self) -> None:
        """The change is certainly not stored; the next one contains it."""
        self._is_writing = False
        self._is_changed = True
        self._backlog.on_not_written()
        self.parked.end_write(is_written=False)

    def check(self) -> None:
        """Check what must always hold.

        Raises:
            InvariantViolation: it does not.
        """
        self._locks.check()
        self._backlog.check(self._locks.held)
