"""Decides what follows a delivery that was not accepted: a retry, a return to the queue, or the record's end."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.core.queues.acquisition_locks import Lock
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import LOST_ALONE_COUNT, Backlog
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.ended_records import EndedRecords
from logcluster.core.queues.memory import Pressure
from logcluster.core.queues.read_ahead import ReadAhead
from logcluster.core.queues.retry import delay_after_failure
from logcluster.model.queues import (
    QueuePolicy,
)

REASON_LENGTH_MAX: Final = 1_000
SHORT_REASON_LENGTH_MAX: Final = 100
"""For a record that will be retried, while memory is short."""
DELAY_MS_MAX: Final = 100 * 366 * 24 * 3_600 * 1_000


class Failures:
    """Ends deliveries whose locks the caller has dropped. The caller then calls `Backlog.resume_plain`."""

    __slots__ = ("_archiver", "_backlog", "_counts", "_ended", "_random", "_read_ahead", "policy")

    def __init__(
        self,
        backlog: Backlog,
        archiver: Archiver,
        ended: EndedRecords,
        read_ahead: ReadAhead,
        *,
        counts: QueueCounts,
        policy: QueuePolicy,
        random: Callable[[], float],
    ) -> None:
        self.policy = policy
        self._backlog = backlog
        self._archiver = archiver
        self._ended = ended
        self._read_ahead = read_ahead
        self._counts = counts
        self._random = random

    def release_or_reject(self, offset: int, lock: Lock, settlement: Settlement, wall_ms: int) -> None:
        if settlement.is_unseen:
            lock = Lock(lock.session, (offset,), lock.delivery_count - 1, 0, 0, 0)
        self._backlog.keep(offset).refused_delivery = lock.delivery_count
        if settlement.kind == "reject":
            history = self._end_delivery(offset, lock)
            history.failure_count += 1
            history.last_reason = _final_reason(settlement.error, settlement.reason)
            self._counts.rejected += 1
            self._ended.end(history, "rejected")
        elif settlement.is_returned:
            self.give_back(offset, lock, wall_ms)
        else:
            error, reason = settlement.error, settlement.reason
            self.fail(offset, lock, wall_ms, reason=reason, error=error, delay_ms=settlement.delay_ms)
        # Records that will be retried can be many, so only one that waits for its dead letter keeps a traceback.
        if settlement.traceback and (offset in self._archiver.archiving or offset in self._archiver.blocked):
            states = self._backlog.delivery_states
            states.set_traceback(states.kept[offset], settlement.traceback)

    def _end_delivery(self, offset: int, lock: Lock) -> DeliveryHistory:
        """A delivery is over, and the record is not finished."""
        history = self._backlog.keep(offset)
        history.delivery_count = lock.delivery_count
        history.first_delivered_ms = history.first_delivered_ms or lock.acquired_wall_ms
        history.not_before_ms = 0
        self._backlog.rest(history)
        return history

    def give_back(self, offset: int, lock: Lock, wall_ms: int = 0) -> None:
        """End a delivery without counting a failure."""
        history = self._end_delivery(offset, lock)
        history.returned_count += 1
        self._counts.returned += 1
        if self._backlog.has_passed(history.expires_at_ms, wall_ms):
            self._ended.end(history, "expired")
        elif history.expires_at_ms and not wall_ms:
            self._backlog.set_expiries([(offset, history.expires_at_ms)])  # it may have passed during the delivery

    def fail(
        self,
        offset: int,
        lock: Lock,
        wall_ms: int,
        *,
        reason: str,
        error: str = "",
        delay_ms: int | None = None,
        is_lost: bool = False,
    ) -> None:
        """Count a failure, and then schedule a retry or end the record."""
        history = self._end_delivery(offset, lock)
        history.failure_count += 1
        history.lost_count += is_lost
        self._counts.lost += is_lost
        self._counts.failed += not is_lost
        length_max = SHORT_REASON_LENGTH_MAX if self._read_ahead.pressure >= Pressure.SHORT else REASON_LENGTH_MAX
        history.last_reason = (reason or error)[:length_max]
        outcome = delay_after_failure(self.policy, history.failure_count, error, self._random)
        if isinstance(outcome, str) or self._backlog.has_passed(history.expires_at_ms, wall_ms):
            history.last_reason = _final_reason(error, reason)
            self._ended.end(history, outcome if isinstance(outcome, str) else "expired")
        elif is_lost and history.lost_count < LOST_ALONE_COUNT:
            return  # Most of what a dead worker had is innocent, and waits for nothing.
        else:
            delay_ms = outcome if delay_ms is None else min(max(delay_ms, 0), DELAY_MS_MAX)
            history.not_before_ms, history.delay_ms = (wall_ms + delay_ms, delay_ms) if delay_ms else (0, 0)


def _final_reason(error: str, reason: str) -> str:
    """The text for a dead letter: the error's name is all that identifies an exception such as `KeyError`."""
    is_named = not error or reason == error or reason.startswith(f"{error}: ")
    return (reason if is_named else f"{error}: {reason}" if reason else error)[:REASON_LENGTH_MAX]
