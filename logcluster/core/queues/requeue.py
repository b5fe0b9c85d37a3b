"""Puts a finished record back into its queue, so that a redrive reaches one group and writes no copy."""

from __future__ import annotations

from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.endings import Endings
from logcluster.core.queues.pace import Pace


class Requeuer:
    """Requeues the records of one queue in one partition.

    Attributes:
        expiring_offset: retention is about to delete the records below it.
    """

    __slots__ = ("_backlog", "_endings", "_pace", "expiring_offset")

    def __init__(self, backlog: Backlog, endings: Endings, pace: Pace) -> None:
        self._backlog = backlog
        self._endings = endings
        self._pace = pace
        self.expiring_offset = 0

    def requeue(self, offset: int, key_hash: int | None) -> str:
        """Deliver a record of the log again, as if it were new; return why that is refused, or an empty string.

        A record that is going to be delivered anyway is left as it is, so the call can be repeated.
        """
        backlog = self._backlog
        if offset < self.expiring_offset:
            return "retention is about to delete the original record"
        history = backlog.histories.kept.get(offset)
        if history is not None and history.end_reason is not None:
            return "the queue is still ending the record; try again"
        if history is not None or not backlog.window.is_passed(offset):
            return ""
        if offset in backlog.order:  # its end is not stored yet, or an earlier record with its key is unfinished
            return "the queue is still ending the record; try again"
        if self._pace.is_full:
            return "the queue has too many unfinished records; try again when its workers have caught up"
        self._endings.remembered.pop(offset, None)
        backlog.order.add((offset,), (key_hash,))
        backlog.rest(backlog.histories.begin(offset, key_hash, 0))
        return ""
