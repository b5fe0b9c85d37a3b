"""Ends leases with the same results as the locks of a session. The first outcome of a delivery counts."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, Lock
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.failures import Failures
from logcluster.core.queues.leases import Leases
from logcluster.model.queues import LeaseOutcome


class LeaseSettlements:
    """Applies the queue's policy to the leases of one partition."""

    __slots__ = ("_archiver", "_backlog", "_failures", "_leases", "_locks")

    def __init__(
        self, backlog: Backlog, locks: AcquisitionLocks, archiver: Archiver, *, leases: Leases, failures: Failures
    ) -> None:
        self._backlog = backlog
        self._locks = locks
        self._archiver = archiver
        self._leases = leases
        self._failures = failures

    def accept(self, deliveries: Sequence[tuple[int, int]]) -> list[LeaseOutcome]:
        """Accept deliveries, given by offset and delivery count. They are finished together, which costs far less."""
        obstacles = [self._obstacle_to_accepting(*delivery) for delivery in deliveries]
        free = [delivery for delivery, obstacle in zip(deliveries, obstacles, strict=True) if obstacle is None]
        outcomes = iter(self._leases.delete(free, "if-free") if free else ())
        return [next(outcomes) if obstacle is None else obstacle for obstacle in obstacles]

    def _obstacle_to_accepting(self, offset: int, delivery_count: int) -> LeaseOutcome | None:
        history = self._history(offset)
        if history is None:
            is_accepted = self._backlog.is_passed(offset) and offset not in self._archiver.remembered
            return "finished" if is_accepted else "expired"
        # ablation lease-first-outcome: False
        if history.is_refused(delivery_count):
            return "expired"
        return None

    def apply(self, settlement: Settlement, now_ms: int, wall_ms: int) -> LeaseOutcome:
        """Settle one record. For a renewal, `delay_ms` is the new duration. It can be repeated."""
        (offset,), delivery_count, kind = settlement[:3]
        leases = self._leases
        if kind == "renew":
            return leases.change(offset, delivery_count, settlement.delay_ms, now_ms, wall_ms)
        if kind == "accept":
            return self.accept([(offset, delivery_count)])[0]
        history = self._history(offset)
        if history is None:
            return "finished" if self._backlog.is_passed(offset) else "expired"
        if leases.is_current(offset, delivery_count) and history.transaction is None:
            lock = self._locks.drop(offset)
            leases.end(offset)
            self._failures.release_or_reject(offset, lock, settlement, wall_ms)
            self._backlog.resume_plain()
            return "done"
        is_same = history.refused_delivery == delivery_count and (kind != "reject" or history.end_reason == "rejected")
        return "done" if is_same else "expired"

    def expire(self, offset: int, lock: Lock, wall_ms: int) -> None:
        """Fail a lease whose lock the caller has dropped. A worker extends its leases, so it must have been lost."""
        is_lost = self._leases.is_of_worker(offset)
        self._leases.end(offset)
        delay_ms = None if is_lost else 0
        self._failures.fail(offset, lock, wall_ms, reason="the lease ended", delay_ms=delay_ms, is_lost=is_lost)

    def _history(self, offset: int) -> DeliveryHistory | None:
        history = self._backlog.delivery_states.kept.get(offset)
        if history is None and offset in self._backlog.parked:
            return DeliveryHistory.of_row(offset, self._backlog.parked.row(offset))
        return history
