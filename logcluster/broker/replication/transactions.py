"""Transactions in a partition that this broker leads: which may start, and how they complete.

This state belongs to a `Leadership` and ends with it. A coordinator's confirmation is not valid for any other
leadership. The next leader contacts the coordinator again, unless the transaction is already open in the log.

Invariants: a transactional batch is appended only if its transaction is open in the log, or if its coordinator has
added the partition and no marker has ended the transaction since. A marker comes from the newest coordinator, and never
ends a transaction that started after the one for which it was written.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from logcluster.broker.replication.replica import Replica
from logcluster.core.replication.transactions import Enrolment, Enrolments, check_first_sequence, check_transaction
from logcluster.model.errors import LogClusterError, NotLeaderOrFollower, TransactionCoordinatorFenced
from logcluster.model.probes import probe
from logcluster.model.transactions import Outcome
from logcluster.record.batch import BatchHeader, read_header
from logcluster.record.control import ControlRecord, ControlType, build_control_batch, read_marker
from logcluster.record.header import NewBatch
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN
from logcluster.runtime.failpoints import failpoint

MARKERS_PER_WRITE_MAX: Final = 200
_CONTROL_TYPES = {"commit": ControlType.COMMIT, "abort": ControlType.ABORT}


class LedLog(Protocol):
    """The part of a leadership through which markers are written."""

    @property
    def replica(self) -> Replica: ...

    @property
    def leader_epoch(self) -> int: ...

    @property
    def is_over(self) -> bool: ...

    def write_all(
        self, batches: Sequence[NewBatch], markers: Mapping[int, ControlRecord | None], *, defers_send: bool
    ) -> object:
        """Append the batches together, and offer them to the followers."""


class TransactionEnd(NamedTuple):
    """The outcome of one transaction, as reported by its coordinator."""

    producer_id: int
    producer_epoch: int
    """The epoch of the transaction, which the marker may increase."""
    coordinator_epoch: int
    outcome: Outcome
    continues: bool = False
    """Whether the producer's next transaction may begin here without a request. Its coordinator will end it."""
    number: int | None = None
    """Distinguishes transactions if the producer keeps its epoch. None if the marker increases the epoch."""


class LedTransactions:
    """The transaction checks and markers of one leadership."""

    __slots__ = ("_enrolments", "_leadership")

    def __init__(self, leadership: LedLog) -> None:
        self._leadership = leadership
        self._enrolments = Enrolments()

    # -- batches -------------------------------------------------------------------------------------------------

    def must_ask(self, header: BatchHeader) -> bool:
        """Whether this batch of a transaction may be appended only after its coordinator has added the partition."""
        producer_id, producer_epoch = header.producer_id, header.producer_epoch
        return not (
            self._enrolments.is_granted(producer_id, producer_epoch) or self.is_open(producer_id, producer_epoch)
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
        """Register a request to the coordinator. Call `grant` on the result if the coordinator agrees.

        Args:
            is_announced: the producer may keep its epoch, and then continues its sequence numbers.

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
        """Drop an enrolment that the coordinator did not grant."""
        self._enrolments.withdraw(header.producer_id, enrolment)

    def check(self, header: BatchHeader) -> None:
        """Check a batch that is not a retry against the transaction state.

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
        """Update the enrolments and the producer state after a transactional batch or a marker was appended."""
        producer_id, producers = header.producer_id, self._leadership.replica.producers
        if marker is not None:
            self._enrolments.end(producer_id, header.producer_epoch, marker.number)
        else:
            enrolment = self._enrolments.get(producer_id, header.producer_epoch)
            if enrolment is not None and enrolment.number:
                # The grant implies that all earlier transactions have ended, which this replica may have forgotten.
                producers.note_ended(producer_id, enrolment.number - 1)
        # An open transaction needs no enrolment. Nor does one that a marker ends; the marker's epoch is one higher.
        self._enrolments.forget(producer_id, below_epoch=header.producer_epoch + (marker is None))
        producers.record_transactional(producer_id, base_offset, marker)

    # -- markers -------------------------------------------------------------------------------------------------

    def end(self, ends: Sequence[TransactionEnd]) -> list[LogClusterError | None]:
        """Write markers together, with the same result as one by one. They take effect when they are committed.

        Returns:
            None or an error for each. See `_needs_marker`, and `Leadership.append` for DiskFull, LeaderNotAvailable
            and StorageFailure.
        """
        errors: list[LogClusterError | None] = [None] * len(ends)
        accepted: dict[int, int] = {}
        """Positions in `ends`, by producer ID."""

        def write_accepted() -> None:
            try:
                self._write_markers([ends[index] for index in accepted.values()])
            except LogClusterError as error:
                for index in accepted.values():
                    errors[index] = error.with_traceback(None)
            accepted.clear()

        for index, end in enumerate(ends):
            if end.producer_id in accepted or len(accepted) == MARKERS_PER_WRITE_MAX:
                write_accepted()  # the check below must see the producer's earlier marker
            try:
                if self._needs_marker(end):
                    accepted[end.producer_id] = index
            except LogClusterError as error:
                errors[index] = error.with_traceback(None)
        if accepted:
            write_accepted()
        return errors

    def _needs_marker(self, end: TransactionEnd) -> bool:
        """Whether the end of a transaction must be written to this log.

        The marker is written once, even if the log has no record of the transaction, because a batch may be in flight.
        It is also written on a full disk, because it is small and unblocks readers, retention and compaction. A
        read-only topic gets only the markers of transactions that were open in its log when it became read-only.

        Raises:
            TransactionCoordinatorFenced: a later coordinator has written markers for the producer.
            TopicReadOnly: the transaction was copied from a standby's source, which decides its outcome.
            NotLeaderOrFollower: the leadership is over.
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
            # ablation marker-fence: False
            if is_repeated:
                # This marker is already in the log, or a later transaction is, which had to wait for it.
                probe("transactions.marker_repeated")
                return False
        if replica.config.standby_source and producer_id not in replica.producers.transactions.open:
            # No marker is needed, but a late batch must not open the transaction if the topic becomes writable again.
            self._enrolments.end(producer_id, marker_epoch, -1 if end.number is None else end.number)
            self._enrolments.forget(producer_id, below_epoch=marker_epoch)
            return False
        return True

    def _write_markers(self, ends: Sequence[TransactionEnd]) -> None:
        """Write the markers of different producers."""
        failpoint("transactions.before_marker")
        leadership = self._leadership
        replica = leadership.replica
        opened = replica.producers.transactions.open
        oldest_first = iter(opened)
        oldest_id = next(oldest_first, None)
        timestamp_ms = replica.clock.now_ms()
        batches: list[NewBatch] = []
        markers: dict[int, ControlRecord | None] = {}
        for offset, end in enumerate(ends, replica.log.log_end_offset):
            producer_id, producer_epoch, coordinator_epoch, outcome, _, number = end
            while oldest_id == producer_id or oldest_id in markers:
                oldest_id = next(oldest_first, None)
            batch = build_control_batch(
                _CONTROL_TYPES[outcome],
                producer_id=producer_id,
                producer_epoch=producer_epoch + (number is None),
                coordinator_epoch=coordinator_epoch,
                timestamp_ms=timestamp_ms,
                base_offset=offset,
                leader_epoch=leadership.leader_epoch,
                first_offset=opened[producer_id].first_offset if producer_id in opened else -1,
                stable_offset=offset + 1 if oldest_id is None else opened[oldest_id].first_offset,
                number=-1 if number is None else number,
            )
            header = read_header(batch)
            batches.append((batch, header))
            markers[producer_id] = read_marker(batch, header)
        continued = [header for end, (_, header) in zip(ends, batches, strict=True) if end.continues]
        leadership.write_all(batches, markers, defers_send=len(continued) == len(ends))
        for header in continued:
            self._enrolments.grant(header.producer_id, header.producer_epoch)
        failpoint("transactions.after_marker")
