"""Compacts the hosted partitions of compacted topics, one at a time, in short throttled steps.

Leaders and followers compact independently. The records below the high watermark are the same on every replica, but the
copies may differ in size for a while. A follower that fetches old records receives those that its leader still has.

Invariant: tombstones are kept while any replica is out of sync. Otherwise, a replica that was offline for longer than
the tombstone retention would keep the deleted records forever, and serve them when it becomes leader.

On a full disk compaction is urgent, because nothing else frees the space of a compacted topic. It then checks the logs
often, closes their active segments, ignores the dirty ratio, and does not yield the CPU. A pass copies one segment at a
time into the reserve, and `DiskSpace.compacted_segment_bytes_max` ensures that a segment fits.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from logcluster.broker.cluster_clock import time_gap
from logcluster.broker.replication.holds import DeletionHolds
from logcluster.broker.replication.hosted import HostedPartitions
from logcluster.broker.replication.partition import Partition
from logcluster.config.node import NodeConfig
from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.core.compaction.throttle import CompactionPace
from logcluster.core.metadata.config_keys import INT64_MAX
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import MIB
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.interval import Interval
from logcluster.runtime.processor import IdleProcessor, Processor
from logcluster.storage.compaction import CompactionPass, CompactionProgress, Turn
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_manager import LogManager
from logcluster.storage.segment import Segment

log = get_logger("replicas")
shard_log = get_logger("coordinators")

URGENT_INTERVAL_MS: Final = 250
URGENT_LOGS_PER_TURN: Final = 20
URGENT_PAUSE_MS: Final = 10
"""Thousands of logs, each of which may start a new segment, must not occupy the event loop."""
GROWING_DIRTY_RATIO_MIN: Final = 0.1
GROWING_DIRTY_RESERVE_SHARE: Final = 1024
"""On a full disk, a log that still grows waits for that ratio and this share of the reserve, or it would never idle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactorSettings:
    """When and how fast logs are compacted.

    Args:
        check_interval_ms: the time between two checks of all logs.
        bytes_per_second_max: the limit for bytes read and written together.
        processor_percent: the share of one core that compaction gets while the CPU is contended.
        key_map_bytes_max: the memory for the keys of the log that is being compacted.
        internal_log_bytes_min: a log of an internal topic is not compacted below this size.
    """

    check_interval_ms: int = 15_000
    bytes_per_second_max: int = 24 * MIB
    processor_percent: int = 3
    key_map_bytes_max: int = 128 * MIB
    internal_log_bytes_min: int = 4 * MIB

    @classmethod
    def from_config(cls, config: NodeConfig) -> CompactorSettings:
        """Read the settings from a node's configuration."""
        return cls(
            check_interval_ms=config.broker.compaction_check_interval_ms,
            bytes_per_second_max=config.broker.compaction_bytes_per_second_max,
            processor_percent=config.broker.compaction_processor_percent,
            internal_log_bytes_min=config.groups.rewrite_bytes_min,
        )


class _Backoff(NamedTuple):
    """The pause of a log after an urgent pass. Enough new records end it early, unless that pass was useless."""

    until_ms: int
    was_useless: bool


class Compactor:
    """Compacts the partitions of one broker. Call `run` in a task scope.

    Args:
        flush_and_checkpoint: requests a flush of a log, and then a checkpoint.

    Attributes:
        pass_count: the number of completed passes.
        read_bytes, removed_bytes, removed_record_count: totals of all passes.
        processor: detects CPU contention. Set it before `run`; the default never reports contention.
        may_delete: see `ReplicaManager.delete_only_while`.
        is_postponed: whether no pass may start for a partition now, because a backup is reading it.
    """

    def __init__(
        self,
        hosted: HostedPartitions,
        settings: CompactorSettings,
        *,
        log_manager: LogManager,
        holds: DeletionHolds,
        flush_and_checkpoint: Callable[[Partition], None],
        clock: Clock,
        disk: DiskExecutor,
    ) -> None:
        self.pass_count = self.read_bytes = self.removed_bytes = self.removed_record_count = 0
        self._hosted = hosted
        self._settings = settings
        self._log_manager = log_manager
        self._holds = holds
        self._flush_and_checkpoint = flush_and_checkpoint
        self._backoffs: dict[TopicIdPartition, _Backoff] = {}
        self._clock = clock
        self._disk = disk
        self.processor: Processor = IdleProcessor()
        self._pace = CompactionPace(
            bytes_per_second_max=settings.bytes_per_second_max, processor_percent=settings.processor_percent
        )
        self.may_delete: Callable[[], bool] = lambda: True
        self.is_postponed: Callable[[Partition], bool] = lambda _partition: False
        self._interval = Interval(clock, settings.check_interval_ms)
        self._progress: CompactionProgress | None = None
        self._running: tuple[Partition, int] | None = None

    def reconfigure(self, settings: CompactorSettings) -> None:
        """Apply new settings, also to the pass in progress."""
        self._settings = settings
        self.on_disk_space_change()
        self._pace.set_limits(
            bytes_per_second_max=settings.bytes_per_second_max, processor_percent=settings.processor_percent
        )

    def on_disk_space_change(self) -> None:
        """Adapt the check interval to the disk space level."""
        interval_ms = self._settings.check_interval_ms
        self._interval.set_length(min(interval_ms, URGENT_INTERVAL_MS) if self._is_urgent else interval_ms)

    @property
    def _is_urgent(self) -> bool:
        # ablation compaction-on-full-disks: False
        return self._log_manager.space.room >= DiskSpaceLevel.FULL

    @property
    def remaining_bytes(self) -> int:
        """The bytes that the pass in progress has yet to read, or 0 if there is none."""
        progress = self._progress
        return 0 if progress is None else max(0, progress.total_bytes - progress.read_bytes)

    def compacted_offset(self, partition: Partition) -> int:
        """The offset below which passes, including the current one, may have replaced records by newer ones."""
        is_running = self._running is not None and self._running[0] is partition
        return max(partition.log.compaction.clean_offset, self._running[1] if self._running and is_running else 0)

    async def run(self) -> None:
        """Compact logs periodically until cancelled."""
        self.on_disk_space_change()
        while True:
            await self._interval.wait()
            await self.compact_all()

    async def compact_all(self) -> None:
        """Run a pass on every partition that needs one."""
        now_ms = self._clock.monotonic_ms()
        self._backoffs = {key: backoff for key, backoff in self._backoffs.items() if backoff.until_ms > now_ms}
        for count, partition in enumerate([one for one in self._hosted if one.replica.config.is_compacted], 1):
            if self._is_urgent and count % URGENT_LOGS_PER_TURN == 0:
                await self._clock.sleep_ms(URGENT_PAUSE_MS)
            if self._log_manager.failure is not None or not self.may_delete() or time_gap(self._clock):
                return
            try:
                if self._wants_compaction(partition):
                    await self._compact(partition)
                if self._is_urgent and self._wants_compaction(partition):
                    self._prepare_next_pass(partition)
            except LogClusterError as error:
                # The log is quarantined or its directory has failed, and either is reported elsewhere.
                if is_internal(partition.topic):
                    shard_log.warning(
                        "shard_not_rewritten", partition=str(partition.topic_partition), error=error.message
                    )

    def _wants_compaction(self, partition: Partition) -> bool:
        log = partition.log
        config = partition.replica.config
        if not config.is_compacted or config.restore_id or log.failure is not None or self.is_postponed(partition):
            return False
        if self._is_urgent:
            return self._is_worth_urgent_pass(partition)
        return not is_internal(partition.topic) or log.size_bytes >= self._settings.internal_log_bytes_min

    def _is_worth_urgent_pass(self, partition: Partition) -> bool:
        stored, space = partition.log, self._log_manager.space
        backoff = self._backoffs.get(partition.topic_id_partition)
        if backoff is None and space.room.for_topic(is_internal=is_internal(partition.topic)) >= DiskSpaceLevel.FULL:
            return True  # its writers are refused
        if backoff is not None and backoff.was_useless:
            return False
        dirty_bytes = sum(segment.size_bytes for segment in _dirty_segments(stored))
        return dirty_bytes >= max(
            space.reserve_bytes // GROWING_DIRTY_RESERVE_SHARE, stored.size_bytes * GROWING_DIRTY_RATIO_MIN
        )

    def _prepare_next_pass(self, partition: Partition) -> None:
        """Make the dirty records compactable. A pass reads only closed segments below the stored recovery point."""
        stored = partition.log
        if not (dirty := _dirty_segments(stored)):
            return
        if dirty[0] is stored.files.segments.active:
            stored.close_active_segment()
        end_offset = min(dirty[-1].next_offset, partition.replica.last_stable_offset)
        if stored.files.has_unindexed or self._log_manager.stored_recovery_point(stored) < end_offset:
            self._flush_and_checkpoint(partition)

    def _free_bytes_min(self) -> int:
        """The disk space that a pass must leave free.

        A pass must not cause producers to be refused. Once they are, it may use the reserve, or half of what is left.
        """
        space = self._log_manager.space
        if not self._is_urgent:
            # ablation compaction-on-full-disks: space.line_bytes(DiskSpaceLevel.SHORT)
            return space.line_bytes(DiskSpaceLevel.FULL)
        return min(space.floor_bytes, space.free_bytes // 2)

    async def _compact(self, partition: Partition) -> None:
        stored, is_urgent = partition.log, self._is_urgent
        policy = policy_of(partition.replica.config)
        compaction = stored.compaction.begin(
            replace(policy, tombstones_kept_from=self._copied_offset(partition), is_urgent=is_urgent),
            stored.config,
            start_offset=stored.log_start_offset,
            below_offset=min(partition.replica.last_stable_offset, self._log_manager.stored_recovery_point(stored)),
            now_ms=self._clock.now_ms,
            needed_batches=partition.producers.remembered_offsets(),
            key_map_bytes_max=self._settings.key_map_bytes_max,
            free_bytes_min=self._free_bytes_min(),
        )
        if compaction is None:
            return
        began_ms = self._clock.monotonic_ms()
        self._progress = progress = compaction.progress
        self._running = partition, compaction.plan.end_offset
        try:
            await self._take_turns(compaction)
        finally:
            self._progress = self._running = None
            self.read_bytes += progress.read_bytes
            self.removed_bytes += progress.before_bytes - progress.after_bytes
            self.removed_record_count += progress.removed_records
        if is_urgent:
            self._backoffs[partition.topic_id_partition] = _Backoff(
                until_ms=self._clock.monotonic_ms() + self._settings.check_interval_ms,
                was_useless=not progress.is_complete and progress.after_bytes >= progress.before_bytes,
            )
        if progress.is_complete:
            self.pass_count += 1
            log.info(
                "log_compacted",
                partition=str(partition.topic_partition),
                end_offset=progress.end_offset,
                before_bytes=progress.before_bytes,
                after_bytes=progress.after_bytes,
                duration_ms=self._clock.monotonic_ms() - began_ms,
            )
            if is_internal(partition.topic):
                shard_log.info(
                    "shard_rewritten",
                    partition=str(partition.topic_partition),
                    log_start_offset=stored.log_start_offset,
                )

    def _copied_offset(self, partition: Partition) -> int:
        """The offset below which all replicas, standbys, backups and a coordinator's store have the tombstones."""
        offset = partition.log.log_end_offset if self._is_fully_replicated(partition) else 0
        if partition.replica.applied_offset is not None:
            offset = min(offset, partition.replica.applied_offset)
        # ablation tombstones-wait-for-standbys: offset
        return self._holds.limit(partition.topic_id_partition, offset, self._clock.monotonic_ms())

    def _is_fully_replicated(self, partition: Partition) -> bool:
        """Whether all replicas are in the ISR according to the metadata, and so have the old tombstones."""
        key = partition.topic_id_partition
        registration = self._hosted.image.partition(key.topic_id, key.partition)
        # ablation tombstones-wait-for-replicas: registration is not None
        return registration is not None and set(registration.replicas) <= set(registration.in_sync_replicas)

    async def _take_turns(self, compaction: CompactionPass) -> None:
        progress = compaction.progress
        clock, pace, processor = self._clock, self._pace, self.processor
        done_bytes = 0

        def take_turn() -> int:
            began_ns = processor.used_ns()
            compaction.take_turn()
            return processor.used_ns() - began_ns

        while compaction.next_turn is not Turn.ENDED:
            if compaction.next_turn is Turn.OWNER:
                compaction.take_turn()
                continue
            used_ns = await self._disk.run(take_turn)
            before_bytes, done_bytes = done_bytes, progress.read_bytes + progress.written_bytes
            now_ms = clock.monotonic_ms()
            if pace.wants_look(now_ms):
                pace.look(now_ms, used_ns=processor.used_ns(), waited_ns=processor.waited_ns())
            if pause_ms := pace.pause_ms(
                now_ms, size_bytes=done_bytes - before_bytes, used_ns=0 if self._is_urgent else used_ns
            ):
                await clock.sleep_ms(pause_ms)


def _dirty_segments(stored: PartitionLog) -> list[Segment]:
    clean_offset = stored.compaction.clean_offset
    return [one for one in stored.files.segments.segments if one.size_bytes and one.next_offset > clean_offset]


def policy_of(config: TopicConfig) -> CompactionPolicy:
    """Derive the compaction policy from a topic's settings."""
    return CompactionPolicy(
        min_cleanable_dirty_ratio=config.min_cleanable_dirty_ratio,
        min_compaction_lag_ms=config.min_compaction_lag_ms,
        max_compaction_lag_ms=None if config.max_compaction_lag_ms == INT64_MAX else config.max_compaction_lag_ms,
        delete_retention_ms=config.delete_retention_ms,
    )
