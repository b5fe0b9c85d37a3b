"""Compares two snapshots of a cluster to compute the rows that `logcluster top` shows. Performs no I/O.

Invariant: an unknown value is None, never an estimate. A counter that was reset by a restart has no rate for one
snapshot. A partition that did not exist in the earlier snapshot is counted from zero. For a broker that does not
respond, only its metadata is shown.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from logcluster.client.admin.lag import LagSample, LagTotal, LagTrend, PartitionLag, compare, total_lag
from logcluster.model.ids import TopicPartition
from logcluster.overview import scraped_metrics as names
from logcluster.overview.scraped_metrics import Metrics, event_loop_lag, increase, is_restart
from logcluster.overview.text import partition_state

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import BrokerFacts, TopicFacts


class EndOffset(NamedTuple):
    """A partition's end offset, and the monotonic time at which it was read."""

    offset: int
    at_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerSnapshot:
    """The state of one broker in a snapshot. `metrics` is None if it returned none."""

    facts: BrokerFacts
    at_ms: int
    metrics: Metrics | None = None
    is_reachable: bool = True
    memory_bytes: int | None = None
    """From the broker's status over gRPC, if it returned no metrics."""
    error: str | None = None
    """Why there are no metrics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSnapshot:
    """The state of one group in a snapshot. `lags` is None if the lag is unknown."""

    group: str
    state: str
    member_count: int
    at_ms: int
    lags: tuple[PartitionLag, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The state of a cluster at one time. `at_ms` is monotonic time, and `time_ms` is Unix time."""

    at_ms: int
    time_ms: int
    cluster_id: str
    controller_id: int | None
    brokers: Mapping[int, BrokerSnapshot]
    topics: Mapping[str, TopicFacts]
    end_offsets: Mapping[TopicPartition, EndOffset] = field(default_factory=dict)
    groups: tuple[GroupSnapshot, ...] = ()
    groups_error: str | None = None
    """Why the list of groups is old or missing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerRow:
    """One broker in a view. Rates are per second between the two snapshots."""

    broker_id: int
    state: str
    reachable: bool
    restarted: bool
    is_controller: bool
    leaders: int
    replicas: int
    in_bytes_per_second: float | None = None
    out_bytes_per_second: float | None = None
    produce_per_second: float | None = None
    fetch_per_second: float | None = None
    event_loop_lag_ms: float | None = None
    event_loop_lag_max_ms: float | None = None
    cpu_percent: float | None = None
    memory_bytes: int | None = None
    disk_free_bytes: int | None = None
    disk_size_bytes: int | None = None
    log_directory_failed: bool | None = None
    log_directory_full: bool | None = None
    replicas_failed: int | None = None
    error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionCounts:
    """Counts of all partitions, including internal ones. `under_min_in_sync` is None if no broker returned metrics."""

    count: int
    offline: int
    under_min_in_sync: int | None
    under_replicated: int
    moving: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicRow:
    """The write rates of one topic, summed over the partitions for which they are known."""

    topic: str
    internal: bool
    partitions: int
    records_per_second: float | None
    bytes_per_second: float | None
    unknown_partitions: int
    """Without a rate of records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRow:
    """The lag of one group and its trend."""

    group: str
    state: str
    members: int
    total: LagTotal
    trend: LagTrend


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The result of comparing two snapshots."""

    time_ms: int
    seconds: float
    """Between the snapshots."""
    cluster_id: str
    controller_id: int | None
    brokers: tuple[BrokerRow, ...]
    partitions: PartitionCounts
    topics: tuple[TopicRow, ...]
    """The hottest first."""
    groups: tuple[GroupRow, ...]
    """The furthest behind first."""
    groups_error: str | None = None


def compare_snapshots(before: Snapshot, after: Snapshot) -> View:
    """What happened between two snapshots, and how things are at the later one."""
    return View(
        time_ms=after.time_ms,
        seconds=max(0, after.at_ms - before.at_ms) / 1000,
        cluster_id=after.cluster_id,
        controller_id=after.controller_id,
        brokers=tuple(
            _broker_row(before.brokers.get(broker_id), broker, after)
            for broker_id, broker in sorted(after.brokers.items())
        ),
        partitions=_partition_counts(after),
        topics=tuple(sorted((_topic_row(before, after, facts) for facts in after.topics.values()), key=_busiest_first)),
        groups=tuple(_group_rows(before.groups, after.groups)),
        groups_error=after.groups_error,
    )


def _broker_row(before: BrokerSnapshot | None, after: BrokerSnapshot, snapshot: Snapshot) -> BrokerRow:
    broker_id = after.facts.broker_id
    partitions = [partition for topic in snapshot.topics.values() for partition in topic.partitions]
    now = after.metrics or Metrics()
    then = before.metrics if before is not None and before.metrics is not None else None
    elapsed_ms = 0 if before is None else after.at_ms - before.at_ms

    def rate(name: str, **labels: str) -> float | None:
        return None if then is None else _per_second(increase(then, now, name, **labels), elapsed_ms)

    mean_seconds, worst_seconds = (None, None) if then is None else event_loop_lag(then, now)
    cpu, memory = rate(names.CPU_SECONDS), now.total(names.MEMORY)
    failed, full = now.total(names.DISK_FAILED), now.total(names.DISK_FULL)
    return BrokerRow(
        broker_id=broker_id,
        state=after.facts.state,
        reachable=after.is_reachable,
        restarted=then is not None and is_restart(then, now),
        is_controller=broker_id == snapshot.controller_id,
        leaders=sum(partition.leader_id == broker_id for partition in partitions),
        replicas=sum(broker_id in partition.replicas for partition in partitions),
        in_bytes_per_second=rate(names.REQUEST_BYTES, api="Produce"),
        out_bytes_per_second=rate(names.RESPONSE_BYTES, api="Fetch"),
        produce_per_second=rate(names.REQUESTS, api="Produce"),
        fetch_per_second=rate(names.REQUESTS, api="Fetch"),
        event_loop_lag_ms=None if mean_seconds is None else mean_seconds * 1000,
        event_loop_lag_max_ms=None if worst_seconds is None else worst_seconds * 1000,
        cpu_percent=None if cpu is None else cpu * 100,
        memory_bytes=after.memory_bytes if memory is None else round(memory),
        disk_free_bytes=_whole(now.total(names.DISK_FREE)),
        disk_size_bytes=_whole(now.total(names.DISK_SIZE)),
        log_directory_failed=None if failed is None else failed > 0,
        log_directory_full=None if full is None else full > 0,
        replicas_failed=_whole(now.total(names.REPLICAS_FAILED)),
        error=after.error,
    )


def _per_second(grown: float | None, elapsed_ms: int) -> float | None:
    return None if grown is None or elapsed_ms <= 0 else grown * 1000 / elapsed_ms


def _whole(value: float | None) -> int | None:
    return None if value is None else round(value)


def _partition_counts(snapshot: Snapshot) -> PartitionCounts:
    states = [partition_state(partition) for topic in snapshot.topics.values() for partition in topic.partitions]
    said = [broker.metrics.total(names.UNDER_MIN_IN_SYNC) for broker in snapshot.brokers.values() if broker.metrics]
    known = [count for count in said if count is not None]
    return PartitionCounts(
        count=len(states),
        offline=states.count("offline"),
        under_min_in_sync=round(sum(known)) if known else None,
        under_replicated=states.count("under-replicated"),
        moving=sum(one.move is not None for topic in snapshot.topics.values() for one in topic.partitions),
    )


def _topic_row(before: Snapshot, after: Snapshot, facts: TopicFacts) -> TopicRow:
    earlier = before.topics.get(facts.name)
    if earlier is not None and earlier.topic_id != facts.topic_id:
        earlier = None  # deleted, and created again
    leaders = {} if earlier is None else {found.partition: found.leader_id for found in earlier.partitions}
    records: list[float | None] = []
    bytes_in: list[float | None] = []
    for partition in facts.partitions:
        name = TopicPartition(facts.name, partition.partition)
        is_new = partition.partition not in leaders
        records.append(_record_rate(before, after, name, is_new=is_new))
        stayed = is_new or leaders[partition.partition] == partition.leader_id
        bytes_in.append(_byte_rate(before, after, name, partition.leader_id, is_new=is_new) if stayed else None)
    return TopicRow(
        topic=facts.name,
        internal=facts.is_internal,
        partitions=len(facts.partitions),
        records_per_second=_sum_of_known(records),
        bytes_per_second=_sum_of_known(bytes_in),
        unknown_partitions=records.count(None),
    )


def _record_rate(before: Snapshot, after: Snapshot, name: TopicPartition, *, is_new: bool) -> float | None:
    """By end offsets, which outlive restarts and changes of leader."""
    later = after.end_offsets.get(name)
    earlier = EndOffset(0, before.at_ms) if is_new else before.end_offsets.get(name)
    if later is None or earlier is None or later.offset < earlier.offset:
        return None
    return _per_second(later.offset - earlier.offset, later.at_ms - earlier.at_ms)


def _byte_rate(
    before: Snapshot, after: Snapshot, name: TopicPartition, leader_id: int | None, *, is_new: bool
) -> float | None:
    """By what the leader appended, if it led and ran at both snapshots."""
    now = after.brokers.get(leader_id) if leader_id is not None else None
    if now is None or now.metrics is None:
        return None
    later = now.metrics.partition(names.PARTITION_BYTES, *name)
    if is_new:
        return _per_second(later, now.at_ms - before.at_ms)
    then = before.brokers.get(now.facts.broker_id)
    if then is None or then.metrics is None or is_restart(then.metrics, now.metrics):
        return None
    earlier = then.metrics.partition(names.PARTITION_BYTES, *name)
    if earlier is None or later is None or later < earlier:
        return None
    return _per_second(later - earlier, now.at_ms - then.at_ms)


def _sum_of_known(rates: Sequence[float | None]) -> float | None:
    known = [rate for rate in rates if rate is not None]
    return sum(known) if known else None


def _busiest_first(row: TopicRow) -> tuple[float, float, str]:
    return -(row.records_per_second or 0), -(row.bytes_per_second or 0), row.topic


def _group_rows(before: Sequence[GroupSnapshot], after: Sequence[GroupSnapshot]) -> list[GroupRow]:
    earlier = {group.group: group for group in before}
    rows = []
    for group in after:
        lags = group.lags or ()
        now = LagSample(at_ms=group.at_ms, lags=lags)
        seen = earlier.get(group.group)
        then = now if seen is None or seen.lags is None else LagSample(at_ms=seen.at_ms, lags=seen.lags)
        rows.append(
            GroupRow(
                group=group.group,
                state=group.state,
                members=group.member_count,
                total=total_lag(lags),
                trend=compare(then, now).trend,
            )
        )
    return sorted(rows, key=lambda row: (-(row.total.records or 0), row.group))
