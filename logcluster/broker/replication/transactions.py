"""Transactions in a partition that this broker leads: which may start, and how they complete.

This state belongs to a `Leadership` and ends with it. A coordinator's confirmation is not valid for any other
leadership. The next leader contacts the coordinator again, unless the transaction is already open in the log.

Invariants: a transactional batch is appended only if its transaction is open in the log, or if its coordinator has
added the partition and no marker has ended the transaction since. A marker comes from the newest coordinator, and never
ends a transaction that started after the one for which it was written.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from logcluster.core.replication.transactions import Enrolment, Enrolments, check_first_sequence, check_transaction
from logcluster.model.errors import NotLeaderOrFollower, TransactionCoordinatorFenced
from logcluster.model.probes import probe
from logcluster.model.transactions import Outcome
from logcluster.record.batch import BatchHeader, read_header
from logcluster.record.control import ControlRecord, ControlType, build_control_batch, read_marker
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN
from logcluster.runtime.failpoints import failpoint

if TYPE_CHECKING:
    from logcluster.broker.replication.leadership import Leadership

_CONTROL_TYPES = {"commit": ControlType.COMMIT, "abort": ControlType.ABORT}


class TransactionEnd(NamedTuple):
    """The outcome of one transaction, as reported by its coordinator."""

    producer_id: int
    producer_epoch: int
    """Of the transaction."""
    coordinator_epoch: int
    outcome: Outcome
    continues: bool = False
    """The producer's next transaction may begin here: its coordinator will end it."""
    number: int | None = None
    """Tells transactions apart if the producer keeps its epoch; None: it gets another one."""


class LedTransactions:
    """The transaction checks and markers of one leadership."""

    __slots__ = ("_enrolments", "_leadership")

    def __init__(self, leadership: Leadership) -> None:
        self._leadership = leadership
        self._enrolments = Enrolments()

    # -- batches -------------------------------------------------------------------------------------------------

    def must_ask(self, header: BatchHeader) -> bool:
        """Whether this batch of a transaction may be appended only after its coordinator has added the partition."""
        producer_id, producer_epoch = header.producer_id, header.producer_epoch
        return not (
            self.is_open(producer_id, producer_epoch) or self._enrolments.is_granted(producer_id, producer_epoch)
        )

    def is_open(self, producer_id: int, producer_epoch: int) -> bool:
        """Whether a transaction has records here, and no marker yet."""
        transaction = self._leadership.replica.producers.transactions.open.get(producer_id)
        return transaction is not None and transaction.producer_epoch == producer_epoch

    @property
    def own_open_count(self) -> int:
        """The number of open transactions of this cluster's producers, as opposed to those in copied batches."""
        opened = self._leadership.replica.producers.transactions.open
        return sum(producer_id < RESTORED_PRODUCER_ID_MIN for producer_id in opened)

    def ask(self, header: BatchHeader, *, is_announced: bool = False) -> Enrolment:
        """The coordinator is about to be asked; `grant` the enrolment when it has said yes.

        Args:
            is_announced: the producer may keep its epoch, and goes on counting sequences.

        Raises:
            OutOfOrderSequenceNumber: the batch cannot be the first one of its transaction.
        """
        producer_id, producer_epoch, first_sequence = header.producer_id, header.producer_epoch, 0
        if is_announced:
            asked = self._enrolments.get(producer_id, producer_epoch)
            first_sequence = header.base_sequence if asked is None else min(asked.first_sequence, header.base_sequence)
        check_first_sequence(producer_id, header.base_sequence, first_sequence)
        return self._enrolments.ask(producer_id, producer_epoch, first_sequence)

    def withdraw(self, header: BatchHeader, enrolment: Enrolment) -> None:
        """The coordinator did not say yes."""
        self._enrolments.withdraw(header.producer_id, enrolment)

    def check(self, header: BatchHeader) -> None:
        """Judge a batch that is no retry.

        Raises: as `check_transaction`.
        """
        producer_id = header.producer_id
        check_transaction(
            self._leadership.replica.producers.transactions.open.get(producer_id),
            producer_id=producer_id,
            producer_epoch=header.producer_epoch,
            base_sequence=header.base_sequence,
            is_transactional=header.is_transactional,
            enrolment=self._enrolments.get(producer_id, header.producer_epoch),
        )

    def on_append(self, header: BatchHeader, base_offset: int, marker: ControlRecord | None) -> None:
        """A batch of a transaction, or a marker, is in the log."""
        producer_id, producers = header.producer_id, self._leadership.replica.producers
        if marker is not None:
            self._enrolments.end(producer_id, header.producer_epoch, marker.number)
        else:
            enrolment = self._enrolments.get(producer_id, header.producer_epoch)
            if enrolment is not None and enrolment.number:
                # It could begin because those before it had ended here, and this replica may have forgotten them.
                producers.note_ended(producer_id, enrolment.number - 1)
        # What has begun here needs no answer any more; neither does what a marker ends, whose epoch is one further.
        self._enrolments.forget(producer_id, below_epoch=header.producer_epoch + (marker is None))
        producers.record_transactional(producer_id, base_offset, marker)

    # -- markers -------------------------------------------------------------------------------------------------

    def end(self, end: TransactionEnd) -> int:
        """Write a marker; returns the offset below which all must be committed before that counts.

        It is written also where nothing of the transaction is, because something may be on its way; once only. It needs
        next to no room, and lets readers and the cleaning of logs go on, so it is written on a full disk, too. A
        read-only topic gets only the markers of transactions that were open in its log when it became read-only.

        Raises:
            TransactionCoordinatorFenced: a later coordinator has written markers for the producer.
            TopicReadOnly: the transaction was copied from a standby's source, which decides its outcome.
            NotLeaderOrFollower, DiskFull, LeaderNotAvailable, StorageFailure: see `Leadership.append`.
        """
        leadership = self._leadership
        replica = leadership.replica
        if leadership.is_over:
            raise NotLeaderOrFollower("the leader has changed", topic=replica.topic, partition=replica.index)
        replica.check_not_restoring()  # the marker would take the offset of a restored record
        producer_id, marker_epoch = end.producer_id, end.producer_epoch + (end.number is None)
        if producer_id >= RESTORED_PRODUCER_ID_MIN:
            replica.check_writable()
        entry = replica.producers.get(producer_id)
        if entry is not None:
            if end.coordinator_epoch < entry.coordinator_epoch:
                probe("transactions.marker_of_old_coordinator")
                raise TransactionCoordinatorFenced(
                    producer_id=producer_id,
                    coordinator_epoch=end.coordinator_epoch,
                    current_coordinator_epoch=entry.coordinator_epoch,
                )
            if end.number is not None and marker_epoch == entry.producer_epoch:
                is_repeated = end.number <= entry.marker_number
            else:
                is_repeated = marker_epoch <= entry.producer_epoch
            if is_repeated:
                # This epoch was opened here by this very marker, or by a later transaction, which had to wait for it.
                probe("transactions.marker_repeated")
                return replica.log.log_end_offset
        if replica.config.standby_source and producer_id not in replica.producers.transactions.open:
            # No marker is needed, but a late batch must not open the transaction if the topic becomes writable again.
            self._enrolments.end(producer_id, marker_epoch, -1 if end.number is None else end.number)
            self._enrolments.forget(producer_id, below_epoch=marker_epoch)
            return replica.log.log_end_offset
        failpoint("transactions.before_marker")
        return self._write_marker(end, marker_epoch)

    def _write_marker(self, end: TransactionEnd, marker_epoch: int) -> int:
        replica = self._leadership.replica
        transactions = replica.producers.transactions
        marker_offset = replica.log.log_end_offset
        mine = transactions.open.get(end.producer_id)
        batch = build_control_batch(
            _CONTROL_TYPES[end.outcome],
            producer_id=end.producer_id,
            producer_epoch=marker_epoch,
            coordinator_epoch=end.coordinator_epoch,
            timestamp_ms=replica.clock.now_ms(),
            base_offset=marker_offset,
            leader_epoch=self._leadership.leader_epoch,
            first_offset=-1 if mine is None else mine.first_offset,
            stable_offset=transactions.first_open_offset(marker_offset + 1, without=end.producer_id),
            number=-1 if end.number is None else end.number,
        )
        header = read_header(batch)
        marker = read_marker(batch, header)
        written = self._leadership.write(batch, header, marker, is_patient=end.continues)
        if end.continues:
            self._enrolments.grant(end.producer_id, marker_epoch)
        failpoint("transactions.after_marker")
        return written.next_offset
