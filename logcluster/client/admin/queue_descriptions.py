"""The result types of `QueueAdmin`, and their conversion from protobuf."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from logcluster.client.records import ConsumerRecord
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.model.queue_names import QueueName
from logcluster.model.queues import LongDelivery, QueueStall
from logcluster.model.routing.entries import QueueCounts
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster.wire.queue_stalls import stall_from_message

QueueState = Literal["blocked", "stalled", "unknown", "no-workers", "working", "idle"]
Decision = Literal["retry", "dead-letter", "drop"]
"""An operator's decision about a record: deliver it immediately, dead-letter it, or mark it as finished."""
DECISIONS: Final[Mapping[Decision, pb.QueueDecision.ValueType]] = {
    "retry": pb.QUEUE_DECISION_RETRY,
    "dead-letter": pb.QUEUE_DECISION_DEAD_LETTER,
    "drop": pb.QUEUE_DECISION_DROP,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueListing:
    """A queue: a group and a topic from which its workers have received records."""

    group: str
    """The group name."""
    topic: str
    """The topic name."""
    partitions: tuple[int, ...]
    """The partitions for which the queue has state."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePartitionFacts:
    """The state of a queue in one partition, as reported by the leader."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    start_offset: int
    """All records before this offset are finished, except those that await redelivery."""
    end_offset: int
    """The offset after the last record that the queue can deliver."""
    depth: int
    """The number of unfinished records, including in-flight, delayed, archiving and blocked ones."""
    in_flight_count: int
    """The number of records that workers hold."""
    delayed_count: int
    """The number of records that are waiting for a retry."""
    archiving_count: int
    """The number of records that are being copied to the dead-letter topic."""
    blocked_offset: int | None
    """The record that blocks the partition until an operator decides about it, or `None`."""
    oldest_timestamp_ms: int | None
    """The timestamp of the oldest unfinished record, in milliseconds since 1970, or `None` if there is none."""
    leader_id: int
    """The broker id of the leader."""
    stall: QueueStall | None = None
    """Why the queue makes no progress in this partition, or `None` if it is not stalled."""
    has_receivers: bool = False
    """Whether a receiver without a session, such as an SQS client, has asked for records in the last minute."""
    consumer_count: int | None = None
    """The consumers of an AMQP queue, including its other workers. `None` if no AMQP client is attached."""
    is_paused: bool = False
    """Whether `queue.paused` stops deliveries."""
    long_delivery: LongDelivery | None = None
    """The longest delivery, if it has lasted for 15 minutes and neither the queue nor its worker has a time limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSessionFacts:
    """A queue worker."""

    session_id: str
    """The id by which the brokers know the worker."""
    client_id: str
    """The client id, which for Python is `PROGRAM@HOST:PID`, or the process of a Go, TypeScript or Java worker."""
    host: str
    """The address of the worker."""
    order: str
    """The ordering mode, `"key"` or `"none"`."""
    in_flight_count: int
    """The number of records that the worker holds."""
    broker_ids: tuple[int, ...]
    """The brokers from which the worker receives records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFacts:
    """The state of all queues of a group. The totals cover only `partitions`."""

    group: str
    """The group name."""
    partitions: tuple[QueuePartitionFacts, ...]
    """The state of each partition, sorted by topic and number."""
    sessions: tuple[QueueSessionFacts, ...]
    """The workers."""
    failures: Mapping[TopicPartition, LogClusterError] = field(default_factory=dict)
    """The error for each partition whose state could not be retrieved."""
    hidden_partition_count: int = 0
    """The number of partitions omitted because the caller is not authorized to describe their topics."""
    offline_coordinator_count: int = 0
    """The number of offline partitions of `__queue_state`. If positive, the group may have further topics."""
    name: QueueName | None = None
    """The queue's name, if `describe` was called with it."""

    @property
    def title(self) -> str:
        """The name that the queue's clients use, or else the group's."""
        return str(self.name or self.group)

    @property
    def consumer_count(self) -> int:
        """The number of workers and AMQP consumers. Receivers without a session cannot be counted."""
        counts = [one.consumer_count for one in self.partitions if one.consumer_count is not None]
        return max(counts, default=len(self.sessions))

    @property
    def has_receivers(self) -> bool:
        """Whether a receiver without a session holds records, or has asked for some in the last minute."""
        is_held = bool(self.in_flight_count) and not self.consumer_count
        return is_held or any(partition.has_receivers for partition in self.partitions)

    @property
    def is_paused(self) -> bool:
        """Whether `queue.paused` stops deliveries."""
        return any(partition.is_paused for partition in self.partitions)

    @property
    def state(self) -> QueueState:
        """`blocked`, `stalled`, `unknown`, `no-workers` (although records wait), `working` or `idle`."""
        if self.blocked:
            return "blocked"
        if any(stall.reason != "blocked" for stall in self.stalls):
            return "stalled"
        if self.failures or not self.partitions:
            return "unknown"
        if not self.depth:
            return "idle"
        return "no-workers" if self.lacks_workers else "working"

    @property
    def is_cloud_queue(self) -> bool:
        """Whether the names are those of an SQS or MNS queue. Its receivers are not among `sessions`."""
        return self.group.startswith(TOPIC_PREFIX) and {partition.topic for partition in self.partitions} == {
            self.group
        }

    @property
    def lacks_workers(self) -> bool:
        """Whether there are unfinished records, but no workers, consumers or receivers."""
        return bool(self.depth) and not (self.consumer_count or self.has_receivers)

    @property
    def depth(self) -> int:
        """The total number of unfinished records."""
        return sum(partition.depth for partition in self.partitions)

    @property
    def in_flight_count(self) -> int:
        """The total number of records that workers hold."""
        return sum(partition.in_flight_count for partition in self.partitions)

    @property
    def delayed_count(self) -> int:
        """The total number of records that are waiting for a retry."""
        return sum(partition.delayed_count for partition in self.partitions)

    @property
    def archiving_count(self) -> int:
        """The total number of records that are being copied to the dead-letter topic."""
        return sum(partition.archiving_count for partition in self.partitions)

    @property
    def oldest_timestamp_ms(self) -> int | None:
        """The timestamp of the oldest unfinished record, in milliseconds since 1970, or `None`."""
        times = [partition.oldest_timestamp_ms for partition in self.partitions]
        return min([time_ms for time_ms in times if time_ms is not None], default=None)

    @property
    def stalls(self) -> tuple[QueueStall, ...]:
        """The reason for each stalled partition."""
        return tuple([partition.stall for partition in self.partitions if partition.stall is not None])

    @property
    def blocked(self) -> tuple[QueuePartitionFacts, ...]:
        """The partitions that are waiting for an operator's decision."""
        return tuple([partition for partition in self.partitions if partition.blocked_offset is not None])


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedRecord:
    """An unfinished record of a queue, as returned by `QueueAdmin.peek`."""

    record: ConsumerRecord
    """The record."""
    state: str
    """The delivery state.

    One of `"available"` (possibly waiting for an earlier record with the same key), `"in_flight"`, `"delayed"`,
    `"archiving"` (being dead-lettered) and `"blocked"` (waiting for an operator's decision).
    """
    delivery_count: int
    """How many times the record has been delivered."""
    failure_count: int
    """How many deliveries have failed."""
    last_reason: str
    """The reason for the most recent failure. Empty if the record has not failed."""
    not_before_ms: int | None
    """When a delayed record will be delivered, in milliseconds since 1970; otherwise `None`."""
    session_id: str | None
    """The worker that holds the record, if any."""


def partition_facts(item: pb.QueuePartitionDescription) -> QueuePartitionFacts:
    """Read a description off the wire."""
    long = item.long_delivery
    return QueuePartitionFacts(
        topic=item.topic,
        partition=item.partition,
        start_offset=item.start_offset,
        end_offset=item.end_offset,
        depth=item.depth,
        in_flight_count=item.in_flight_count,
        delayed_count=item.delayed_count,
        archiving_count=item.archiving_count,
        blocked_offset=item.blocked_offset if item.HasField("blocked_offset") else None,
        oldest_timestamp_ms=item.oldest_timestamp_ms or None,
        leader_id=item.leader_id,
        stall=stall_from_message(item.stall) if item.HasField("stall") else None,
        is_paused=item.is_paused,
        has_receivers=item.has_receivers,
        consumer_count=item.consumer_count if item.HasField("consumer_count") else None,
        long_delivery=LongDelivery(long.offset, long.held_ms, long.session_id, long.client_id)
        if long.held_ms
        else None,
    )


def exclusive_facts(counts: QueueCounts) -> QueuePartitionFacts:
    """Describe an exclusive AMQP queue as a partition without a topic, offsets or a leader."""
    return QueuePartitionFacts(
        topic="",
        partition=0,
        start_offset=0,
        end_offset=0,
        depth=counts.ready_count + counts.unacknowledged_count,
        in_flight_count=counts.unacknowledged_count,
        delayed_count=0,
        archiving_count=0,
        blocked_offset=None,
        oldest_timestamp_ms=None,
        leader_id=-1,
        consumer_count=counts.consumer_count,
    )


def join_sessions(answers: Mapping[int, pb.DescribeQueueResponse]) -> tuple[QueueSessionFacts, ...]:
    """A worker has a session with each broker, all with the same id.

    Args:
        answers: by broker.
    """
    found: dict[str, list[tuple[int, pb.QueueSessionDescription]]] = {}
    for broker_id, answer in sorted(answers.items()):
        for item in answer.sessions:
            found.setdefault(item.session_id, []).append((broker_id, item))
    return tuple(
        [
            QueueSessionFacts(
                session_id=session_id,
                client_id=parts[0][1].client_id,
                host=next((item.host for _, item in parts if item.host), ""),
                order="key" if parts[0][1].order == pb.QUEUE_ORDER_KEY else "none",
                in_flight_count=sum(item.in_flight_count for _, item in parts),
                broker_ids=tuple([broker_id for broker_id, _ in parts]),
            )
            for session_id, parts in sorted(found.items())
        ]
    )


def queued_record(topic: str, partition: int, item: pb.QueuedRecord) -> QueuedRecord:
    """Read a record off the wire."""
    record = item.record
    return QueuedRecord(
        record=ConsumerRecord(
            topic,
            partition,
            record.offset,
            record.timestamp_ms,
            record.key if record.HasField("key") else None,
            record.value if record.HasField("value") else None,
            [(header.key, header.value if header.HasField("value") else None) for header in record.headers],
        ),
        state=item.state,
        delivery_count=item.delivery_count,
        failure_count=item.failure_count,
        last_reason=item.last_reason,
        not_before_ms=item.not_before_ms or None,
        session_id=item.session_id or None,
    )
