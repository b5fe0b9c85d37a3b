"""Leases: deliveries that belong to no session, are stored, and end at a deadline.

A leased record is a tracked record with a `LeaseTerm`, and is locked for a session that no worker can name. The caller
reports a decision only when it is stored, so a new leader hides every record that a client believes to be hidden.

With key order, consecutive records of one key are leased together. None of that key is available until all of these
leases have ended. A worker gets only one record of each key; see `attempts`.

A record that is accepted in an open transaction keeps its lease but has no lock, so only the transaction can end it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, Lock
from logcluster.core.queues.attempts import is_worker_attempt
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.model.limits import LEASE_MS_MAX
from logcluster.model.queues import LateDelete, LeaseOutcome, LeaseTerm

ATTEMPT_MS: Final = 300_000
"""How long a repeated attempt receives the same leases."""


class Lease(NamedTuple):
    """One delivery of a record. For a visible record, the count is that of its past deliveries."""

    offset: int
    delivery_count: int
    first_delivered_ms: int


class Holder(NamedTuple):
    """A worker that has named itself."""

    worker_id: str
    process: str
    has_time_limit: bool


class Leases:
    """The leases of one queue partition. `QueuePartitionState` starts them, and ends them at their deadlines.

    Attributes:
        key: signs the receipts. It is empty until the first lease, and is stored with that.
    """

    __slots__ = ("_attempts", "_backlog", "_calls", "_counts", "_holders", "_kept", "_locks", "key")

    def __init__(
        self, backlog: Backlog, locks: AcquisitionLocks, counts: QueueCounts, *, key: bytes, now_ms: int, wall_ms: int
    ) -> None:
        self._backlog = backlog
        self._kept = backlog.delivery_states.kept
        self._locks = locks
        self._counts = counts
        self.key = key
        self._attempts: dict[int, dict[int, None]] = {}
        """The offsets that each attempt has leased, for as long as they are."""
        self._calls: dict[int, bytes] = {}
        """The call that started each attempt, while no other call can have shown its leases to a client."""
        self._holders: dict[int, Holder] = {}
        """By attempt. They are not stored: a new leader learns them from extensions."""
        stored: dict[LeaseTerm, list[DeliveryHistory]] = {}
        for history in self._kept.values():
            if history.lease is not None:
                stored.setdefault(history.lease, []).append(history)
        for term, histories in stored.items():
            locked = [history for history in histories if history.transaction is None]
            self._lock(locked, _start_ms(term, now_ms, wall_ms), now_ms + _remaining_ms(term, wall_ms))
            self._remember(term, histories)

    @property
    def count(self) -> int:
        """The number of leased records."""
        return self._locks.leases.held_count

    def is_current(self, offset: int, delivery_count: int) -> bool:
        """Whether this delivery is a lease that has not ended."""
        return offset in self._kept and _is_current(self._kept[offset], delivery_count)

    def is_of_worker(self, offset: int) -> bool:
        term = self._kept[offset].lease
        return term is not None and is_worker_attempt(term.attempt)

    def has_attempt(self, attempt: int) -> bool:
        return attempt in self._attempts

    def holder_of(self, offset: int) -> Holder | None:
        term = self._kept[offset].lease
        return None if term is None else self._holders.get(term.attempt)

    def set_holder(self, offset: int, holder: Holder) -> None:
        """Name the worker of a leased record, and of all that were leased with it."""
        if (term := self._kept[offset].lease) is not None and term.attempt:
            self._holders[term.attempt] = holder

    def counts_by_holder(self) -> Counter[Holder]:
        counts = Counter[Holder]()
        for attempt, holder in self._holders.items():
            counts[holder] += len(self._attempts[attempt])
        return counts

    def returned_counts(self, leases: Iterable[Lease]) -> list[int]:
        """For each record, how many of its past deliveries were returned unprocessed."""
        kept = self._kept
        return [
            min(kept[offset].returned_count, kept[offset].delivery_count) if offset in kept else 0
            for offset, _, _ in leases
        ]

    def delayed_count(self, wall_ms: int) -> int:
        """The number of delayed records, including those that also wait for their key."""
        backlog = self._backlog
        backlog.parked.wall_ms = wall_ms
        if not backlog.order.is_kept:
            return len(backlog.delayed) + backlog.parked.delayed_count
        offsets = (*self._kept, *backlog.pending_delays)
        return sum([backlog.not_before_ms(offset) > wall_ms for offset in offsets]) + backlog.parked.delayed_count

    def visible(self, count_max: int) -> list[Lease]:
        """The records that would be leased next."""
        backlog, kept = self._backlog, self._kept
        offsets = backlog.ready.first_few(count_max)
        if backlog.index is not None:
            levels = {offset: backlog.priorities.get(offset, backlog.default_priority) for offset in offsets}
            levels.update(backlog.index.first_few(count_max))
            offsets = sorted(levels, key=lambda offset: (-levels[offset], offset))[:count_max]
        return [
            Lease(offset, kept[offset].delivery_count, kept[offset].first_delivered_ms)
            if offset in kept
            else Lease(offset, 0, 0)
            for offset in offsets
        ]

    # Starting.

    def take_in_order(self, take: Callable[[int], list[int]], count: int, wall_ms: int) -> list[int]:
        """Take available records, each with as many of the later records of its key as possible."""
        backlog = self._backlog
        if not backlog.order.is_kept:
            return take(count)
        taken: list[int] = []
        while len(taken) < count and (first := take(1)):
            taken += first
            for offset in backlog.order.following(first[0]):
                if len(taken) == count or (backlog.is_unfinished(offset) and not self._can_follow(offset, wall_ms)):
                    break
                if backlog.is_unfinished(offset):
                    taken.append(offset)
        return taken

    def _can_follow(self, offset: int, wall_ms: int) -> bool:
        is_delayed = self._backlog.not_before_ms(offset) > wall_ms
        return not is_delayed and offset not in self._locks.held and self._backlog.is_unhindered(offset)

    def start(self, offsets: list[int], term: LeaseTerm, now_ms: int, call_id: bytes = b"") -> list[Lease]:
        """Lease records that have been taken out of the backlog."""
        backlog, states = self._backlog, self._backlog.delivery_states
        offsets.sort()
        tracked = [self._kept[offset] for offset in offsets if offset in self._kept]
        fresh = backlog.keep_leased([offset for offset in offsets if offset not in self._kept], term)
        for history in tracked:
            history.lease = term
            history.not_before_ms = 0
            history.first_delivered_ms = history.first_delivered_ms or term.started_ms
            states.change(history)
            self._counts.redelivered += history.delivery_count > 0
        self._counts.delivered += len(offsets)
        histories = [self._kept[offset] for offset in offsets] if tracked else fresh
        for history in histories if backlog.order.is_kept else ():
            # ablation sqs-group-lock: False
            if history.key_hash is not None:
                backlog.leased_keys.setdefault(history.key_hash, []).append(history.offset)
        self._lock(histories, now_ms, now_ms + term.duration_ms)
        if call_id and term.attempt not in self._attempts:
            self._calls[term.attempt] = call_id
        self._remember(term, histories)
        return _describe(histories)

    def _lock(self, histories: Iterable[DeliveryHistory], start_ms: int, deadline_ms: int) -> None:
        for ended_count, same in groupby(histories, lambda history: history.delivery_count):
            offsets = [history.offset for history in same]
            self._locks.give(Lock(self._locks.leases, offsets, ended_count + 1, start_ms, 0, deadline_ms))

    def _remember(self, term: LeaseTerm, histories: Sequence[DeliveryHistory]) -> None:
        if term.attempt:
            self._attempts.setdefault(term.attempt, {}).update((history.offset, None) for history in histories)

    def _forget(self, history: DeliveryHistory) -> None:
        if history.lease is not None and (attempt := history.lease.attempt):
            del self._attempts[attempt][history.offset]
            if not self._attempts[attempt]:
                del self._attempts[attempt]
                self._calls.pop(attempt, None)
                self._holders.pop(attempt, None)

    def repeat(self, attempt: int, duration_ms: int, now_ms: int, wall_ms: int) -> list[Lease]:
        """Renew and return the leases of a recent attempt that have not ended."""
        self._calls.pop(attempt, None)
        histories = [
            history
            for offset in sorted(self._attempts.get(attempt, ()))
            if (history := self._kept[offset]).lease and wall_ms < history.lease.started_ms + ATTEMPT_MS
        ]
        for history in histories:
            assert history.lease is not None
            lock = self._locks.held.get(history.offset)  # none while a transaction holds the record
            left_ms = _remaining_ms(history.lease, wall_ms) if lock is None else lock.deadline_ms - now_ms
            if left_ms > duration_ms:
                # A late duplicate must not undo an extension. The write keeps a replaced leader from responding.
                self._backlog.delivery_states.change(history)
            else:
                self._renew(history, duration_ms, now_ms, wall_ms)
            if (lock := self._locks.held.get(history.offset)) is not None:
                lock.acquired_ms = now_ms  # the time limit must not count the time for which the response was lost
        return _describe(histories)

    # Changing and ending.

    def change(
        self, offset: int, delivery_count: int, duration_ms: int | None, now_ms: int, wall_ms: int
    ) -> LeaseOutcome:
        """Let a lease end after `duration_ms` from now. None repeats its last duration."""
        history = self._kept.get(offset)
        if history is None:
            return self._untracked(offset)
        if history.lease is None or not _is_current(history, delivery_count):
            return "expired"
        duration_ms = history.lease.duration_ms if duration_ms is None else duration_ms
        used_ms = 0 if self.is_of_worker(offset) else wall_ms - history.lease.started_ms
        if used_ms + duration_ms > LEASE_MS_MAX:
            return "too-long"
        self._renew(history, duration_ms, now_ms, wall_ms)
        return "done"

    def _renew(self, history: DeliveryHistory, duration_ms: int, now_ms: int, wall_ms: int) -> None:
        assert history.lease is not None
        history.lease = history.lease._replace(until_ms=wall_ms + duration_ms, duration_ms=duration_ms)
        self._backlog.delivery_states.change(history)
        if history.transaction is None:
            self._lock((history,), self._locks.drop(history.offset).acquired_ms, now_ms + duration_ms)

    def resume(self, history: DeliveryHistory, now_ms: int, wall_ms: int) -> None:
        """Lock a record again after its transaction has aborted, for the rest of its lease."""
        assert history.lease is not None
        self._backlog.delivery_states.change(history)
        term = history.lease
        self._lock((history,), _start_ms(term, now_ms, wall_ms), now_ms + _remaining_ms(term, wall_ms))

    def _untracked(self, offset: int) -> LeaseOutcome:
        return "finished" if self._backlog.is_passed(offset) and offset not in self._backlog.parked else "expired"

    def delete(self, deliveries: Iterable[tuple[int, int]], late: LateDelete) -> list[LeaseOutcome]:
        """Accept deliveries, given by offset and delivery count."""
        outcomes: list[LeaseOutcome] = []
        accepted: dict[int, DeliveryHistory] = {}
        for offset, delivery_count in deliveries:
            if offset not in self._kept:
                self._backlog.reach(offset)
            history = self._kept.get(offset)
            if history is None:
                outcomes.append(self._untracked(offset))
            elif offset in accepted or self._take_for_deletion(history, delivery_count, late):
                accepted[offset] = history
                outcomes.append("done")
            else:
                outcomes.append("expired")
        self._counts.accepted += len(accepted)
        self.finish(list(accepted.values()))
        return outcomes

    def _take_for_deletion(self, history: DeliveryHistory, delivery_count: int, late: LateDelete) -> bool:
        if history.transaction is not None:
            return False
        if history.lease is not None:
            if not _is_current(history, delivery_count) and late != "always":
                return False
            self._locks.drop(history.offset)
            return True
        if not history.delivery_count:  # the receipt is from before a rollback, which has reused the offset
            return False
        if late == "never" or history.end_reason is not None or history.offset in self._locks.held:
            return False
        self._backlog.withdraw(history.offset)
        return True

    def drop(self, offsets: Iterable[int] | None = None) -> None:
        """Finish the leased records among these, or all of them, because they are deleted or purged."""
        kept = self._kept
        chosen = kept if offsets is None else dict.fromkeys(offsets)
        histories = [kept[offset] for offset in chosen if offset in kept and _is_locked(kept[offset])]
        for history in histories:
            self._locks.drop(history.offset)
        self._counts.dropped += len(histories)
        if histories:
            self.finish(histories)

    def finish(self, histories: Sequence[DeliveryHistory]) -> None:
        """Finish tracked records that have no lock, with their leases if they have any."""
        for history in histories if self._attempts else ():
            self._forget(history)
        self._backlog.finish([history.offset for history in histories])
        self._free_keys(histories)

    def release(self, offset: int, delivery_count: int) -> LeaseOutcome:
        """End a lease whose holder has not processed the record. It counts as a delivery, but not as a failure."""
        history = self._kept.get(offset)
        if history is None:
            return self._untracked(offset)
        if not (_is_current(history, delivery_count) and _is_locked(history)):
            return "expired"
        self._locks.drop(offset)
        history.delivery_count = delivery_count
        history.returned_count += 1
        self._counts.returned += 1
        self.end(offset)
        self._backlog.resume_plain()
        return "done"

    def give_back(self, leases: Iterable[Lease]) -> None:
        """End leases that no client has seen. They do not count as deliveries."""
        for offset, delivery_count, _ in leases:
            history = self._kept.get(offset)
            if history is not None and _is_current(history, delivery_count) and _is_locked(history):
                self._locks.drop(offset)
                self.end(offset)
        self._backlog.resume_plain()

    def abandon(self, attempt: int, call_id: bytes, leases: Iterable[Lease] | None = None) -> None:
        """Give back these or all leases of a call, unless a client may have received them from another call."""
        if self._calls.get(attempt) == call_id:
            self.give_back(leases or _describe([self._kept[offset] for offset in self._attempts[attempt]]))

    def end(self, offset: int) -> None:
        """Remove the lease of a record that has lost its lock and stays unfinished."""
        history = self._kept[offset]
        self._forget(history)
        history.lease = None
        self._backlog.rest(history)
        if history.expires_at_ms:  # it may have passed during the lease
            self._backlog.set_expiries([(offset, history.expires_at_ms)])
        self._free_keys((history,))

    def _free_keys(self, histories: Iterable[DeliveryHistory]) -> None:
        """Let the records of these keys proceed if none of them is leased any longer."""
        backlog, kept = self._backlog, self._kept
        for key in dict.fromkeys(history.key_hash for history in histories) if backlog.leased_keys else ():
            if key is None or key not in backlog.leased_keys:
                continue
            offsets = backlog.leased_keys[key]
            if not any(offset in kept and kept[offset].lease for offset in reversed(offsets)):
                for offset in backlog.leased_keys.pop(key):
                    if offset in kept:
                        backlog.rest(kept[offset])


def _is_current(history: DeliveryHistory, delivery_count: int) -> bool:
    return history.lease is not None and history.delivery_count + 1 == delivery_count


def _is_locked(history: DeliveryHistory) -> bool:
    return history.lease is not None and history.transaction is None


def _start_ms(term: LeaseTerm, now_ms: int, wall_ms: int) -> int:
    """When a stored lease began, by the monotonic clock."""
    return now_ms - max(0, wall_ms - term.started_ms)


def _remaining_ms(term: LeaseTerm, wall_ms: int) -> int:
    """A former leader's clock may have been ahead, so a lease never gets more than its full duration."""
    return min(term.until_ms - wall_ms, term.duration_ms)


def _describe(histories: Iterable[DeliveryHistory]) -> list[Lease]:
    new = tuple.__new__
    return [new(Lease, (one.offset, one.delivery_count + 1, one.first_delivered_ms)) for one in histories]
