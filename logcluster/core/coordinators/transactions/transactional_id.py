"""One transactional id: the state built from its records, and its next deadline."""

from __future__ import annotations

from typing import Final

from logcluster.core.coordinators.machine import Entity
from logcluster.core.coordinators.transactions.records import (
    ContentRecord,
    IdRecord,
    IdValue,
    OpenValue,
    PreparedRecord,
    PreparedValue,
    ProducerKey,
    TransactionRecord,
)
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, TransactionalIdNotFound
from logcluster.model.invariants import invariant
from logcluster.model.limits import TRANSACTION_EPOCH_MAX, TRANSACTION_PAUSE_MS_MAX, TRANSACTIONAL_ID_BYTES_MAX
from logcluster.model.transactions import Outcome, TransactionIdentity

COMPLETED_RETENTION_MS: Final = 1_000
"""An ended transaction whose producer begins no other one for so long is taken out of the log."""
_KEY_SIZE_BYTES: Final = 256
"""So much of what is put aside counts as one key."""


class TransactionalId(Entity[TransactionRecord]):
    """The entity of the transaction coordinator.

    Attributes:
        value: None if the id was never used or has expired.
        open: None if no transaction is open.
        is_notified: every participant of `open` knows its outcome. This is not recorded: the next transaction replaces
            `open`, so a busy producer needs no extra record. A new leader notifies the participants again.
        deadline_ms: a monotonic time; see `TransactionCoordinator.expire`.
        prepared: None if the id is not the token of a prepared transaction.
        content: the prepared records, until the outcome is decided.
    """

    __slots__ = ("content", "deadline_ms", "is_notified", "name", "open", "prepared", "value")

    def __init__(self, name: str) -> None:
        self.name = name
        self.value: IdValue | None = None
        self.open: OpenValue | None = None
        self.is_notified = False
        self.deadline_ms: int | None = None
        self.prepared: PreparedValue | None = None
        self.content: bytes | None = None

    @property
    def key_count(self) -> int:
        """How many records it has in storage; large ones count for more."""
        content_count = len(self.content or b"") // _KEY_SIZE_BYTES
        if self.value is not None and self.value.refusals is not None:
            content_count += len(self.value.refusals.batches)
        return (self.value is not None) + (self.open is not None) + (self.prepared is not None) + content_count

    @property
    def memory_bytes(self) -> int:
        return 0 if self.open is None else self.open.size_bytes

    @property
    def owner(self) -> str:
        return "" if self.value is None else self.value.principal

    @property
    def is_undecided(self) -> bool:
        """Do records wait here for a decision?"""
        return self.prepared is not None and self.prepared.outcome is None

    @property
    def is_ongoing(self) -> bool:
        """Is a transaction open that nobody has ended?"""
        return self.open is not None and self.open.state == "ongoing"

    @property
    def current(self) -> OpenValue | None:
        """The transaction that is open, or may be: one that continues another begins without the coordinator.

        Such a one began when the last was ended, or later.
        """
        transaction = self.open
        if transaction is None or not transaction.continues:
            return transaction if self.is_ongoing else None
        assert self.value is not None
        return OpenValue("ongoing", self.value.producer, transaction.partitions, (), self.value.used_ms)

    @property
    def is_ending(self) -> bool:
        """Is there a participant that may not know how the last transaction ended?"""
        return self.open is not None and self.open.state != "ongoing" and not self.is_notified

    def newest(self, transaction: TransactionIdentity) -> ProducerKey:
        """The newest transaction of a producer epoch: those who ask know no more than that."""
        asked = ProducerKey(transaction.producer_id, transaction.producer_epoch)
        if self.value is not None:
            if self.value.producer.is_of(asked):
                return self.value.producer
            if self.value.last is not None and self.value.last.producer.is_of(asked):
                return self.value.last.producer
        return asked

    def replay(self, record: TransactionRecord) -> None:
        """Take over what a record says."""
        if isinstance(record, IdRecord):
            self.value = record.value
            return
        if isinstance(record, PreparedRecord):
            self.prepared = record.value
            return
        if isinstance(record, ContentRecord):
            self.content = record.value
            return
        self.open = record.value
        self.is_notified = False
        if not self.is_ongoing:
            self.deadline_ms = None

    def on_loaded(self, now_ms: int) -> None:
        """An open transaction is looked at soon: only then the wall clock is known, by which its age is measured."""
        self.deadline_ms = 0 if self.is_ongoing else None

    def on_notified(self, producer: ProducerKey, now_ms: int) -> None:
        """Every participant knows how a transaction ended: let the next one begin.

        One that continues it may have begun before. It has its whole time, whenever its producer began it.
        """
        transaction = self.open
        if transaction is None or transaction.producer != producer or not self.is_ending:
            return
        self.is_notified = True
        if transaction.continues and self.value is not None:
            self.deadline_ms = now_ms + TRANSACTION_PAUSE_MS_MAX + self.value.timeout_ms
        else:
            self.deadline_ms = now_ms + COMPLETED_RETENTION_MS

    def next_deadline_ms(self) -> int | None:
        """When `TransactionCoordinator.expire` has something to do."""
        return self.deadline_ms

    def check_prepared(self) -> PreparedValue:
        """The prepared transaction whose token the id is.

        Raises:
            TransactionalIdNotFound: there is none.
        """
        if self.prepared is None:
            raise TransactionalIdNotFound(
                f"prepared transaction {self.name!r} does not exist, or its outcome has expired",
                hint="list prepared transactions with `logcluster txn ls --prepared`",
            )
        return self.prepared

    def check_undecided(self) -> None:
        """Check that records wait here for a decision.

        Raises:
            TransactionalIdNotFound: there never were any.
            InvalidTransactionState: it was decided; says how.
        """
        outcome = self.check_prepared().outcome
        if outcome is not None:
            done = "committed" if outcome == "commit" else "aborted"
            raise InvalidTransactionState(f"the prepared transaction was already {done}", outcome=outcome)

    def decide(self, outcome: Outcome, wall_ms: int) -> tuple[TransactionRecord, ...]:
        """Records by which it is decided what becomes of what was put aside; none when nothing waits for that."""
        if self.prepared is None or self.prepared.outcome is not None:
            return ()
        decided = self.prepared._replace(outcome=outcome, changed_ms=wall_ms)
        return PreparedRecord(self.name, decided), ContentRecord(self.name, None)

    def is_at_rest(self) -> bool:
        """Without an open transaction nothing happens by itself, but for its end, for which there is a sweep."""
        return self.open is None

    def wait_until(self, deadline_ms: int) -> None:
        """Look at it again then."""
        self.deadline_ms = deadline_ms

    def check(self) -> None:
        """Check everything that must hold.

        Raises:
            InvariantViolation: something does not.
        """
        value, transaction = self.value, self.open
        invariant(
            self.is_undecided == (self.content is not None),
            "prepared records must be stored exactly while the outcome is undecided",
            transactional_id=self.name,
        )
        if value is None:
            invariant(
                transaction is None,
                "a transaction must belong to an existing transactional id",
                transactional_id=self.name,
            )
            return
        facts = {"transactional_id": self.name, "value": value, "open": transaction}
        invariant(
            0 <= value.producer.producer_epoch <= TRANSACTION_EPOCH_MAX + 1,
            "the producer epoch must fit into a marker",
            **facts,
        )
        invariant(
            value.first_epoch <= value.producer.producer_epoch,
            "the producer epoch must not be below the instance's first epoch",
            **facts,
        )
        if transaction is None:
            return
        invariant(bool(transaction.participant_count), "a transaction must have at least one participant", **facts)
        if transaction.state == "ongoing":
            invariant(
                transaction.producer == value.producer,
                "an ongoing transaction must have the current producer epoch",
                **facts,
            )
        else:
            invariant(
                transaction.producer != value.producer,
                "an ended transaction must not have the current producer epoch",
                **facts,
            )
        if transaction.continues:
            producer_id, producer_epoch, _ = transaction.producer
            invariant(
                value.producer == (producer_id, producer_epoch + 1, 0),
                "a continued transaction must be followed by the next producer epoch",
                **facts,
            )
            invariant(
                transaction.state != "ongoing" and not transaction.groups,
                "a continued transaction must have ended and have no groups",
                **facts,
            )


def check_transactional_id(name: str) -> None:
    """Check that a transactional id may be called `name`.

    Raises:
        InvalidRequest: it is empty, longer than 255 bytes of UTF-8, or has characters that cannot be printed.
    """
    if not name:
        raise InvalidRequest("the transactional id must not be empty")
    if not name.isprintable():
        raise InvalidRequest(f"transactional id {name!r} contains invalid characters")
    size_bytes = len(name.encode())
    if size_bytes > TRANSACTIONAL_ID_BYTES_MAX:
        raise InvalidRequest(
            f"the transactional id has {size_bytes} bytes, but the limit is {TRANSACTIONAL_ID_BYTES_MAX}"
        )
