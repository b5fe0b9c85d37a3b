"""The queue values that brokers exchange: a queue partition, its stored state and its policy.

A queue is a group on a topic. Its workers share the partitions and settle each record individually.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from logcluster.model.finished_offsets import NOTHING_FINISHED, FinishedOffsets, TakenAhead
from logcluster.model.ids import TopicId
from logcluster.model.transactions import TransactionIdentity

SettlementKind = Literal["accept", "release", "reject", "renew"]
QueueOrder = Literal["none", "key"]
EndReason = Literal["rejected", "failed", "expired", "operator", "overflow"]
"""Why a record goes to the dead letters. "operator": it was given up by hand; "overflow": the queue was too long."""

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
    and `"in-flight-limit"` result from the queue's own policy. `"open-transaction"` lasts until a producer ends its
    transaction, and `"added-partitions"` until other partitions have finished their earlier records. `"log-pinned"`
    does not stop deliveries: an old unfinished record prevents the deletion of finished ones.
    """
    message: str
    """An explanation for people."""
    hint: str
    """What an operator can do."""

    @property
    def is_fault(self) -> bool:
        """Whether the stall is a fault, which makes the cluster unhealthy."""
        return self.reason in FAULT_STALLS


class LongDelivery(NamedTuple):
    """A delivery that has lasted for at least 15 minutes, and that no time limit will end."""

    offset: int
    """The record's offset."""
    held_ms: int
    """How long the worker has held the record, in milliseconds."""
    session_id: str
    """The id of the worker. Empty if it has not named itself."""
    client_id: str
    """The client id of the worker, or the process of a Go, TypeScript or Java worker."""


LeaseOutcome = Literal["done", "finished", "expired", "too-long", "invalid"]
"""The result for one receipt.

- `finished`: the record had already been deleted, purged or dead-lettered.
- `expired`: the lease has ended, and nothing was changed.
- `too-long`: the lease would last longer than `LEASE_MS_MAX`.
- `invalid`: this queue has not issued the receipt.
"""
LateDelete = Literal["never", "if-free", "always"]
"""Whether the receipt of an ended lease deletes its record: never, if nobody holds it, or also under a later lease."""


class LeaseCounts(NamedTuple):
    """The unfinished records of a queue."""

    visible: int
    in_flight: int
    delayed: int


class QueuePartitionKey(NamedTuple):
    """One group on one partition."""

    group: str
    topic_id: TopicId
    partition: int


class LeaseTerm(NamedTuple):
    """The stored terms of a lease, by the wall clock.

    Attributes:
        duration_ms: the time from its start or its last change to `until_ms`.
        attempt: a hash of the ID of the request that started it; 0 if that had none.
    """

    started_ms: int
    until_ms: int
    duration_ms: int
    attempt: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRecordState:
    """The delivery history of an unfinished record.

    Attributes:
        failure_count: deliveries that failed or whose worker was lost.
        lost_count: the failures in which the worker was lost or the lock expired.
        returned_count: deliveries that the worker returned without a failure.
        refused_delivery: the last delivery that its worker released or rejected; 0 if none.
        not_before_ms: the earliest time of the next delivery, by the wall clock.
        delay_ms: the length of the delay that ends then; 0 if unknown or none.
        key_hash: None for a record without a key.
        first_delivered_ms: the time of the first delivery, by the wall clock.
        end_reason: why delivery ended; set while the record is being dead-lettered or waits for an operator.
        expires_at_ms: the expiry time by the wall clock; 0 if the record does not expire.
        transaction: the transaction whose commit accepts the record.
        is_rejected_on_commit: that commit rejects it instead.
        traceback: of the failure that ended the record; empty while it is still retried.
        priority: from the record's header; 0 if the queue ignored priorities when it began to track the record.
        lease: set while the record is leased. `delivery_count` does not include that delivery.
        owed_to: the targets that still lack a routed record; empty if they are unknown.
        is_partly_routed: another target has stored the record.
        page: if set, this is no record but a page of parked ones; see `core.queues.pages`.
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
    traceback: str = ""
    priority: int = 0
    lease: LeaseTerm | None = None
    owed_to: tuple[str, ...] = ()
    is_partly_routed: bool = False
    page: bytes = b""
    is_rejected_on_commit: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterBatch:
    """A batch that is being copied to the dead-letter topic. Its sequence makes a retry idempotent.

    Attributes:
        offsets: the original offsets. If empty, the next batch uses this sequence.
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
    """The progress of a queue in one partition.

    Attributes:
        start_offset: all earlier records are finished, except those that have a `QueueRecordState`.
        finished: the finished records after it, except those that have a `QueueRecordState`.
        rejected_offsets: the most recent records that finished without being accepted.
        taken_ahead: further records that are finished, because their priority let them overtake others.
        session_count: the number of sessions when this was written.
        first_partition_count: the partition count of the topic when the queue was created; 0 if unknown.
        started_ms: when the queue began at `latest` in its first partition; 0 if it did not, or that is unknown.
        reserved_offset: records below it may have been in flight; see `core.queues.relayed`.
        had_consumer: a consumer of the relay has subscribed at some time.
        leases: further tracked records, which are in their first lease; see `core.queues.lease_runs`.
        lease_key: the secret that signs receipts; empty if there has been no lease.
        message_ttl_ms: the topic's time to live on which the stored expiry times are based; 0 if there is none or it
            is unknown, and -1 while they are being changed.
        is_ordered: the latest workers received the records in the order of their keys.
        is_restored: the queue has been restored, and its length limit has not been applied since.
        author: the user who has last consumed, on whose behalf dead letters are copied; see `model.authors`.
    """

    start_offset: int
    finished: FinishedOffsets = NOTHING_FINISHED
    rejected_offsets: tuple[int, ...] = ()
    session_count: int = 0
    dead_letters: DeadLetterBatch | None = None
    first_partition_count: int = 0
    started_ms: int = 0
    taken_ahead: TakenAhead | None = None
    reserved_offset: int = 0
    had_consumer: bool = False
    leases: bytes = b""
    lease_key: bytes = field(default=b"", repr=False)
    message_ttl_ms: int = 0
    is_ordered: bool = False
    is_restored: bool = False
    author: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStateChange:
    """One write of a queue's state."""

    progress: QueueProgress
    records: tuple[QueueRecordState, ...] = ()
    """New, or changed."""
    removed_offsets: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredQueue:
    """The stored state of a queue, as it was read.

    Attributes:
        version: the version that was read; the next write increments it.
        progress: None if nothing has been written yet.
    """

    version: int = 0
    progress: QueueProgress | None = None
    records: tuple[QueueRecordState, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePolicy:
    """The delivery and retry policy of a group's queues, derived from the group's settings.

    Attributes:
        failure_count_limit: the number of failures after which `end_action` applies.
        retry_delays_ms: the delay after each failure; the last one repeats. None selects exponential backoff.
        retry_backoff_ms: the first exponential delay, which doubles with each failure.
        retry_backoff_max_ms: the longest exponential delay.
        retry_jitter: the maximum fraction of a delay that is added at random.
        errors: a delay in milliseconds, or "reject", by error name.
        end_action: "block" stops delivery from the partition at the failed record until an operator decides.
        dead_letter_topic: by default `dlq.GROUP`.
        expired_action: the action for records that outlive their time to live or the topic's retention.
        lock_duration_ms: how long an acquired record stays locked.
        time_limit_ms: how long a delivery may last, whatever its renewals; 0 means no limit.
        in_flight_count_max: the maximum number of acquired records per partition.
        start: where a new queue starts. Partitions that are added later start at their first record.
        redelivery: "plain" makes a failed record available at once, without a delay or isolation.
        priority_max: the highest priority that is distinguished; 0 ignores priorities.
        is_ordered: records are ordered by key, whatever the workers ask for.
        default_priority: of a record that has none. It is not a setting, because the stored progress depends on it.
        returns_failed: a record that has reached a failure limit returns to the queue instead of becoming a dead
            letter. It is not a setting: it holds for an SQS or MNS queue that has no dead-letter queue.
    """

    failure_count_limit: int = 16
    retry_delays_ms: tuple[int, ...] = ()
    retry_backoff_ms: int = 1_000
    retry_backoff_max_ms: int = 10 * 60 * 1000
    retry_jitter: float = 0.2
    errors: Mapping[str, int | Literal["reject"]] = field(default_factory=dict)
    end_action: Literal["dead-letter", "drop", "block", "route"] = "dead-letter"
    dead_letter_topic: str = ""
    expired_action: Literal["dead-letter", "drop", "route"] = "dead-letter"
    lock_duration_ms: int = 30_000
    time_limit_ms: int = 0
    in_flight_count_max: int = 10_000
    start: Literal["earliest", "latest"] = "earliest"
    is_paused: bool = False
    redelivery: Literal["backoff", "plain"] = "backoff"
    priority_max: int = 0
    is_ordered: bool = False
    default_priority: int = 0
    returns_failed: bool = False
