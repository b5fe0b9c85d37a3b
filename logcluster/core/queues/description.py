"""What others may know of a queue in one partition."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.deliveries import QueueDescription, RecordDescription, RecordState
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.read_ahead import ReadAhead
from logcluster.core.queues.transactions import TransactionalAccepts


class QueueView:
    """That part of a `QueuePartition`."""

    _backlog: Backlog
    _hands: AcquisitionLocks
    _endings: Archiver
    _pace: ReadAhead
    transactions: TransactionalAccepts
    end_offset: int

    def describe(self) -> QueueDescription:
        """Cheap enough for every scrape of metrics."""
        described = _describe_queue(
            self._backlog, self._hands, self._endings, end_offset=self.end_offset, is_full=self._pace.is_full
        )
        # What waits for the end of a transaction is its worker's, too.
        return replace(described, in_flight_count=described.in_flight_count + self.transactions.count)

    def describe_record(self, offset: int) -> RecordDescription | None:
        """None: it is finished, or was not read."""
        return _describe_record(self._backlog, self._hands, self._endings, offset)

    @property
    def blocked_offset(self) -> int | None:
        """The queue stands still here until an operator decides."""
        return self._endings.blocked.smallest()

    def is_finished(self, offset: int) -> bool:
        """Whether the queue is done with a record, read or not: a former leader may have written it down."""
        return self._backlog.window.is_passed(offset) and not self._backlog.is_unfinished(offset)

    def unfinished(self, from_offset: int, count_max: int) -> list[int]:
        """Offsets of unfinished records that have been read, ascending."""
        kept = self._backlog.histories.offsets.first(count_max, from_offset=from_offset)
        return sorted([*self._backlog.window.open_offsets(from_offset, count_max), *kept])[:count_max]

    def held_deliveries(self, session_id: str, offsets: Iterable[int]) -> dict[int, list[int]]:
        """The offsets by their delivery count; 0: the session does not hold them."""
        held = self._hands.held
        found: dict[int, list[int]] = {}
        for offset in offsets:
            lock = held.get(offset)
            count = 0 if lock is None or lock.session.session_id != session_id else lock.delivery_count
            found.setdefault(count, []).append(offset)
        return found

    def held_count(self, session_id: str) -> int:
        """How many records it has."""
        session = self._hands.sessions.get(session_id)
        return 0 if session is None else session.held_count


def _describe_queue(
    backlog: Backlog, hands: AcquisitionLocks, endings: Archiver, *, end_offset: int, is_full: bool
) -> QueueDescription:
    window, kept = backlog.window, backlog.histories.kept
    return QueueDescription(
        start_offset=window.start_offset,
        depth=window.open_count + len(kept) + window.count_unread(end_offset),
        in_flight_count=len(hands.held),
        delayed_count=len(backlog.delayed),
        archiving_count=len(endings.archiving),
        set_aside_count=len(kept),
        is_full=is_full,
        blocked_offset=endings.blocked.smallest(),
        oldest_offset=min(
            [*window.open_offsets(window.start_offset, 1), *backlog.histories.offsets.first(1)], default=None
        ),
    )


def _describe_record(
    backlog: Backlog, hands: AcquisitionLocks, endings: Archiver, offset: int
) -> RecordDescription | None:
    if not backlog.is_unfinished(offset):
        return None
    history = backlog.histories.kept.get(offset) or DeliveryHistory(offset, None, 0)
    lock = hands.held.get(offset)
    state: RecordState = "available"
    if lock is not None or history.transaction is not None:
        state = "in_flight"
    elif offset in endings.blocked:
        state = "blocked"
    elif offset in endings.archiving:
        state = "archiving"
    elif offset in backlog.delayed:
        state = "delayed"
    return RecordDescription(
        state=state,
        delivery_count=history.delivery_count + (lock is not None),
        failure_count=history.failure_count,
        last_reason=history.last_reason,
        not_before_ms=history.not_before_ms if state == "delayed" else 0,
        session_id="" if lock is None else lock.session.session_id,
    )
