"""The records of a transactional id's state, as plain values. `value=None` removes the key.

`IdRecord` is permanent, and holds the current producer and the outcome of its last transaction. `OpenRecord` exists
only while a transaction is open or completing, so idle ids cost a new leader nothing. The other records belong to ids
that are the token of a prepared transaction.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, Refusals

OpenState = Literal["ongoing", "committing", "aborting"]
EndCause = Literal["producer", "timeout", "instance", "operator", "decision", "refusal"]
"""Who ended a transaction: its producer; or the coordinator, because of its age, of a new instance, of an operator, of
a decision about what had been prepared, or of a refused batch."""

OPEN_STATES: Final[tuple[OpenState, ...]] = ("ongoing", "committing", "aborting")
ENDING: Final[dict[Outcome, OpenState]] = {"commit": "committing", "abort": "aborting"}


class ProducerKey(NamedTuple):
    """The unique identity of a transaction.

    Attributes:
        number: see `TransactionIdentity`. It starts at 0 in every producer epoch.
    """

    producer_id: int
    producer_epoch: int
    number: int = 0

    def is_of(self, producer: ProducerKey) -> bool:
        """Do both have the same producer epoch?"""
        return self[:2] == producer[:2]


class EndedTransaction(NamedTuple):
    """The outcome of a transaction, which is used to respond to a retried request."""

    producer: ProducerKey
    outcome: Outcome
    cause: EndCause
    following: ProducerKey
    """Of the transaction after it, as its producer is told."""


class IdValue(NamedTuple):
    """The producer that uses a transactional id. Times are in milliseconds.

    Attributes:
        producer: identifies the open or next transaction. No other is accepted.
        first_epoch: the first epoch of this instance under this producer ID. Lower epochs are fenced.
        instance_id: chosen by the producer, and new for each of its lifetimes.
        previous_instance_id: the instance that it replaced. A late request from that instance has no effect.
        used_ms: the wall-clock time of the last use.
        refusals: of the transaction that `producer` identifies.
    """

    producer: ProducerKey
    first_epoch: int
    instance_id: str
    previous_instance_id: str
    timeout_ms: int
    used_ms: int
    last: EndedTransaction | None
    principal: str = ""
    refusals: Refusals | None = None


class OpenValue(NamedTuple):
    """A transaction with participants. It exists until each of them has been notified of the outcome.

    Attributes:
        partitions, groups, queues: the participants, sorted.
        began_ms: the wall-clock time of its start.
        continues: it has ended, and the next one may have started in its partitions without the coordinator's
        knowledge. keeps_epoch: it has ended, and its producer continues with the same epoch.
    """

    state: OpenState
    producer: ProducerKey
    partitions: tuple[TopicIdPartition, ...]
    groups: tuple[str, ...]
    began_ms: int
    continues: bool = False
    queues: tuple[QueuePartitionKey, ...] = ()
    keeps_epoch: bool = False

    @property
    def participant_count(self) -> int:
        """How many have to be told how it ends."""
        return len(self.partitions) + len(self.groups) + len(self.queues)

    @property
    def size_bytes(self) -> int:
        """An estimate of the memory that it takes, together with its transactional id."""
        return 1_500 + 150 * len(self.partitions) + 400 * (len(self.groups) + len(self.queues))


class IdRecord(NamedTuple):
    """The new state of a transactional id."""

    transactional_id: str
    value: IdValue | None


class OpenRecord(NamedTuple):
    """The new state of an id's transaction. None means that none is open and the last one has completed everywhere."""

    transactional_id: str
    value: OpenValue | None


class PreparedValue(NamedTuple):
    """The state of a prepared transaction. Times are wall-clock times.

    Attributes:
        outcome: None while it is undecided.
        size_bytes: the size of its records.
        asked_count: the number of check-backs so far.
        changed_ms: when it was last prepared, checked back or decided.
        topic_sizes: bytes by topic, for storage quotas; empty if release 0.2.0 wrote the value.
        user: who is charged for it while it is undecided.
    """

    outcome: Outcome | None
    prepared_ms: int
    record_count: int
    size_bytes: int
    asked_count: int
    changed_ms: int
    topic_sizes: tuple[tuple[str, int], ...] = ()
    user: str = ""


class PreparedRecord(NamedTuple):
    """The new state of a prepared transaction."""

    transactional_id: str
    value: PreparedValue | None


class ContentRecord(NamedTuple):
    """The records of a prepared transaction, as the client sent them; None once it is decided."""

    transactional_id: str
    value: bytes | None


TransactionRecord = IdRecord | OpenRecord | PreparedRecord | ContentRecord
