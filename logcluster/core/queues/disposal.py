"""Records that end without being accepted: by the queue's policy, or by an operator's decision."""

from __future__ import annotations

from typing import Literal

from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.description import QueueView
from logcluster.core.queues.histories import History
from logcluster.core.queues.retry import action_after
from logcluster.model.queues import DeadLetterBatch, EndReason, QueuePolicy, QueueRecordState

Decision = Literal["retry", "dead-letter", "drop", "expire"]


class QueueDisposal(QueueView):
    """The part of a `QueuePartition` that drops, blocks and dead-letters records."""

    _counts: QueueCounts
    _policy: QueuePolicy

    def _apply_policy(self) -> None:
        ended = [history for history in self._backlog.histories.kept.values() if history.end_reason is not None]
        for history in ended:
            if not self._endings.is_copied(history.offset):
                self._endings.remove(history.offset)
                self._dispose(history)
            else:
                self._endings.add(history.offset, "dead-letter")

    def _end(self, history: History, reason: EndReason) -> None:
        """An unfinished record that is in no place is not delivered again."""
        history.end_reason = reason
        self._backlog.histories.change(history)
        self._dispose(history)

    def _dispose(self, history: History) -> None:
        """Do with an ended record what the policy says."""
        assert history.end_reason is not None
        action = action_after(self._policy, history.end_reason)
        if action == "drop":
            self._backlog.finish((history.offset,))
            self._endings.remember((history.offset,))
            self._counts.dropped += 1
        else:
            self._endings.add(history.offset, action)

    @property
    def dead_letters(self) -> DeadLetterBatch | None:
        """What is being copied, or with which sequence the next batch is. To be sent only when it is stored."""
        return self._endings.dead_letters

    def archiving(self, count_max: int) -> list[QueueRecordState]:
        """Records that wait to be copied to the dead letters and are in no batch, by offset."""
        return self._backlog.histories.states(self._endings.waiting(count_max))

    def is_waiting_for_archive(self, offset: int) -> bool:
        """Whether the next batch of dead letters may take this record."""
        return self._endings.is_waiting(offset)

    def postpone_archiving(self, offset: int) -> None:
        """Leave a record out of `archiving` until `resume_archiving`. This is not stored."""
        self._endings.postpone(offset)

    def resume_archiving(self) -> None:
        """Let `archiving` list the postponed records again."""
        self._endings.resume_postponed()

    @property
    def postponed_count(self) -> int:
        """How many records `archiving` leaves out."""
        return len(self._endings.postponed)

    def copying(self) -> list[QueueRecordState]:
        """Those that are in the batch, by offset."""
        return self._backlog.histories.states(self._endings.copied)

    def begin_archiving(self, batch: DeadLetterBatch) -> None:
        """Decide how these records are copied; those that are being copied may go elsewhere, all together."""
        self._endings.begin(batch)

    def finish_archiving(self) -> None:
        """The dead letters have the batch: its records are finished."""
        offsets = self._endings.finish()
        self._counts.dead_lettered += len(offsets)
        self._backlog.finish(offsets)
        self._endings.remember(offsets)

    def decide(self, offset: int, decision: Decision) -> bool:
        """Say from outside what becomes of a record. False: it is finished, in somebody's hands, or being copied."""
        backlog = self._backlog
        if offset in self._hands.held or not backlog.is_unfinished(offset) or self._endings.is_copied(offset):
            return False
        history = backlog.histories.kept.get(offset)
        if history is not None and history.transaction is not None:
            return False
        backlog.withdraw(offset)
        self._endings.remove(offset)
        if decision == "drop":
            self._counts.dropped += 1
            backlog.finish((offset,))
            self._endings.remember((offset,))
            return True
        history = backlog.keep(offset)
        history.not_before_ms = 0
        if decision in ("dead-letter", "expire"):
            self._end(history, "expired" if decision == "expire" else "operator")
        else:
            history.end_reason = None
            backlog.rest(history)
        return True
