"""Log and replication metrics of the hosted partitions: totals and, optionally, series per partition.

Per-partition series are omitted above `metrics.per_partition_max` replicas, unless `metrics.per_partition` is "always".
Follower lag is the maximum over the partitions that this broker leads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.config.sections import MetricsSection
from logcluster.core.replication.in_sync import ReplicaProgress
from logcluster.core.replication.leader import LeaderState
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.histogram import Histogram
from logcluster.node.metrics.running_totals import RunningTotals
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import in_turns


def _counters(partition: Partition) -> tuple[int, ...]:
    replica = partition.replica
    return (
        replica.appended_size_bytes,
        replica.appended_record_count,
        replica.replicated_size_bytes,
        replica.replicated_record_count,
        partition.producers.evicted_count,
        partition.producers.expired_count,
    )


class _Sums:
    """Totals over the hosted partitions."""

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self.partitions = self.led = self.size_bytes = self.segments = self.producers = self.waiting = 0
        self.under_replicated = self.under_min = self.at_min = self.restoring = self.standby = self.uncommitted = 0
        self.missing_records: dict[int, int] = {}
        """By follower, of the partition where it lacks most; as the next one."""
        self.lag_ms: dict[int, int] = {}

    def add(self, partitions: Iterable[Partition]) -> None:
        """Take these in."""
        for partition in partitions:
            log, role = partition.log, partition.role
            self.partitions += 1
            self.size_bytes += log.size_bytes
            self.segments += log.segment_count
            self.producers += len(partition.producers)
            if isinstance(role, Leadership):
                self.led += 1
                self.restoring += bool(role.replica.config.restore_id)
                self.standby += bool(role.replica.config.standby_source)
                self.waiting += len(role.waiters)
                self._add_leader(role.state)

    def _add_leader(self, leader: LeaderState) -> None:
        in_sync, replicas = len(leader.in_sync_replicas), leader.replication_factor
        self.under_replicated += in_sync < replicas
        self.under_min += leader.is_under_min
        self.at_min += in_sync == leader.effective_min_in_sync_replicas and replicas > in_sync
        self.uncommitted = max(self.uncommitted, leader.log_end_offset - leader.high_watermark)
        for remote in leader.remotes.values():
            if remote.is_copying:
                continue  # a move's copy is expected to lag
            broker_id, missing = remote.broker_id, _missing(leader, remote)
            lag_ms = 0 if not missing or remote.last_caught_up_ms is None else self._now_ms - remote.last_caught_up_ms
            self.missing_records[broker_id] = max(self.missing_records.get(broker_id, 0), missing)
            self.lag_ms[broker_id] = max(self.lag_ms.get(broker_id, 0), lag_ms)


class LogSource:
    """Reports totals over all hosted replicas.

    Calling `look` before `collect` spreads the summation over several event loop turns. Otherwise `collect` does it in
    one.
    """

    def __init__(self, replicas: ReplicaManager, clock: Clock) -> None:
        self._replicas = replicas
        self._clock = clock
        self._totals: RunningTotals[Partition] = RunningTotals(_counters)
        self._sums: _Sums | None = None
        self._looking = asyncio.Lock()
        self.flushes = Histogram()

    async def look(self) -> None:
        """Add up what the next `collect` puts."""
        async with self._looking:  # each look goes on from the totals of the one before
            sums, begun = _Sums(self._clock.monotonic_ms()), self._totals.begin()
            async for some in in_turns(list(self._replicas.partitions), self._clock):
                sums.add(some)
                begun.add(some)
            begun.end()
            self._sums = sums

    def collect(self, sink: Sink) -> None:
        """Put them."""
        sums, self._sums = self._sums, None
        if sums is None:
            partitions = list(self._replicas.partitions)
            sums = _Sums(self._clock.monotonic_ms())
            sums.add(partitions)
            self._totals.look(partitions)
        self._collect_logs(sink, sums)
        self._collect_totals(sink)
        sink.put("logcluster_produce_waiting", sums.waiting)
        sink.put("logcluster_partitions", sums.partitions)
        sink.put("logcluster_partitions_led", sums.led)
        sink.put("logcluster_partitions_under_replicated", sums.under_replicated)
        sink.put("logcluster_partitions_restoring", sums.restoring)
        sink.put("logcluster_partitions_standby", sums.standby)
        sink.put("logcluster_partitions_under_min_in_sync", sums.under_min)
        sink.put("logcluster_partitions_at_min_in_sync", sums.at_min)
        sink.put("logcluster_replication_uncommitted_records", sums.uncommitted)
        for broker_id, count in sorted(sums.missing_records.items()):
            sink.put("logcluster_replication_follower_lag_records", count, str(broker_id))
            sink.put("logcluster_replication_follower_lag_seconds", sums.lag_ms[broker_id] / 1000, str(broker_id))

    def _collect_logs(self, sink: Sink, sums: _Sums) -> None:
        sink.put("logcluster_log_size_bytes", sums.size_bytes)
        sink.put("logcluster_log_segments", sums.segments)
        sink.put("logcluster_log_replicas_failed", len(self._replicas.failed_replicas))
        sink.put("logcluster_log_replicas_refusing", self._replicas.reporter.refusing_count())
        sink.put("logcluster_log_flushes_waiting", self._replicas.flusher.dirty_count)
        sink.put_histogram("logcluster_log_flush_duration_seconds", self.flushes)
        journal = self._replicas.log_manager.journal
        sink.put("logcluster_journal_size_bytes", 0 if journal is None else journal.size_bytes)
        sink.put("logcluster_journal_written_bytes_total", 0 if journal is None else journal.written_bytes)
        sink.put("logcluster_producers", sums.producers)
        sink.put("logcluster_move_sent_bytes_total", self._replicas.sent_copies.copied_bytes)
        sink.put("logcluster_move_received_bytes_total", self._replicas.received_copies.copied_bytes)
        compactor = self._replicas.compactor
        sink.put("logcluster_compaction_remaining_bytes", compactor.remaining_bytes)
        sink.put("logcluster_compaction_logs_total", compactor.pass_count)
        sink.put("logcluster_compaction_read_bytes_total", compactor.read_bytes)
        sink.put("logcluster_compaction_removed_bytes_total", compactor.removed_bytes)
        sink.put("logcluster_compaction_removed_records_total", compactor.removed_record_count)

    def _collect_totals(self, sink: Sink) -> None:
        totals = self._totals.totals or [0] * 6
        sink.put("logcluster_log_appended_bytes_total", totals[0], "leader")
        sink.put("logcluster_log_appended_records_total", totals[1], "leader")
        sink.put("logcluster_log_appended_bytes_total", totals[2], "follower")
        sink.put("logcluster_log_appended_records_total", totals[3], "follower")
        sink.put("logcluster_producers_evicted_total", totals[4])
        sink.put("logcluster_producers_expired_total", totals[5])


def _missing(leader: LeaderState, remote: ReplicaProgress) -> int:
    """Records that the leader has and the follower did not report; what retention has deleted is not among them."""
    return max(0, leader.log_end_offset - max(remote.reported_offset, remote.log_start_offset))


class PartitionSource:
    """Reports series for each hosted replica, subject to `metrics.per_partition`."""

    def __init__(self, partitions: Callable[[], Iterable[Partition]], section: MetricsSection) -> None:
        self._partitions = partitions
        self._section = section

    def reconfigure(self, section: MetricsSection) -> None:
        """Use other limits from the next scrape on."""
        self._section = section

    def collect(self, sink: Sink) -> None:
        """Put them."""
        partitions = list(self._partitions())
        if not self._is_wanted(len(partitions)):
            sink.put("logcluster_series_left_out", len(partitions), "partition")
            return
        sink.put("logcluster_series_left_out", 0, "partition")
        for partition in partitions:
            _collect_partition(sink, partition)

    def _is_wanted(self, count: int) -> bool:
        if self._section.per_partition == "auto":
            return count <= self._section.per_partition_max
        return self._section.per_partition == "always"


def _collect_partition(sink: Sink, partition: Partition) -> None:
    labels = (partition.topic, str(partition.index))
    log, leader, epoch = partition.log, partition.leader, partition.leader_epoch
    replica = partition.replica
    appended = replica.appended_size_bytes + replica.replicated_size_bytes
    records = replica.appended_record_count + replica.replicated_record_count
    sink.put("logcluster_partition_log_start_offset", partition.replica.start_offset, *labels)
    sink.put("logcluster_partition_log_end_offset", log.log_end_offset, *labels)
    sink.put("logcluster_partition_high_watermark", partition.high_watermark, *labels)
    sink.put("logcluster_partition_size_bytes", log.size_bytes, *labels)
    sink.put("logcluster_partition_segments", log.segment_count, *labels)
    sink.put("logcluster_partition_leader", float(leader is not None), *labels)
    sink.put("logcluster_partition_appended_bytes_total", appended, *labels)
    sink.put("logcluster_partition_appended_records_total", records, *labels)
    if epoch is not None:
        sink.put("logcluster_partition_leader_epoch", epoch, *labels)
    if leader is None:
        return
    sink.put("logcluster_partition_replicas", len(leader.replicas), *labels)
    sink.put("logcluster_partition_replicas_in_sync", len(leader.in_sync_replicas), *labels)
    for remote in leader.remotes.values():
        name = "logcluster_partition_follower_lag_records"
        sink.put(name, _missing(leader, remote), *labels, str(remote.broker_id))
