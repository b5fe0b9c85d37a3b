"""Records that end without being accepted: by policy, by an operator's decision, by expiry or by deletion."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.description import QueueView
from logcluster.core.queues.idleness import Idleness
from logcluster.core.queues.retry import action_after
from logcluster.model.queues import DeadLetterBatch, EndReason, QueuePolicy, QueueRecordState

Decision = Literal["retry", "dead-letter", "drop"]


class QueueDisposal(QueueView):
    """The part of a `QueuePartition` that drops, blocks and dead-letters records.

    Attributes:
        has_abandoned: expired records have been given up because the queue has no workers.
    """

    has_abandoned = False
    _counts: QueueCounts
    _idleness: Idleness
    _expiring_offset = 0
    """Retention is about to delete the records below it."""
    _policy: QueuePolicy

    def _apply_policy(self) -> None:
        ended = [history for history in self._backlog.histories.kept.values() if history.end_reason is not None]
        for history in ended:
            if not self._endings.is_copied(history.offset):
                self._endings.remove(history.offset)
                self._dispose(history)
            else:
                self._endings.add(history.offset, "dead-letter")

    def _end(self, history: DeliveryHistory, reason: EndReason) -> None:
        """An unfinished record that is in no place is not delivered again."""
        history.end_reason = reason
        self._backlog.histories.change(history)
        self._dispose(history)

    def _dispose(self, history: DeliveryHistory) -> None:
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

    def archiving_offsets(self, count_max: int, *, below_offset: int) -> list[int]:
        """The offsets of `archiving` that lie below one."""
        return self._endings.waiting(count_max, below_offset)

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

    def requeue(self, offset: int, key_hash: int | None) -> str:
        """Deliver a finished record of the log again, as if it were new; return why not, or an empty string.

        A record that is going to be delivered anyway is left as it is, so the call can be repeated.
        """
        backlog = self._backlog
        if offset < self._expiring_offset:
            return "retention is about to delete the original record"
        history = backlog.histories.kept.get(offset)
        if not self.is_finished(offset) and (history is None or history.end_reason is None):
            return ""
        if offset in backlog.order:  # its end is not stored yet, or an earlier record with its key is unfinished
            return "the queue has not finished the record yet; try again"
        if self._pace.is_full:
            return "the queue has too many unfinished records; try again when its workers have caught up"
        self._idleness.end()  # an abandoned queue would drop the record when it expires
        self._endings.remembered.pop(offset, None)
        backlog.order.add((offset,), (key_hash,))
        backlog.rest(backlog.histories.begin(offset, key_hash, 0))
        return ""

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
        if decision == "dead-letter":
            self._end(history, "operator")
        else:
            history.end_reason = None
            backlog.rest(history)
        return True

    # Expiry.

    def _track_idleness(self, wall_ms: int) -> None:
        if self._hands.sessions and not self._policy.is_paused:
            self._idleness.end()
        elif wall_ms:
            self._idleness.begin(wall_ms)

    def _is_abandoned(self, wall_ms: int) -> bool:
        self._track_idleness(wall_ms)
        return self._idleness.is_abandoned(wall_ms, self._policy.idle_expired_count_max)

    def _is_in_use(self, offset: int) -> bool:
        """Whether a worker, a transaction or the dead letters decide how an unfinished record ends."""
        history = self._backlog.histories.kept.get(offset)
        is_in_transaction = history is not None and history.transaction is not None
        return is_in_transaction or offset in self._hands.held or offset in self._endings.archiving

    def _expire(self, offset: int, wall_ms: int) -> None:
        """End an unfinished record that is not in use."""
        self._backlog.withdraw(offset)
        self._endings.remove(offset)
        history = self._backlog.keep(offset)
        history.not_before_ms = 0
        if self._policy.expired_action == "dead-letter" and not history.failure_count:
            if self._is_abandoned(wall_ms):
                self.has_abandoned = True
                self._counts.dropped += 1
                self._backlog.finish((offset,))
                self._endings.remember((offset,))
                return
            self._idleness.on_expired()
        self._end(history, "expired")

    def expire_below(self, end_offset: int, count_max: int, wall_ms: int) -> bool:
        """End records that retention is about to delete; returns whether it may. Call it again until then.

        Args:
            count_max: of records that are on their way to the dead letters at a time.
        """
        self._expiring_offset = max(self._expiring_offset, end_offset)
        histories = self._backlog.histories
        if self._is_abandoned(wall_ms):
            # The others need not even be read: `forget_deleted` finishes them.
            self.has_abandoned = self.has_abandoned or self._backlog.window.start_offset < end_offset
            kept = histories.offsets.first(len(histories.kept), below_offset=end_offset)
            offsets = [offset for offset in kept if histories.kept[offset].failure_count or self._is_in_use(offset)]
            is_done = not offsets and min(self._hands.held, default=end_offset) >= end_offset
        else:
            offsets = [offset for offset in self.unfinished(0, count_max) if offset < end_offset]
            is_done = not offsets and self._backlog.window.read_offset >= end_offset
        for offset in offsets[:count_max]:
            if not self._is_in_use(offset):
                self._expire(offset, wall_ms)
        return is_done

    # Deletion.

    def _drop_deleted(self, offsets: Iterable[int]) -> list[int]:
        """Finish records that the log has lost; returns those that a worker or a transaction still has."""
        backlog, endings = self._backlog, self._endings
        left: list[int] = []
        dropped: list[int] = []
        for offset in offsets:
            if not backlog.is_unfinished(offset) or offset in endings.archiving:
                continue  # the copier reports lost dead letters
            if self._is_in_use(offset):
                left.append(offset)
                continue
            if offset in endings.blocked:
                endings.remove(offset)
                endings.remember((offset,))
            backlog.withdraw(offset)
            dropped.append(offset)
        if dropped:
            backlog.finish(dropped)
            self._counts.dropped += len(dropped)
        return left
