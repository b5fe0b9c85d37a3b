"""What brokers say of queues among themselves: a queue in one partition, and its state as it is kept.

A queue is a group on a topic; its workers share partitions and settle each record on its own.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from logcluster.model.finished_offsets import NOTHING_FINISHED, FinishedOffsets
from logcluster.model.ids import TopicId
from logcluster.model.transactions import TransactionIdentity

SettlementKind = Literal["accept", "release", "reject", "renew"]
QueueOrder = Literal["none", "key"]
EndReason = Literal["rejected", "failed", "expired", "operator"]
"""Why a record goes to the dead letters; the last one: somebody gave it up by hand."""

FAULT_STALLS: Final = frozenset({"state-unavailable", "read-failed", "dead-letters", "retry-limit"})
"""The reasons of stalls that make a cluster unhealthy. The others follow from the queue's own policy."""


class QueueStall(NamedTuple):
    """The reason why a queue makes no progress in one partition."""

    group: str
    """The group name."""
    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    reason: str
    """The type of the stall. Later versions may add more types.

    The faults are `"state-unavailable"`, `"read-failed"`, `"dead-letters"` and `"retry-limit"`. The types `"blocked"`
    and `"in-flight-limit"` result from the queue's own policy.
    """
    message: str
    """An explanation for people."""
    hint: str
    """What an operator can do."""

    @property
    def is_fault(self) -> bool:
        """Whether the stall is a fault, which makes the cluster unhealthy."""
        return self.reason in FAULT_STALLS


class QueuePartitionKey(NamedTuple):
    """One group on one partition."""

    group: str
    topic_id: TopicId
    partition: int


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRecordState:
    """An unfinished record that has a history.

    Attributes:
        failure_count: deliveries that ended with a failure, or with a worker that was lost.
        lost_count: how many of those with a worker that was lost, or that let the lock run out.
        returned_count: deliveries that ended with a worker that did not want it.
        refused_delivery: the last delivery that its worker released or rejected; 0: none.
        not_before_ms: wall clock.
        delay_ms: how long before that the delay began; 0: not known, or there is none.
        key_hash: None for a record without a key.
        first_delivered_ms: wall clock.
        end_reason: set when it has ended so, and is on its way to the dead letters or waits for an operator.
        expires_at_ms: wall clock; 0: it lives for ever.
        transaction: it is accepted when this one is committed.
    """

    offset: int
    delivery_count: int = 0
    failure_count: int = 0
    lost_count: int = 0
    returned_count: int = 0
    refused_delivery: int = 0
    not_before_ms: int = 0
    delay_ms: int = 0
    key_hash: int | None = None
    last_reason: str = ""
    first_delivered_ms: int = 0
    end_reason: EndReason | None = None
    expires_at_ms: int = 0
    transaction: TransactionIdentity | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterBatch:
    """What is being copied to the dead letters. Sent again with the same sequence, it is there once.

    Attributes:
        offsets: none: the next batch has this sequence.
    """

    producer_id: int
    producer_epoch: int
    base_sequence: int
    topic: str
    topic_id: TopicId
    partition: int
    offsets: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueProgress:
    """How far a queue has come in a partition.

    Attributes:
        start_offset: everything below is finished, but for what has a `QueueRecordState`.
        finished: those above it, but for what has a `QueueRecordState`.
        rejected_offsets: the last ones that ended otherwise than accepted.
        session_count: when this was written.
        first_partition_count: how many partitions the topic had when the queue began; 0: unknown.
        idle_since_ms: wall clock; since when the queue has had no worker. 0: it has one, or the time is unknown.
        idle_expired_count: records that have expired into the dead letters since then.
    """

    start_offset: int
    finished: FinishedOffsets = NOTHING_FINISHED
    rejected_offsets: tuple[int, ...] = ()
    session_count: int = 0
    dead_letters: DeadLetterBatch | None = None
    first_partition_count: int = 0
    idle_since_ms: int = 0
    idle_expired_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStateChange:
    """One write of a queue's state."""

    progress: QueueProgress
    records: tuple[QueueRecordState, ...] = ()
    """New, or changed."""
    removed_offsets: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredQueue:
    """The state of a queue as it was read.

    Attributes:
        version: of this read; the next write has one more.
        progress: None: nothing was written yet.
    """

    version: int = 0
    progress: QueueProgress | None = None
    records: tuple[QueueRecordState, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePolicy:
    """How a group's queues deliver, and what becomes of records that fail; made of the group's settings.

    Attributes:
        failure_count_limit: a record that failed so often ends as `end_action` says.
        retry_delays_ms: after the first failure, the second, ...; the last one stays. None: exponential ones.
        retry_backoff_ms, retry_backoff_max_ms: the first exponential delay, which doubles, and the longest.
        retry_jitter: up to which part of a delay is added to it by chance.
        errors: by the name of an error, a delay in milliseconds, or "reject".
        end_action: "block" stops handing out the partition's records at this one until an operator decides.
        dead_letter_topic: by default `dlq.GROUP`.
        expired_action: for records whose time to live, or whose topic's retention, is over.
        idle_expired_count_max: without workers, at most this many records of a partition expire into the dead letters.
        lock_duration_ms: of an acquired record.
        in_flight_count_max: of one partition.
        start: where a new queue begins. Partitions that are added later begin at their first record.
    """

    failure_count_limit: int = 16
    retry_delays_ms: tuple[int, ...] = ()
    retry_backoff_ms: int = 1_000
    retry_backoff_max_ms: int = 10 * 60 * 1000
    retry_jitter: float = 0.2
    errors: Mapping[str, int | Literal["reject"]] = field(default_factory=dict)
    end_action: Literal["dead-letter", "drop", "block"] = "dead-letter"
    dead_letter_topic: str = ""
    expired_action: Literal["dead-letter", "drop"] = "dead-letter"
    idle_expired_count_max: int = 10_000
    lock_duration_ms: int = 30_000
    in_flight_count_max: int = 10_000
    start: Literal["earliest", "latest"] = "earliest"
    is_paused: bool = False
