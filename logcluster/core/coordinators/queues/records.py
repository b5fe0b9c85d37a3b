"""The records of a queue's state, as plain values. `value=None` removes the key."""

from __future__ import annotations

from typing import NamedTuple

from logcluster.model.queues import QueueProgress, QueueRecordState


class StateValue(NamedTuple):
    """The progress of a queue, and the leader that may change it.

    Attributes:
        version: grows with every read and write.
        leader_epoch: the epoch of the leader that last read or wrote.
        is_written: the last access was a write.
        changed_ms: the wall-clock time of the last read or write.
        progress: None if nothing was written yet.
    """

    version: int
    leader_epoch: int
    is_written: bool
    changed_ms: int
    progress: QueueProgress | None


class StateRecord(NamedTuple):
    """The new state of a queue."""

    queue: str
    value: StateValue | None


class HistoryRecord(NamedTuple):
    """The delivery history of one unfinished record. None means that the record is finished."""

    queue: str
    offset: int
    value: QueueRecordState | None


QueueRecord = StateRecord | HistoryRecord
