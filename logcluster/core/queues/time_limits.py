"""Ends the deliveries that exceed the policy's time limit, and finds long ones if it has none.

Workers enforce the limit themselves, from the start of a handler. This is for those that do not, or cannot.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, Lock
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.failures import Failures
from logcluster.core.queues.leases import Leases
from logcluster.core.queues.prefetch import may_wait

ERROR: Final = "TimeLimitExceeded"
GRACE_MS: Final = 2_000
"""A record may wait in a worker for about a second before it starts, and the worker's own report takes time."""


class HeldRecord(NamedTuple):
    """A delivery. `session_id` is None for a lease."""

    offset: int
    held_ms: int
    session_id: str | None


class TimeLimits:
    """Watches the duration of the deliveries of one partition."""

    __slots__ = ("_backlog", "_failures", "_leases", "_locks")

    def __init__(self, backlog: Backlog, locks: AcquisitionLocks, *, leases: Leases, failures: Failures) -> None:
        self._backlog = backlog
        self._locks = locks
        self._leases = leases
        self._failures = failures

    def held_longer(self, duration_ms: int, now_ms: int) -> list[HeldRecord]:
        """The deliveries that have lasted this long, the longest first."""
        return [
            HeldRecord(offset, now_ms - lock.acquired_ms, lock.session.session_id)
            for offset, lock in self._locks.acquired_before(now_ms - duration_ms)
        ]

    def enforce(self, now_ms: int, wall_ms: int, *, exempt_session_id: str | None) -> bool:
        """Fail the overdue deliveries, and return whether there were any."""
        if not (limit_ms := self._failures.policy.time_limit_ms):
            return False
        overdue = [
            (offset, lock, self._may_be_innocent(offset, lock))
            for offset, lock in self._locks.acquired_before(now_ms - limit_ms - GRACE_MS)
            if lock.session is self._locks.leases or lock.session.session_id != exempt_session_id
        ]
        reason = f"{ERROR}: the delivery lasted longer than {limit_ms:,} ms"
        for offset, lock, is_lost in overdue:
            self._locks.drop(offset)
            if lock.session is self._locks.leases:
                self._leases.end(offset)
            self._failures.fail(offset, lock, wall_ms, reason=reason, error="" if is_lost else ERROR, is_lost=is_lost)
        self._backlog.resume_plain()
        return bool(overdue)

    def _may_be_innocent(self, offset: int, lock: Lock) -> bool:
        """Whether it may never have started. It then counts as lost, which isolates the record that hangs."""
        if lock.session is not self._locks.leases:
            return lock.session.held_count > 1
        kept = self._backlog.delivery_states.kept
        term = kept[offset].lease
        is_extended = term is not None and term.until_ms - term.duration_ms > term.started_ms
        return self._leases.is_of_worker(offset) and not is_extended and may_wait(self._failures.policy, kept, [offset])
