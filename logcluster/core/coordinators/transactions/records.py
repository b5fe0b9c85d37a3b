"""What the state of a transactional id is made of: values without behaviour. `value=None` removes the key.

The first stays: who uses the id, and how its last transaction ended. The second is there only while a transaction is
open or being ended, so that ids at rest cost a new leadership nothing. The others are of ids that are the token of a
prepared transaction.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome

OpenState = Literal["ongoing", "committing", "aborting"]
EndCause = Literal["producer", "timeout", "instance", "operator", "decision"]
"""Who ended a transaction: its producer; or the coordinator, because of its age, of a new instance, of an operator, of
a decision about what had been prepared."""

OPEN_STATES: Final[tuple[OpenState, ...]] = ("ongoing", "committing", "aborting")
ENDING: Final[dict[Outcome, OpenState]] = {"commit": "committing", "abort": "aborting"}


class ProducerKey(NamedTuple):
    """What a transaction is called; no two are called the same.

    Attributes:
        number: see `TransactionIdentity`; begins at 0 with every producer epoch.
    """

    producer_id: int
    producer_epoch: int
    number: int = 0

    def is_of(self, producer: ProducerKey) -> bool:
        """Do both have the same producer epoch?"""
        return self[:2] == producer[:2]


class EndedTransaction(NamedTuple):
    """How a transaction ended; a repeated request is answered from it."""

    producer: ProducerKey
    outcome: Outcome
    cause: EndCause
    following: ProducerKey
    """Of the transaction after it, as its producer is told."""


class IdValue(NamedTuple):
    """Who uses a transactional id. Times in milliseconds.

    Attributes:
        producer: of the transaction that is open, or comes next; nothing else is accepted.
        first_epoch: the first one that this instance was given, under this producer id; what is below is fenced.
        instance_id: chosen by the producer, a new one for every life.
        previous_instance_id: whom it took over from; a request of that one which comes late takes nothing back.
        used_ms: wall clock.
    """

    producer: ProducerKey
    first_epoch: int
    instance_id: str
    previous_instance_id: str
    timeout_ms: int
    used_ms: int
    last: EndedTransaction | None


class OpenValue(NamedTuple):
    """A transaction with participants, until each of them has been told how it ended.

    Attributes:
        partitions, groups, queues: sorted.
        began_ms: wall clock.
        continues: it is ended, and the next one may have begun in its partitions without the coordinator's hearing of
            it.
        keeps_epoch: it is ended, and its producer goes on with the same epoch.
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


class IdRecord(NamedTuple):
    """A transactional id as it is from now on."""

    transactional_id: str
    value: IdValue | None


class OpenRecord(NamedTuple):
    """The transaction of an id as it is from now on; None: none is open, and the last one is ended everywhere."""

    transactional_id: str
    value: OpenValue | None


class PreparedValue(NamedTuple):
    """Records that were put aside, and what became of them. Times of the wall clock.

    Attributes:
        outcome: None: nobody has decided yet.
        size_bytes: of the records.
        asked_count: how often a client was asked.
        changed_ms: when it was prepared, asked about or decided last.
        topic_sizes: bytes by topic, for storage quotas; empty if release 0.2.0 wrote the value.
    """

    outcome: Outcome | None
    prepared_ms: int
    record_count: int
    size_bytes: int
    asked_count: int
    changed_ms: int
    topic_sizes: tuple[tuple[str, int], ...] = ()


class PreparedRecord(NamedTuple):
    """A prepared transaction as it is from now on."""

    transactional_id: str
    value: PreparedValue | None


class ContentRecord(NamedTuple):
    """The records that were put aside, as the client gave them; None: it is decided."""

    transactional_id: str
    value: bytes | None


TransactionRecord = IdRecord | OpenRecord | PreparedRecord | ContentRecord
