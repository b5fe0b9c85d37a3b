"""Compares two snapshots of a cluster to compute the rows that `top` and the console show. Performs no I/O.

Invariant: an unknown value is None, never an estimate. A counter that was reset by a restart has no rate for one
snapshot. A partition that did not exist in the earlier snapshot is counted from zero. For a broker that does not
respond, only its metadata is shown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from logcluster.apps.overview import scraped_metrics as names
from logcluster.apps.overview.backlog_checks import held_counts
from logcluster.apps.overview.cluster_checks import is_under_minimum
from logcluster.apps.overview.health import assess
from logcluster.apps.overview.refresh import is_denial
from logcluster.apps.overview.rows import BrokerRow, GroupRow, PartitionCounts, QueueRow, TopicRow, Totals, View
from logcluster.apps.overview.scraped_metrics import Metrics, event_loop_lag, increase, is_restart
from logcluster.apps.overview.snapshot import BrokerSnapshot, EndOffset, GroupSnapshot, QueueSnapshot, Snapshot
from logcluster.apps.overview.steps import Steps, at_once, each, each_topic
from logcluster.apps.overview.text import partition_state
from logcluster.client.admin.lag import LagSample, compare
from logcluster.model.ids import TopicPartition
from logcluster.model.queue_names import QueueName

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.client.redrive.values import DeadLetterListing


def compare_snapshots(before: Snapshot, after: Snapshot) -> View:
    """Compute what happened between two snapshots, and the state at the later one."""
    return at_once(compare_in_steps(before, after))


def compare_in_steps(before: Snapshot, after: Snapshot) -> Steps[View]:
    """As `compare_snapshots`, with pauses."""
    placement = _Placement(after.min_in_sync)
    yield from each_topic(after.topics.values(), placement.add)
    brokers = tuple(
        broker_row(
            before.brokers.get(broker_id),
            broker,
            is_controller=broker_id == after.controller_id,
            leaders=placement.leaders[broker_id],
            replicas=placement.replicas[broker_id],
        )
        for broker_id, broker in sorted(after.brokers.items())
    )
    partitions = _partition_counts(after, placement)
    checks = yield from assess(before, after, brokers, partitions)
    unreachable_ids = after.unreachable_ids
    topics = yield from each_topic(after.topics.values(), lambda one: _topic_row(before, after, one, unreachable_ids))
    topics.sort(key=_busiest_first)
    earlier = {group.group: group for group in before.groups}
    groups = yield from each(
        after.groups,
        lambda group: _group_row(earlier.get(group.group), group, after.topics),
        weight=lambda group: 1 + len(group.lags or ()),
    )
    groups.sort(key=lambda row: (-(row.total.records or 0), row.is_hidden, row.group))
    waiting = [listing for listing in after.dead_letters or () if listing.undecided_count]
    waiting.sort(key=lambda listing: (-listing.undecided_count, listing.group))
    counts = dead_letter_counts(waiting, after.dead_letter_queues)
    queues = yield from each(after.queues, lambda queue: _queue_row(queue, counts[queue.group], after))
    held = held_counts(waiting)
    queues = [
        replace(row, holds_dead_letters=True) if 0 < (row.depth or 0) <= held[row.group] else row for row in queues
    ]
    queues.sort(key=lambda row: (not row.needs_operator, -(row.depth or 0), row.is_hidden, row.group))
    return View(
        time_ms=after.time_ms,
        seconds=max(0, after.at_ms - before.at_ms) / 1000,
        cluster_id=after.cluster_id,
        controller_id=after.controller_id,
        brokers=brokers,
        partitions=partitions,
        topics=tuple(topics),
        groups=tuple(groups),
        groups_error=after.groups_error,
        queues=tuple(queues),
        queues_error=after.queues_error,
        dead_letters=None if after.dead_letters is None else tuple(waiting),
        dead_letters_error=after.dead_letters_error,
        totals=_totals(after, brokers, topics, groups, queues),
        checks=checks,
        sees_all=after.rights.sees_all,
    )


class _Placement:
    """Counts partitions by state, and leaders and replicas by broker."""

    def __init__(self, min_in_sync: Mapping[str, int]) -> None:
        self._min_in_sync = min_in_sync
        self.under_minimum = 0
        self.leaders: Counter[int | None] = Counter()
        self.replicas: Counter[int] = Counter()
        self.states: Counter[str] = Counter()
        self.moving = 0

    def add(self, topic: TopicFacts) -> None:
        for partition in topic.partitions:
            self.leaders[partition.leader_id] += 1
            self.states[partition_state(partition)] += 1
            self.moving += partition.move is not None
            self.under_minimum += is_under_minimum(partition, self._min_in_sync.get(topic.name, 1))
            for broker_id in partition.replicas:
                self.replicas[broker_id] += 1


def _totals(
    after: Snapshot,
    brokers: Sequence[BrokerRow],
    topics: Sequence[TopicRow],
    groups: Sequence[GroupRow],
    queues: Sequence[QueueRow],
) -> Totals:
    own = [topic for topic in topics if not topic.internal]
    in_bytes = _sum_of_known(broker.in_bytes_per_second for broker in brokers)
    if in_bytes is None:  # without metrics
        in_bytes = _sum_of_known(topic.bytes_per_second for topic in own)
    lag = _sum_of_known(group.total.records for group in groups)
    if lag is None and after.groups_error is None and all(group.lags is not None for group in after.groups):
        lag = 0
    return Totals(
        records_per_second=_sum_of_known(topic.records_per_second for topic in own) if own else 0,
        in_bytes_per_second=in_bytes,
        out_bytes_per_second=_sum_of_known(broker.out_bytes_per_second for broker in brokers),
        size_bytes=_whole(_sum_of_known(topic.size_bytes for topic in own)) if own else 0,
        is_size_complete=all(topic.size_bytes is not None for topic in own),
        lag=_whole(lag),
        depth=_whole(_sum_of_known(0 if one.holds_dead_letters else one.depth for one in queues))
        if queues or after.queues_error
        else 0,
        dead_letters=None if after.dead_letters is None else sum(one.undecided_count for one in after.dead_letters),
    )


def broker_row(
    before: BrokerSnapshot | None,
    after: BrokerSnapshot,
    *,
    is_controller: bool = False,
    leaders: int = 0,
    replicas: int = 0,
) -> BrokerRow:
    """Compare two readings of a broker. Without an earlier one, the row has no rates."""
    now = after.metrics or Metrics()
    then = before.metrics if before is not None and before.metrics is not None else None
    elapsed_ms = 0 if before is None else after.at_ms - before.at_ms

    def rate(name: str, **labels: str) -> float | None:
        return None if then is None else _per_second(increase(then, now, name, **labels), elapsed_ms)

    mean_seconds, worst_seconds = (None, None) if then is None else event_loop_lag(then, now)
    cpu, memory = rate(names.CPU_SECONDS), now.total(names.MEMORY)
    if before is not None and before.cpu_time_ms is not None and (after.cpu_time_ms or -1) >= before.cpu_time_ms:
        cpu = _per_second(((after.cpu_time_ms or 0) - before.cpu_time_ms) / 1000, elapsed_ms)
    failed, full = now.total(names.DISK_FAILED), now.total(names.DISK_FULL)
    return BrokerRow(
        broker_id=after.facts.broker_id,
        state=after.facts.state,
        impairment=after.facts.impairment or None,
        reachable=after.is_reachable,
        restarted=then is not None and is_restart(then, now),
        is_controller=is_controller,
        leaders=leaders,
        replicas=replicas,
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
        replicas_refusing=_whole(now.total(names.REPLICAS_REFUSING)),
        size_bytes=after.size_bytes,
        is_decommissioning=after.facts.is_decommissioning,
        is_gateway=after.facts.is_gateway,
        error=after.error,
    )


def _per_second(grown: float | None, elapsed_ms: int) -> float | None:
    return None if grown is None or elapsed_ms <= 0 else grown * 1000 / elapsed_ms


def _whole(value: float | None) -> int | None:
    return None if value is None else round(value)


def _partition_counts(snapshot: Snapshot, placement: _Placement) -> PartitionCounts:
    said = [broker.metrics.total(names.UNDER_MIN_IN_SYNC) for broker in snapshot.brokers.values() if broker.metrics]
    known = [count for count in said if count is not None]
    reported = round(sum(known)) if known else None
    return PartitionCounts(
        count=placement.states.total(),
        offline=placement.states["offline"],
        under_min_in_sync=reported,
        under_replicated=placement.states["under-replicated"],
        moving=placement.moving,
        leader_unreachable=sum(placement.leaders[broker_id] for broker_id in snapshot.unreachable_ids),
        rejecting_writes=max(placement.under_minimum, reported or 0) or reported,
    )


def _topic_row(before: Snapshot, after: Snapshot, facts: TopicFacts, unreachable_ids: frozenset[int]) -> TopicRow:
    earlier = before.topics.get(facts.name)
    if earlier is not None and earlier.topic_id != facts.topic_id:
        earlier = None  # deleted, and created again
    leaders = {} if earlier is None else {found.partition: found.leader_id for found in earlier.partitions}
    records: list[float | None] = []
    bytes_in: list[float | None] = []
    logs = []
    for partition in facts.partitions:
        name = TopicPartition(facts.name, partition.partition)
        # A topic that appears to a caller with limited rights may be an old one that was hidden.
        is_new = partition.partition not in leaders and (earlier is not None or before.rights.sees_all)
        records.append(_record_rate(before, after, name, is_new=is_new))
        stayed = is_new or leaders.get(partition.partition) == partition.leader_id
        rate = _byte_rate(before, after, name, partition.leader_id, is_new=is_new) if stayed else None
        if (log := after.logs.get(name)) is not None:
            logs.append(log)
            is_scrape_old = after.brokers[log.broker_id].at_ms < min(log.at_ms, after.at_ms)
            if (rate is None or is_scrape_old) and (growth := _growth_rate(before, after, name)) is not None:
                rate = growth
        bytes_in.append(rate)
    states = [partition_state(partition) for partition in facts.partitions]
    is_complete = len(logs) == len(facts.partitions)
    return TopicRow(
        topic=facts.name,
        internal=facts.is_internal,
        read_only=facts.is_read_only,
        partitions=len(facts.partitions),
        records_per_second=_sum_of_known(records),
        bytes_per_second=_sum_of_known(bytes_in),
        unknown_partitions=records.count(None),
        size_bytes=sum(log.size_bytes for log in logs) if is_complete else None,
        records=sum(log.end_offset - log.start_offset for log in logs) if is_complete else None,
        offline_partitions=states.count("offline"),
        under_replicated_partitions=states.count("under-replicated"),
        leader_unreachable_partitions=sum(partition.leader_id in unreachable_ids for partition in facts.partitions),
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


def _growth_rate(before: Snapshot, after: Snapshot, name: TopicPartition) -> float | None:
    """By the size of the leader's log, if nothing shows that records were deleted from it."""
    then, now = before.logs.get(name), after.logs.get(name)
    if then is None or now is None or now.size_bytes < then.size_bytes:
        return None
    if (then.topic_id, then.broker_id, then.start_offset) != (now.topic_id, now.broker_id, now.start_offset):
        return None
    return _per_second(now.size_bytes - then.size_bytes, now.at_ms - then.at_ms)


def _sum_of_known(rates: Iterable[float | None]) -> float | None:
    known = [rate for rate in rates if rate is not None]
    return sum(known) if known else None


def _busiest_first(row: TopicRow) -> tuple[float, float, str]:
    return -(row.records_per_second or 0), -(row.bytes_per_second or 0), row.topic


def _group_row(before: GroupSnapshot | None, after: GroupSnapshot, topics: Mapping[str, TopicFacts]) -> GroupRow:
    now = LagSample(at_ms=after.at_ms, lags=after.lags or ())
    then = now if before is None or before.lags is None else LagSample(at_ms=before.at_ms, lags=before.lags)
    report = compare(then, now)
    used = Counter(lag.topic for lag in now.lags)
    return GroupRow(
        group=after.group,
        state=after.state,
        members=after.member_count,
        total=report.total,
        trend=report.trend,
        topics=tuple(used),
        stalled_partitions=report.stalled_count,
        unused_partitions=sum(max(0, len(topics[name].partitions) - used[name]) for name in used if name in topics),
        partition_lag_max=max((lag.records for lag in now.lags if lag.records is not None), default=None),
        is_hidden=is_denial(after.error),
    )


def dead_letter_counts(listings: Sequence[DeadLetterListing], dead_letter_queues: Mapping[str, str]) -> Counter[str]:
    """Count by group. The messages of an SQS dead-letter queue count for every queue that uses it."""
    counts: Counter[str] = Counter()
    for listing in listings:
        if not listing.is_cloud_queue:
            counts[listing.group] += listing.undecided_count
    depths = {listing.topic: listing.undecided_count for listing in listings if listing.is_cloud_queue}
    counts.update({group: depths.get(name, 0) for group, name in dead_letter_queues.items()})
    return counts


def _queue_row(queue: QueueSnapshot, dead_letters: int, snapshot: Snapshot) -> QueueRow:
    is_known = snapshot.dead_letters is not None and queue.group not in snapshot.dead_letters_hidden
    name = snapshot.queue_directory.name_of(queue.group)
    return queue_row(name, queue, dead_letters if is_known else None, snapshot.time_ms)


def queue_row(name: QueueName, queue: QueueSnapshot, dead_letters: int | None, now_ms: int) -> QueueRow:
    """Summarize a queue."""
    facts, rates = queue.facts, queue.rates
    row = QueueRow(
        group=queue.group,
        topics=queue.topics,
        name=name.name,
        protocol=name.protocol,
        virtual_host=name.virtual_host,
        unknown_partitions=0 if facts is None else len(facts.failures),
        dead_letters=dead_letters,
        is_hidden=is_denial(queue.error),
    )
    if facts is None or not facts.partitions:
        return row
    oldest_ms = facts.oldest_timestamp_ms
    return replace(
        row,
        state=facts.state,
        is_paused=queue.is_paused,
        depth=facts.depth,
        in_flight=facts.in_flight_count,
        delayed=facts.delayed_count,
        workers=facts.consumer_count,
        has_receivers=facts.has_receivers,
        in_per_second=None if rates is None else rates.in_per_second,
        out_per_second=None if rates is None else rates.out_per_second,
        oldest_seconds=(None if facts.depth else 0) if oldest_ms is None else max(0, now_ms - oldest_ms) / 1000,
        blocked_partitions=len(facts.blocked),
        stalled_partitions=sum(stall.reason != "blocked" for stall in facts.stalls),
        hidden_partitions=facts.hidden_partition_count,
    )
