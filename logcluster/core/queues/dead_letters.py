"""The part of a queue partition that the copier of its dead letters works with."""

from __future__ import annotations

from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.counts import QueueCounts
from logcluster.model.queues import (
    DeadLetterBatch,
    QueueRecordState,
)


class DeadLetters:
    """Lists the records that wait to be dead-lettered, and finishes them one batch at a time."""

    __slots__ = ("_archiver", "_backlog", "_counts")

    def __init__(self, backlog: Backlog, archiver: Archiver, counts: QueueCounts) -> None:
        self._backlog = backlog
        self._archiver = archiver
        self._counts = counts

    @property
    def batch(self) -> DeadLetterBatch | None:
        """The batch that is being copied, or the sequence number of the next one. Send it only after it is stored."""
        return self._archiver.dead_letters

    @property
    def has_work(self) -> bool:
        """Whether a record is being copied, or waits for that."""
        batch = self._archiver.dead_letters
        return self._archiver.has_waiting or (batch is not None and bool(batch.offsets))

    def waiting(self, count_max: int) -> list[QueueRecordState]:
        """Records that wait to be copied to the dead letters and are in no batch, by offset."""
        return self._backlog.delivery_states.states(self._archiver.waiting(count_max))

    def waiting_offsets(self, count_max: int, *, below_offset: int) -> list[int]:
        """The offsets of `waiting` that lie below one."""
        return self._archiver.waiting(count_max, below_offset)

    def is_waiting(self, offset: int) -> bool:
        """Whether the next batch of dead letters may take this record."""
        return self._archiver.is_waiting(offset)

    def postpone(self, offset: int) -> None:
        """Leave a record out of `waiting` until `resume`. This is not stored."""
        self._archiver.postpone(offset)

    def set_traceback(self, offset: int, traceback: str) -> None:
        """Replace the traceback for the dead letter of a record, unless the record is finished."""
        states = self._backlog.delivery_states
        if offset in states.kept:
            states.set_traceback(states.kept[offset], traceback)

    def resume(self) -> None:
        """Let `waiting` list the postponed records again."""
        self._archiver.resume_postponed()

    @property
    def postponed_count(self) -> int:
        """How many records `waiting` leaves out."""
        return len(self._archiver.postponed)

    def copying(self) -> list[QueueRecordState]:
        """The records in the current batch of dead letters, by offset."""
        return self._backlog.delivery_states.states(self._archiver.copied)

    def begin(self, batch: DeadLetterBatch) -> None:
        """Set the batch of dead letters."""
        self._archiver.begin(batch)

    def finish(self) -> None:
        """Finish the records of the batch, which has been written to the dead-letter topic."""
        offsets = self._archiver.finish()
        self._counts.dead_lettered += len(offsets)
        self._backlog.finish(offsets)
        self._archiver.remember(offsets)
