"""Builds the descriptions of a queue partition and of its records, for metrics and operators."""

from __future__ import annotations

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.deliveries import QueueDescription, RecordDescription, RecordState
from logcluster.core.queues.delivery_states import DeliveryHistory


def describe_queue(
    backlog: Backlog, locks: AcquisitionLocks, archiver: Archiver, *, end_offset: int, is_full: bool
) -> QueueDescription:
    """Count the records of a queue partition by state."""
    window, kept = backlog.window, backlog.delivery_states.kept
    parked = backlog.parked
    return QueueDescription(
        start_offset=window.start_offset,
        depth=window.open_count + len(kept) + parked.count + len(backlog.ahead) + backlog.count_unread(end_offset),
        in_flight_count=len(locks.held),
        delayed_count=len(backlog.delayed) + parked.delayed_count,
        archiving_count=len(archiver.archiving),
        set_aside_count=len(kept) + parked.count,
        is_full=is_full,
        blocked_offset=archiver.blocked.smallest(),
        oldest_offset=min(backlog.unfinished(0, 1), default=None),
    )


def describe_record(
    backlog: Backlog, locks: AcquisitionLocks, archiver: Archiver, offset: int
) -> RecordDescription | None:
    """Describe an unfinished record; None if it is finished or has not been read."""
    if offset in backlog.parked:
        row = backlog.parked.row(offset)
        time_ms = row.not_before_ms if row.not_before_ms > backlog.parked.wall_ms else 0
        counts = row.delivery_count, row.failure_count
        return RecordDescription("delayed" if time_ms else "available", *counts, row.last_reason, time_ms)
    if not backlog.is_unfinished(offset):
        return None
    history = backlog.delivery_states.kept.get(offset) or DeliveryHistory(offset, None, 0)
    lock = locks.held.get(offset)
    state: RecordState = "available"
    if lock is not None or history.transaction is not None:
        state = "in_flight"
    elif offset in archiver.blocked:
        state = "blocked"
    elif offset in archiver.archiving:
        state = "archiving"
    elif offset in backlog.delayed:
        state = "delayed"
    return RecordDescription(
        state=state,
        delivery_count=history.delivery_count + (lock is not None or history.lease is not None),
        failure_count=history.failure_count,
        last_reason=history.last_reason,
        not_before_ms=history.not_before_ms if state == "delayed" else 0,
        session_id="" if lock is None else lock.session.session_id or "",
    )
