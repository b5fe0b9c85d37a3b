"""What the administration of queues returns, and how it is read off the wire; see `queue_admin`.

Plain values. Times are milliseconds since 1970.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.model.queues import QueueStall
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb
from logcluster.wire.queue_stalls import stall_from_message

Decision = Literal["retry", "dead-letter", "drop"]
"""What becomes of a record: it is delivered at once, goes to the dead letters, or is finished as it is."""
DECISIONS: Final[Mapping[Decision, pb.QueueDecision.ValueType]] = {
    "retry": pb.QUEUE_DECISION_RETRY,
    "dead-letter": pb.QUEUE_DECISION_DEAD_LETTER,
    "drop": pb.QUEUE_DECISION_DROP,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueListing:
    """A queue: a group, and a topic that its workers have taken records of."""

    group: str
    topic: str
    partitions: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePartitionFacts:
    """A queue in one partition, as its leader sees it."""

    topic: str
    partition: int
    start_offset: int
    """Everything below is finished, but for what waits to be delivered again."""
    end_offset: int
    depth: int
    """Unfinished records; those of the next four are among them."""
    in_flight_count: int
    delayed_count: int
    archiving_count: int
    """On their way to the dead letters."""
    blocked_offset: int | None
    """Nothing is handed out until somebody decides about this record; None: it is."""
    oldest_timestamp_ms: int | None
    """None: there is no unfinished record."""
    leader_id: int
    stall: QueueStall | None = None
    """Why the queue makes no progress here; None: nothing holds it up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSessionFacts:
    """A worker, with all brokers that it takes records of."""

    session_id: str
    client_id: str
    host: str
    order: str
    """"key" or "none"."""
    in_flight_count: int
    broker_ids: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFacts:
    """All queues of a group."""

    group: str
    partitions: tuple[QueuePartitionFacts, ...]
    """By topic and number."""
    sessions: tuple[QueueSessionFacts, ...]
    failures: Mapping[TopicPartition, LogClusterError] = field(default_factory=dict)
    """Partitions with a queue of which nobody could say how it is; they are in no sum."""
    hidden_partition_count: int = 0
    """Partitions that are left out, also of the sums, because the caller may not describe their topics."""

    @property
    def depth(self) -> int:
        return sum(partition.depth for partition in self.partitions)

    @property
    def in_flight_count(self) -> int:
        return sum(partition.in_flight_count for partition in self.partitions)

    @property
    def delayed_count(self) -> int:
        return sum(partition.delayed_count for partition in self.partitions)

    @property
    def archiving_count(self) -> int:
        return sum(partition.archiving_count for partition in self.partitions)

    @property
    def oldest_timestamp_ms(self) -> int | None:
        times = [partition.oldest_timestamp_ms for partition in self.partitions]
        return min([time_ms for time_ms in times if time_ms is not None], default=None)

    @property
    def stalls(self) -> tuple[QueueStall, ...]:
        """Why the queue makes no progress, for each partition in which it does not."""
        return tuple([partition.stall for partition in self.partitions if partition.stall is not None])

    @property
    def blocked(self) -> tuple[QueuePartitionFacts, ...]:
        """Partitions that wait for a decision."""
        return tuple([partition for partition in self.partitions if partition.blocked_offset is not None])


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedRecord:
    """An unfinished record of a queue."""

    record: ConsumerRecord
    state: str
    """"available" (or it waits for one with its key), "in_flight", "delayed", "archiving" (on its way to the dead
    letters) or "blocked" (it waits for a decision)."""
    delivery_count: int
    failure_count: int
    last_reason: str
    not_before_ms: int | None
    """When a delayed one is delivered."""
    session_id: str | None
    """Who has it."""


def partition_facts(item: pb.QueuePartitionDescription) -> QueuePartitionFacts:
    """Read a description off the wire."""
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
                host=parts[0][1].host,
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
