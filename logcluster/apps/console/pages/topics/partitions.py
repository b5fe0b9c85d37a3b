"""Combines a topic's metadata with what the brokers report about its replicas. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from logcluster.apps.overview.text import partition_state
from logcluster.apps.overview.tiered_leaders import store_state
from logcluster.client.admin.descriptions import RemoteLogProblem, ReplicaFacts
from logcluster.client.metadata_cache import PartitionFacts, TopicFacts

STATES: Final = (
    "offline",
    "unavailable",
    "store-damaged",
    "under-replicated",
    "store-writes-fail",
    "store-reads-fail",
    "store-fails",
    "moving",
    "ok",
)
"""The worst first."""


@dataclass(frozen=True, slots=True)
class PartitionRow:
    """One partition. `log` is the leader's report, or None if there is no leader or it did not respond."""

    facts: PartitionFacts
    log: ReplicaFacts | None

    @property
    def state(self) -> str:
        """`ok`, `under-replicated` or `offline`."""
        return partition_state(self.facts)

    @property
    def problems(self) -> tuple[RemoteLogProblem, ...]:
        """What the leader knows to fail in the object store."""
        return self.log.remote.problems if self.log is not None and self.log.remote is not None else ()

    def shown_state(self, unreachable_ids: Collection[int]) -> str:
        """The worst of `shown_state` and the states of the problems."""
        states = (shown_state(self.facts, unreachable_ids), *(store_state(one.kind) for one in self.problems))
        return min(states, key=STATES.index)

    @property
    def record_count(self) -> int | None:
        """The number of offsets in use. Compaction and transaction markers make the number of records smaller."""
        return None if self.log is None else max(0, self.log.high_watermark - self.log.log_start_offset)


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """What a topic holds. The sums omit `unknown_count` partitions, and are None if they would omit all."""

    rows: tuple[PartitionRow, ...]
    record_count: int | None
    size_bytes: int | None
    """Counting each record once."""
    disk_bytes: int | None
    """Of all replicas that reported."""
    remote_bytes: int | None
    """In the object store; None if the topic does not use it."""
    unknown_count: int

    def count_before(self, offsets: Sequence[int]) -> int | None:
        """The number of offsets in use before one offset per partition, or None if some partition is unknown."""
        logs = [row.log for row in self.rows if row.log is not None]
        if self.unknown_count or len(offsets) != len(logs):
            return None
        return sum(max(0, offset - log.log_start_offset) for offset, log in zip(offsets, logs, strict=True))

    def bytes_over(self, limit_bytes: int) -> int | None:
        """By how much the partitions exceed a size in total, or None if some partition is unknown."""
        if self.unknown_count:
            return None
        return sum(max(0, row.log.total_size_bytes - limit_bytes) for row in self.rows if row.log is not None)


def contents_of(topic: TopicFacts, replicas: Iterable[ReplicaFacts]) -> Contents:
    """Join the partitions with their leaders' reports, ignoring replicas of an earlier topic of the same name."""
    own = [replica for replica in replicas if replica.topic_id == topic.topic_id and replica.state == "online"]
    led = {(replica.partition, replica.broker_id): replica for replica in own if replica.is_leader}
    rows = tuple(
        PartitionRow(facts, None if facts.leader_id is None else led.get((facts.partition, facts.leader_id)))
        for facts in topic.partitions
    )
    logs = [row.log for row in rows if row.log is not None]
    remotes = [log.remote for log in logs if log.remote is not None]
    return Contents(
        rows=rows,
        record_count=sum(row.record_count or 0 for row in rows) if logs else None,
        size_bytes=sum(log.total_size_bytes for log in logs) if logs else None,
        disk_bytes=sum(replica.size_bytes for replica in own) if logs else None,
        remote_bytes=sum(remote.size_bytes for remote in remotes) if remotes else None,
        unknown_count=len(rows) - len(logs),
    )


def troubled_rows(topic: TopicFacts, leaders: Mapping[tuple[bytes, int], ReplicaFacts]) -> list[PartitionRow]:
    """The partitions that have a problem with the object store, the worst first."""
    rows = (PartitionRow(one, leaders.get((topic.topic_id, one.partition))) for one in topic.partitions)
    return sorted((row for row in rows if row.problems), key=lambda row: STATES.index(row.shown_state(())))


def shown_state(partition: PartitionFacts, unreachable_ids: Collection[int]) -> str:
    """One of `STATES`. A partition is `unavailable` if its leader is among the brokers that do not respond."""
    if partition.leader_id in unreachable_ids:
        return "unavailable"
    state = partition_state(partition)
    return "moving" if state == "ok" and partition.move is not None else state


def topic_state(topic: TopicFacts, unreachable_ids: Collection[int] = ()) -> str:
    """The worst state of any partition."""
    return min({shown_state(one, unreachable_ids) for one in topic.partitions}, key=STATES.index, default="ok")
