"""Records that workers have accepted in open transactions. They are neither held by a worker nor finished.

Only one transaction at a time can accept a record, and only if no other worker holds it or has finished it. As a
result, the output of only one worker is committed for each record.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.leases import Leases
from logcluster.core.queues.refusals import ENDED_OTHERWISE, join_refusals
from logcluster.model.transactions import Outcome, TransactionIdentity


class TransactionalAccepts:
    """The transactional accepts of one queue partition. Each record's history names its transaction."""

    __slots__ = ("_accepted", "_backlog", "_leases", "_locks")

    def __init__(self, backlog: Backlog, locks: AcquisitionLocks, leases: Leases) -> None:
        self._leases = leases
        self._backlog = backlog
        self._locks = locks
        self._accepted: dict[TransactionIdentity, dict[int, Settlement | None]] = {}
        """How each delivery ends if its transaction is aborted; None: its worker has not said, so it is returned."""
        for offset, history in backlog.delivery_states.kept.items():
            if history.transaction is not None:
                self._add(offset, history.transaction)

    def _add(self, offset: int, transaction: TransactionIdentity) -> None:
        self._accepted.setdefault(transaction, {})[offset] = None

    def __contains__(self, transaction: TransactionIdentity) -> bool:
        """Whether something waits for its end: then its coordinator knows the queue."""
        return transaction in self._accepted

    @property
    def count(self) -> int:
        """How many records wait for the end of a transaction."""
        return sum(map(len, self._accepted.values()))

    def accept(self, session_id: str, settlement: Settlement, transaction: TransactionIdentity) -> list[Refusal]:
        """Accept records when a transaction is committed, whose coordinator knows that; returns those that cannot be.

        With the kind "reject", the commit rejects them instead.

        They have been read: what is at `read_offset` or behind it comes too early.
        """
        return join_refusals(
            [(offset, self._accept(session_id, offset, settlement, transaction)) for offset in settlement.offsets]
        )

    def _accept(self, session_id: str, offset: int, settlement: Settlement, transaction: TransactionIdentity) -> str:
        """Why a record cannot be accepted; nothing: it is."""
        backlog, locks, delivery_count = self._backlog, self._locks, settlement.delivery_count
        backlog.reach(offset)
        lock = locks.held.get(offset)
        if lock is not None:
            if lock.session.session_id != session_id or lock.delivery_count != delivery_count:
                return "the record has been delivered again"
            locks.drop(offset)
        elif not backlog.is_unfinished(offset):
            return "the record is already finished" if backlog.is_passed(offset) else "the record does not exist"
        else:
            known = backlog.delivery_states.kept.get(offset)
            if known is not None and known.transaction is not None:
                return "" if known.transaction == transaction else "the record was accepted in another transaction"
            if known is not None and known.end_reason is not None:
                return "the record already ended with a different outcome"
            if known is not None and known.is_refused(delivery_count):
                return ENDED_OTHERWISE
            backlog.withdraw(offset)
        history = backlog.keep(offset)
        history.delivery_count = max(history.delivery_count, delivery_count)
        if lock is not None:
            history.first_delivered_ms = history.first_delivered_ms or lock.acquired_wall_ms
        history.not_before_ms = 0
        history.transaction, history.is_rejected_on_commit = transaction, settlement.kind == "reject"
        backlog.delivery_states.change(history)
        self._add(offset, transaction)
        return ""

    def holds_lease(
        self, deliveries: Iterable[tuple[int, int]], *, other_than: TransactionIdentity | None = None
    ) -> bool:
        """Whether an open transaction has accepted one of these leases, given by offset and delivery count."""
        kept = self._backlog.delivery_states.kept
        return bool(self._accepted) and any(
            self._leases.is_current(offset, count) and kept[offset].transaction not in (None, other_than)
            for offset, count in deliveries
        )

    def accept_leases(self, deliveries: Sequence[tuple[int, int]], transaction: TransactionIdentity) -> bool:
        """As `accept`, for leases that no other transaction holds. If one has ended, accept none and return False."""
        if not all(self._leases.is_current(*delivery) for delivery in deliveries):
            return False
        states = self._backlog.delivery_states
        for offset, _ in deliveries:
            if (history := states.kept[offset]).transaction is None:
                self._locks.drop(offset)
                history.transaction = transaction
                # ablation accept-is-stored: skip
                states.change(history)
                self._add(offset, transaction)
        return True

    def note(self, history: DeliveryHistory, settlement: Settlement) -> str:
        """Somebody settles a record that is accepted in a transaction; returns why that is refused, or nothing.

        The transaction decides. If it is aborted, the first release or rejection of the delivery counts.
        """
        assert history.transaction is not None
        if settlement.kind == "renew" or history.lease or settlement.delivery_count != history.delivery_count:
            return "the record was accepted in an open transaction"
        if settlement.kind == "accept":
            return ""
        accepted_records = self._accepted[history.transaction]
        first = accepted_records[history.offset] = accepted_records[history.offset] or settlement
        return "" if first.kind == settlement.kind else ENDED_OTHERWISE

    def end(
        self, transaction: TransactionIdentity, outcome: Outcome, now_ms: int, wall_ms: int
    ) -> Collection[tuple[int, Settlement | None]]:
        """End a transaction. Return the deliveries that end unaccepted, and how. After an abort, leases continue."""
        ended, kept = self._accepted.pop(transaction, {}), self._backlog.delivery_states.kept
        histories = [kept[offset] for offset in ended]
        if outcome == "commit":
            self._leases.finish([history for history in histories if not history.is_rejected_on_commit])
            histories = [history for history in histories if history.is_rejected_on_commit]
            ended = {one.offset: Settlement((one.offset,), one.delivery_count, "reject") for one in histories}
        for history in histories:
            history.transaction, history.is_rejected_on_commit = None, False
            if history.lease is not None:
                self._leases.resume(history, now_ms, wall_ms)
                del ended[history.offset]
        return ended.items()
