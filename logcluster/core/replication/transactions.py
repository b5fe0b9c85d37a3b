"""Tracks the open transactions of one log, and the offset below which all transactions are decided.

Every replica derives this state from the batches that it appends. A transaction opens with its first batch in this log,
and ends with its marker. The state belongs to `ProducerStates`, and is stored in and rebuilt from the same snapshots.

Invariants: a transaction is identified by its producer ID, which has at most one open transaction here. Open
transactions are ordered by offset. The last stable offset never passes the first record of a transaction that is open
or whose marker is not committed yet.

`Enrolments` is additional state of the leader: the transactions that may open. The coordinator grants this, and a
marker of the producer revokes it, even while the request is in flight. Otherwise, a response that arrives after the
transaction was aborted would open a transaction that never ends (KAFKA-14402). Sources: KIP-98, KIP-890.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from logcluster.model.errors import InvalidTransactionState, OutOfOrderSequenceNumber
from logcluster.model.probes import probe


class OpenTransaction(NamedTuple):
    """A transaction with records in the log, and no marker yet."""

    producer_epoch: int
    first_offset: int


class EndedTransaction(NamedTuple):
    """A transaction whose marker is in the log, but may not be committed yet."""

    first_offset: int
    marker_offset: int


class TransactionStates:
    """The transactions of one log.

    Attributes:
        open: by producer ID, in the order of their first offsets.
        last_marker_offset: the offset of the newest known marker; -1 if there was none.
    """

    __slots__ = ("_ended", "last_marker_offset", "open")

    def __init__(
        self,
        opened: Iterable[tuple[int, OpenTransaction]] = (),
        ended: Iterable[EndedTransaction] = (),
        last_marker_offset: int = -1,
    ) -> None:
        self.open = dict(sorted(opened, key=lambda item: item[1].first_offset))
        self._ended = deque(ended)
        """Ascending in both offsets. A transaction that lies inside another cannot lower the last stable offset."""
        self.last_marker_offset = last_marker_offset

    @property
    def ended(self) -> tuple[EndedTransaction, ...]:
        """The transactions whose markers are not known to be committed."""
        return tuple(self._ended)

    def on_batch(self, producer_id: int, producer_epoch: int, base_offset: int) -> None:
        """Record a transactional batch, which opens its transaction if it is the first."""
        known = self.open.get(producer_id)
        if known is None:
            self.open[producer_id] = OpenTransaction(producer_epoch, base_offset)
        elif known.producer_epoch != producer_epoch:
            self.open[producer_id] = OpenTransaction(producer_epoch, known.first_offset)

    def on_marker(
        self, producer_id: int, producer_epoch: int, marker_offset: int, stable_offset: int = -1
    ) -> list[int]:
        """Record a marker, which ends its producer's open transaction of a lower epoch.

        Args:
            stable_offset: all transactions that began below it have ended. Their own markers may be missing, because
                compaction removes most.

        Returns:
            The IDs of the producers whose transactions have ended.
        """
        self.last_marker_offset = marker_offset
        known = self.open.get(producer_id)
        # ablation marker-fence: [producer_id] if known is not None else []
        ended_ids = [producer_id] if known is not None and known.producer_epoch < producer_epoch else []
        for other_id, transaction in self.open.items():
            if transaction.first_offset >= stable_offset:
                break
            if other_id != producer_id:
                probe("transactions.ended_by_later_marker")
                ended_ids.append(other_id)
        if ended_ids:
            first_offset = marker_offset
            for ended_id in ended_ids:
                first_offset = min(first_offset, self.open.pop(ended_id).first_offset)
            ended = self._ended
            while ended and ended[-1].first_offset >= first_offset:
                ended.pop()
            ended.append(EndedTransaction(first_offset, marker_offset))
        return ended_ids

    def first_open_offset(self, default: int) -> int:
        """Return the first offset of the oldest open transaction, or `default` if there is none."""
        for transaction in self.open.values():
            return transaction.first_offset
        return default

    def forget_committed(self, high_watermark: int) -> None:
        """Forget the ended transactions whose markers are committed."""
        ended = self._ended
        while ended and ended[0].marker_offset < high_watermark:
            ended.popleft()

    def last_stable_offset(self, high_watermark: int) -> int:
        """Return the offset below which all records are committed, and all transactions have a committed marker."""
        self.forget_committed(high_watermark)
        ended = self._ended
        stable_offset = min(high_watermark, self.first_open_offset(high_watermark))
        return min(stable_offset, ended[0].first_offset) if ended else stable_offset


class Enrolment:
    """One request to a coordinator for permission to open a transaction in this partition; compared by identity.

    Attributes:
        first_sequence: the sequence number of the first batch that tried to open the transaction. No later batch may.
        number: the transaction's number (see `TransactionIdentity`), known once `is_granted` is set.
        is_unanswered: the response never arrived, and no caller waits for it any longer.
    """

    __slots__ = ("_ended_number", "first_sequence", "is_granted", "is_unanswered", "number", "producer_epoch")

    def __init__(self, producer_epoch: int, first_sequence: int = 0) -> None:
        self.producer_epoch = producer_epoch
        self.first_sequence = first_sequence
        self.is_granted = False
        self.is_unanswered = False
        self.number = 0
        self._ended_number = -1

    def grant(self, number: int) -> None:
        """Record the coordinator's permission. It is void if a marker has ended the transaction meanwhile."""
        self.number = number
        self.is_granted = number > self._ended_number

    def end(self, number: int) -> bool:
        """Record that a marker ended the transactions up to `number`. Return whether the enrolment is obsolete."""
        self._ended_number = max(self._ended_number, number)
        return self.is_unanswered or (self.is_granted and self.number <= number)


class Enrolments:
    """The transactions that may open in a partition during one leadership."""

    __slots__ = ("_by_producer",)

    def __init__(self) -> None:
        self._by_producer: dict[int, Enrolment] = {}

    def ask(self, producer_id: int, producer_epoch: int, first_sequence: int = 0) -> Enrolment:
        """Register a request to the coordinator. Call `grant` on the result if the coordinator agrees."""
        enrolment = self._by_producer[producer_id] = Enrolment(producer_epoch, first_sequence)
        return enrolment

    def grant(self, producer_id: int, producer_epoch: int) -> None:
        """Allow a transaction without asking the coordinator, unless the producer already has an enrolment."""
        if producer_id not in self._by_producer:
            self.ask(producer_id, producer_epoch).grant(0)

    def get(self, producer_id: int, producer_epoch: int) -> Enrolment | None:
        """Return the latest enrolment of this producer epoch, if there is one."""
        enrolment = self._by_producer.get(producer_id)
        return enrolment if enrolment is not None and enrolment.producer_epoch == producer_epoch else None

    def forget(self, producer_id: int, *, below_epoch: int) -> None:
        """Drop the producer's enrolment if it is below this epoch, because a marker has ended its transaction.

        A newer one stays. The next transaction may have sent its request before the marker arrived, and the coordinator
        responds only after that marker is written.
        """
        enrolment = self._by_producer.get(producer_id)
        if enrolment is not None and enrolment.producer_epoch < below_epoch:
            del self._by_producer[producer_id]

    def end(self, producer_id: int, producer_epoch: int, number: int) -> None:
        """Record that a marker ended the transactions up to `number`, for a producer that keeps its epoch."""
        enrolment = self.get(producer_id, producer_epoch)
        if enrolment is not None and enrolment.end(number):
            del self._by_producer[producer_id]

    def withdraw(self, producer_id: int, enrolment: Enrolment) -> None:
        """Drop an enrolment for which no request waits any longer."""
        if self._by_producer.get(producer_id) is enrolment:
            del self._by_producer[producer_id]

    def is_granted(self, producer_id: int, producer_epoch: int) -> bool:
        """Whether this transaction may begin here."""
        enrolment = self._by_producer.get(producer_id)
        return enrolment is not None and enrolment.producer_epoch == producer_epoch and enrolment.is_granted

    def __len__(self) -> int:
        return len(self._by_producer)


def check_transaction(
    open_transaction: OpenTransaction | None,
    *,
    producer_id: int,
    producer_epoch: int,
    base_sequence: int,
    is_transactional: bool,
    enrolment: Enrolment | None,
) -> None:
    """Check a client's new batch against the transaction state, after its epoch and sequence were checked.

    Args:
        open_transaction: the producer's open transaction in this partition.
        enrolment: the request to the coordinator for this transaction.

    Raises:
        InvalidTransactionState: the batch's transaction is not open, or the batch is not part of the open one.
        OutOfOrderSequenceNumber: the batch would open its transaction, but is not its first batch.
    """
    if open_transaction is not None:
        if not is_transactional:
            probe("transactions.plain_batch_refused")
            raise InvalidTransactionState(
                "the batch is not transactional, but its producer has an open transaction in this partition",
                producer_id=producer_id,
            )
        if open_transaction.producer_epoch != producer_epoch:
            raise InvalidTransactionState(
                "the producer's previous transaction has not completed in this partition",
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                open_producer_epoch=open_transaction.producer_epoch,
            )
    elif is_transactional:
        if enrolment is None or not enrolment.is_granted:
            probe("transactions.unknown_transaction_refused")
            raise InvalidTransactionState(
                "the transaction is not open in this partition", producer_id=producer_id, producer_epoch=producer_epoch
            )
        check_first_sequence(producer_id, base_sequence, enrolment.first_sequence)


def check_first_sequence(producer_id: int, base_sequence: int, first_sequence: int) -> None:
    """Raise `OutOfOrderSequenceNumber` if a batch would open a transaction, but is not its first batch."""
    if base_sequence > first_sequence:
        raise OutOfOrderSequenceNumber(
            f"the first batch of the transaction must have sequence {first_sequence}, got {base_sequence}",
            producer_id=producer_id,
            base_sequence=base_sequence,
        )
