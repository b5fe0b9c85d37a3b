"""Assembles all replicas that this broker hosts: the log directory, roles, streams, maintenance and shutdown.

`role_changes` applies the roles from committed metadata, `hosted` is the table of partitions, and `partition` is one
entry. When the log directory stops, the broker no longer leads, follows or acknowledges anything.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.replication.compactor import Compactor, CompactorSettings
from logcluster.broker.replication.damaged import DamagedReplicas, Rechecks
from logcluster.broker.replication.feed import ReplicaFeed
from logcluster.broker.replication.flusher import Flusher
from logcluster.broker.replication.hosted import HostedPartitions
from logcluster.broker.replication.isr_updates import IsrController, IsrUpdates
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.log_changes import LogChanges
from logcluster.broker.replication.maintenance import MaintenanceSettings, ReplicaMaintenance
from logcluster.broker.replication.new_logs import NewLogs
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import DirectStream
from logcluster.broker.replication.removals import ReplicaRemovals
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.reporter import ReplicaReporter
from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.broker.replication.role_events import log_directory_failed, log_disk_space_change
from logcluster.broker.replication.streams import LeaderStreams
from logcluster.config.node import NodeConfig
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.replication.copies import CopyThrottles
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import CorruptLog, DiskFull, LogClusterError, Overloaded, StorageFailure
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import LOG_TAIL_CACHE_SIZE_BYTES_MAX
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.fan_out import together
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.log_manager import LogManager

CLOSING_THREADS_MAX: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings:
    """Settings of the replica manager; times in milliseconds."""

    broker_id: int
    cluster_id: str
    replica_lag_time_ms_max: int = 10_000
    flush_workers_max: int = 4
    segment_bytes_max: int = 2**31 - 1
    tail_cache_bytes_max: int = LOG_TAIL_CACHE_SIZE_BYTES_MAX
    maintenance: MaintenanceSettings = field(default_factory=MaintenanceSettings)
    compactor: CompactorSettings = field(default_factory=CompactorSettings)

    @classmethod
    def from_config(cls, config: NodeConfig) -> ReplicaSettings:
        """Read the settings from a node's configuration."""
        return cls(
            broker_id=config.node.id,
            cluster_id=config.cluster.id,
            replica_lag_time_ms_max=config.broker.replica_lag_time_max_ms,
            flush_workers_max=config.data.flush_threads,
            segment_bytes_max=config.data.segment_bytes_max,
            tail_cache_bytes_max=config.data.tail_cache_bytes_max,
            maintenance=MaintenanceSettings(
                checkpoint_interval_ms=config.data.checkpoint_interval_ms,
                retention_check_interval_ms=config.broker.retention_check_interval_ms,
                producer_expiration_ms=config.broker.producer_id_expiration_ms,
            ),
            compactor=CompactorSettings.from_config(config),
        )


class ReplicaManager:
    """A metadata publisher that hosts partitions. Call `start` once and `close` once.

    Args:
        log_manager: the open log directory. Its callbacks must be `on_directory_failure` and `on_quarantine` of this
            object.
        broker_epoch: the epoch of this process's registration; None before it has registered.
        on_failure: called when the log directory has stopped, so that the broker no longer leads or follows.
        on_failed_replicas: called when `failed_replicas` or `disk_space_level` changes, and when `applied_image`
            changes after a large metadata change. The controller should be notified soon.
        on_fault: called with a task that failed because of a bug. The node should stop.
    """

    def __init__(
        self,
        settings: ReplicaSettings,
        *,
        log_manager: LogManager,
        clock: Clock,
        disk: DiskExecutor,
        channels: Channels,
        controller: IsrController,
        broker_epoch: Callable[[], int | None],
        on_failure: Callable[[LogClusterError], None],
        on_failed_replicas: Callable[[], None] = lambda: None,
        on_fault: FaultHandler | None = None,
    ) -> None:
        self.settings = settings
        self.log_manager = log_manager
        self.clock = clock
        self.disk = disk
        self.turn_end = TurnEnd()
        """The node replaces it with the one that its connections use."""
        self.turns = LoopBudget()
        """The budget of all streams and feeds. It is separate from that of requests, so neither delays the other."""
        self.failure: LogClusterError | None = None
        self._broker_epoch = broker_epoch
        self._on_failure = on_failure
        self._notify_controller = on_failed_replicas
        self._call_soon_threadsafe: Callable[..., object] | None = None
        self._scope = TaskScope("replicas", on_fault=on_fault)
        self._damaged = DamagedReplicas(broker_id=settings.broker_id, on_change=on_failed_replicas)
        self.flusher = Flusher(disk, on_failure=self._stop_directory, workers_max=settings.flush_workers_max)
        self.sent_copies = CopyThrottles()
        self.received_copies = CopyThrottles()
        self.new_logs = NewLogs(disk, self._scope, log_manager.space)
        self.log_changes = LogChanges(log_manager, clock=clock, disk=disk, scope=self._scope)
        self._isr_updates = IsrUpdates(controller, broker_id=settings.broker_id, broker_epoch=broker_epoch, clock=clock)
        self.hosted = HostedPartitions(
            log_manager,
            self._damaged,
            self.flusher,
            self,
            changes=self.log_changes,
            segment_bytes_max=settings.segment_bytes_max,
            tail_cache_bytes_max=settings.tail_cache_bytes_max,
        )
        self._streams = LeaderStreams(
            self, image=lambda: self.hosted.image, channels=channels, clock=clock, scope=self._scope
        )
        self._maintenance = ReplicaMaintenance(
            self.hosted,
            settings.maintenance,
            log_manager=log_manager,
            flusher=self.flusher,
            isr_updates=self._isr_updates,
            clock=clock,
            disk=disk,
        )
        self.holds = self._maintenance.holds
        self._roles = self._new_role_changes(on_applied=on_failed_replicas)
        self.reporter = ReplicaReporter(self.hosted.by_id, log_manager.unverified, on_change=on_failed_replicas)
        self._roles.on_leaderless = self.reporter.add
        self._rechecks = Rechecks(
            self._damaged,
            log_manager=log_manager,
            has_no_leader=self._has_no_leader,
            on_log_intact=self._roles.on_log_intact,
            clock=clock,
            disk=disk,
        )
        self.compactor = Compactor(
            self.hosted,
            settings.compactor,
            log_manager=log_manager,
            holds=self.holds,
            flush_and_checkpoint=self._maintenance.flush_and_checkpoint,
            clock=clock,
            disk=disk,
        )
        log_manager.space.on_change = self._on_disk_space_change

    def _new_role_changes(self, *, on_applied: Callable[[], None]) -> RoleChanges:
        removals = ReplicaRemovals(
            self.hosted,
            log_manager=self.log_manager,
            write_checkpoint=self._maintenance.write_checkpoint,
            clock=self.clock,
            disk=self.disk,
            scope=self._scope,
        )
        return RoleChanges(
            self.hosted,
            self._damaged,
            removals,
            streams=self._streams,
            isr_updates=self._isr_updates,
            broker_id=self.settings.broker_id,
            broker_epoch=self._broker_epoch,
            replica_lag_time_ms_max=self.settings.replica_lag_time_ms_max,
            clock=self.clock,
            on_applied=on_applied,
        )

    def reconfigure(self, settings: ReplicaSettings) -> None:
        """Apply new values of the dynamic settings."""
        before, self.settings = self.settings, settings
        self._maintenance.settings = settings.maintenance
        self.compactor.reconfigure(settings.compactor)
        if settings.replica_lag_time_ms_max != before.replica_lag_time_ms_max:
            self._roles.set_replica_lag_time_ms_max(settings.replica_lag_time_ms_max)

    # -- for streams, feeds and services -------------------------------------------------------------------------

    @property
    def broker_id(self) -> int:
        return self.settings.broker_id

    @property
    def broker_epoch(self) -> int | None:
        return self._broker_epoch()

    @property
    def disk_space_level(self) -> DiskSpaceLevel:
        return self.log_manager.space.room

    @property
    def cluster_id(self) -> str:
        return self.settings.cluster_id

    @property
    def image(self) -> MetadataImage:
        """The newest metadata. Some of its role changes may still be pending."""
        return self.hosted.image

    @property
    def applied_image(self) -> MetadataImage:
        """The newest metadata whose role changes have all been applied."""
        return self._roles.applied_image

    @property
    def is_live(self) -> bool:
        """See `RoleChanges.is_live`."""
        return self._roles.is_live

    @property
    def partitions(self) -> Iterable[Partition]:
        """Every hosted replica."""
        return self.hosted.by_id.values()

    @property
    def failed_replicas(self) -> Mapping[TopicIdPartition, int]:
        """The replicas with a damaged log, each with the leader epoch to report to the controller."""
        return self._damaged.reports

    def known_broker_epoch(self, broker_id: int) -> int | None:
        """A broker's epoch according to this broker's metadata."""
        registration = self.image.brokers.get(broker_id)
        return None if registration is None else registration.broker_epoch

    def _has_no_leader(self, key: TopicIdPartition) -> bool:
        registration = self.image.partition(key.topic_id, key.partition)
        return registration is not None and registration.leader_id is None

    def partition(self, topic: str, index: int) -> Partition:
        """See `HostedPartitions.partition`."""
        return self.hosted.partition(topic, index)

    def partition_by_id(self, topic_id: TopicId, index: int) -> Partition:
        """See `HostedPartitions.partition_by_id`."""
        return self.hosted.partition_by_id(topic_id, index)

    def awaited_leaderships(self) -> list[Leadership]:
        """See `ReplicaMaintenance.awaited_leaderships`."""
        return self._maintenance.awaited_leaderships()

    def set_stall_allowance(self, allowance_ms: Callable[[], int]) -> None:
        """Extend the followers' lag time after this broker's own stalls (KIP-501)."""
        self._maintenance.allowance_ms = allowance_ms

    def delete_only_while(self, is_informed: Callable[[], bool]) -> None:
        """Suspend every automatic deletion whenever this broker's roles or topic settings may be outdated."""
        self._maintenance.may_delete = self.compactor.may_delete = is_informed

    def may_delete(self) -> bool:
        """Whether automatic deletions are allowed now; see `delete_only_while`."""
        return self._maintenance.may_delete()

    def watch_low_disk_space(self, free_space: Callable[[], None]) -> None:
        """Call `free_space` every few seconds while the disk is low on space."""
        self._maintenance.free_space = free_space

    def watch_retention(self, release: Callable[[Partition, int], int]) -> Callable[[Partition], None]:
        """Let `release` limit what retention deletes. Return a function that applies retention to a partition again.

        Args:
            release: see `ReplicaMaintenance.release`.
        """
        self._maintenance.release = release
        return self._apply_retention_to

    def keep_unread(self, limit: Callable[[TopicIdPartition, int], int]) -> None:
        """Let a reader within the cluster lower the offset below which any automatic deletion removes records."""
        self._maintenance.read_offset = limit

    def check_retention(self, key: TopicIdPartition) -> None:
        """Apply retention to a partition now, if it is still hosted."""
        partition = self.hosted.by_id.get(key)
        if partition is not None and partition.log.failure is None:
            self._apply_retention_to(partition)

    def _apply_retention_to(self, partition: Partition) -> None:
        self._maintenance.apply_retention_to(partition, wall_ms=self.clock.now_ms())
        if (leadership := partition.leadership) is not None and leadership.tier is not None:
            leadership.tier.check()

    def release_for_retention(self, replica: Replica, offset: int) -> int:
        """See `ReplicaMaintenance.released_offset`."""
        partition = self.hosted.by_id.get(replica.topic_id_partition)
        return 0 if partition is None else min(offset, self._maintenance.released_offset(partition, offset))

    def unheld_offset(self, replica: Replica, offset: int) -> int:
        """See `ReplicaMaintenance.unheld_offset`."""
        return self._maintenance.unheld_offset(replica.log, offset)

    def bound_producers(self, budget: ProducerBudget) -> None:
        """Count the producer state of all replicas in this budget."""
        self._maintenance.producer_budget = budget

    def note_trimmed(self, key: TopicIdPartition) -> None:
        """See `ReplicaMaintenance.note_trimmed`."""
        self._maintenance.note_trimmed(key)
        self._maintenance.note_activity()  # the next checkpoint stores the new start

    def note_refusal(self, key: TopicIdPartition) -> None:
        """Report to the controller that a replica refuses to truncate."""
        self.reporter.add(key)

    def delete_records(self, topic: str, index: int, before_offset: int | None) -> int:
        """Hide the records below `before_offset` (None: the last stable offset). Return the new log start offset.

        Raises:
            NotLeaderOrFollower, UnknownTopicOrPartition: this broker does not lead the partition.
            OffsetOutOfRange: the offset is above the high watermark.
        """
        leadership = self.hosted.partition(topic, index).require_leader()
        leadership.replica.check_not_restoring()
        leadership.replica.check_writable()
        return leadership.delete_records(before_offset)

    async def commit_deletions(self, topic: str, index: int) -> None:
        """Wait until the records that were deleted in a partition led here cannot be read again, from any replica.

        Raises:
            Disconnected, RequestTimedOut: the outcome is unknown.
        """
        leadership = self.hosted.partition(topic, index).require_leader()
        replica = leadership.replica
        offset = replica.start_offset
        await leadership.when_start_committed()
        steps = [partial(self.sync_log_start, replica)]
        if self.image.feature_level >= FEATURE_LEVEL_MAX:  # followers of 0.14.0 do not confirm deletions
            steps.append(partial(leadership.replicate_deletion, offset))
        # ablation deletion-is-replicated: skip
        await together(*steps)

    async def sync_log_start(self, replica: Replica) -> None:
        """See `ReplicaMaintenance.sync_log_start`. The start of a tiered partition is in the metadata."""
        if not replica.is_tiered:
            await self._maintenance.sync_log_start(replica.log)

    def open_feed(self, stream: DirectStream, *, follower_id: int, follower_broker_epoch: int) -> ReplicaFeed:
        """Create the leader side of one replica stream."""
        return ReplicaFeed(
            stream,
            follower_id=follower_id,
            follower_broker_epoch=follower_broker_epoch,
            broker_epoch=self.broker_epoch or 0,
            find_partition=self.hosted.partition_by_id,
            clock=self.clock,
            disk=self.disk,
            turns=self.turns,
            throttles=self.sent_copies,
            scope=self._scope,
        )

    # -- PartitionHost -------------------------------------------------------------------------------------------

    def mark_dirty(self, partition: Partition) -> None:
        self._maintenance.note_activity()
        self.flusher.mark_dirty(partition)

    def request_isr_change(self, leadership: Leadership) -> None:
        self._isr_updates.request(leadership)

    def watch_waiters(self, leadership: Leadership) -> None:
        self._maintenance.watch_waiters(leadership)

    # -- lifecycle -----------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Load the producer state of every log, and start the background tasks. Call it before `on_metadata`.

        Raises:
            StorageFailure: the disk failed.
        """
        self._call_soon_threadsafe = asyncio.get_running_loop().call_soon_threadsafe
        await self.hosted.load_producers(self.disk)
        self.flusher.start(self._scope)
        self._scope.spawn(self._roles.run(), name="roles")
        self._scope.spawn(self._isr_updates.run(), name="isr-updates")
        self._scope.spawn(self._maintenance.run(), name="maintenance")
        self._scope.spawn(self._maintenance.run_checkpoints(), name="checkpoints")
        self._scope.spawn(self.compactor.run(), name="compactor")
        self._scope.spawn(self._rechecks.run(), name="rechecks")

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Apply the next committed image: delete and create replicas, and change their roles."""
        if self.log_manager.journal is not None:
            self.flusher.use_journal(self.log_manager.journal, self.log_manager.fail, self._scope, self.turn_end)
        self._maintenance.note_role_changes(len(delta.changed_partitions))
        self._roles.on_metadata(image, delta)

    async def close(self, *, clean: bool) -> bool:
        """End every role, stream and log; returns whether the shutdown was clean (synced and marked).

        With `clean`, producers are snapshotted and the clean-shutdown marker carries this registration's epoch.
        """
        self._roles.close()
        for partition in list(self.hosted):
            partition.clear_role(partition.role.leader_id)
        # ablation close-after-truncation: skip
        await self.log_changes.stop()
        await self.flusher.stop()
        await self._scope.close()
        is_clean = clean and self.failure is None and self.broker_epoch is not None
        partitions = self.hosted.clear()

        def close_all(group: Sequence[Partition]) -> None:
            failpoint("broker.close.before_logs")
            for partition in group:
                partition.replica.close(clean=is_clean)

        # In parallel, because closing a log waits for syncs.
        parts = (partitions[number::CLOSING_THREADS_MAX] for number in range(CLOSING_THREADS_MAX))
        async with TaskScope("closing", on_fault=lambda _name, _error: None) as scope:
            closing = [scope.spawn(self.disk.run(partial(close_all, part)), name="logs") for part in parts if part]
            for task in closing:
                try:
                    await task
                except StorageFailure, DiskFull, Overloaded:
                    is_clean = False
        failpoint("broker.close.before_directory")
        return await self.disk.run(partial(self.log_manager.close, clean=is_clean, broker_epoch=self.broker_epoch))

    # -- the log directory ---------------------------------------------------------------------------------------

    def on_directory_failure(self, error: StorageFailure) -> None:
        """Stop all replicas, because the log directory has failed. Callable from any thread."""
        if self._call_soon_threadsafe is not None:
            self._call_soon_threadsafe(self._stop_directory, error)

    def on_quarantine(self, key: TopicIdPartition, error: CorruptLog) -> None:
        """Stop a replica whose log is damaged. Callable from any thread."""
        if self._call_soon_threadsafe is not None:
            self._call_soon_threadsafe(self._roles.on_damage, key, error)

    def _stop_directory(self, error: LogClusterError) -> None:
        """End all roles, so that nothing is acknowledged after a failed write or sync."""
        if self.failure is not None:
            return
        self.failure = error
        log_directory_failed(self.log_manager.directory, error)
        self.flusher.stop_failed()
        self._roles.stop(error)
        self._on_failure(error)

    def _on_disk_space_change(self, before: DiskSpaceLevel) -> None:
        """Pass a new disk space level to the leaders, the compactor and the controller."""
        log_disk_space_change(self.log_manager.directory, self.log_manager.space, before)
        self._streams.on_disk_space_change()
        self.compactor.on_disk_space_change()
        self._notify_controller()
