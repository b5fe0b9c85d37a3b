"""Periodic maintenance of hosted replicas: request timeouts, lagging followers, checkpoints, retention and expiry.

The most frequent check visits only partitions with waiting requests. The second visits partitions that this broker
leads and that have other replicas. The rest runs rarely, and does its disk work off the event loop. An idle broker
writes no checkpoint. Many partitions are spread over several turns of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from logcluster.broker.cluster_clock import safe_retention_ms, stamp_ms
from logcluster.broker.replication.flusher import Flusher
from logcluster.broker.replication.holds import DeletionHolds
from logcluster.broker.replication.hosted import HostedPartitions
from logcluster.broker.replication.isr_updates import IsrUpdates
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.core.replication.producer_budget import SWEEP_INTERVAL_MS, ProducerBudget
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import LogClusterError, Overloaded, RequestTimedOut
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN, in_turns
from logcluster.runtime.ticks import wait_for_tick
from logcluster.runtime.wakeups import Signal
from logcluster.storage.append_times_file import entry_of
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_flush import SYNCER
from logcluster.storage.log_manager import LogManager

TICK_MS: Final = 100
EPOCHS_PER_TURN: Final = 10
EPOCHS_PAUSE_MS: Final = 2_000
"""How long epoch histories are not written after many role changes. Each sync would delay the clients' retries."""
ROLE_CHANGES_MANY: Final = 100
IDLE_QUEUES_CHECK_MS: Final = 1_000
"""Kernel I/O queues that were idle for this long are released; see `FileSyncer.release_unused`."""
TRASH_DELAY_MS: Final = 60_000
"""Deleted segments are kept this long so that their readers can finish, unless the disk is low on space."""
AT_ONCE: Final = 0
"""The due time of trash that is removed in the next tick."""
SPACE_CHECK_MS: Final = 1_000
"""Free space is polled, because other processes use the disk too. While it is low, every tick measures it."""
TRIMMED_PER_TICK: Final = 5
"""Deleting the active segment of a log starts a new one, which waits for the disk."""
SWEPT_PRODUCERS_PER_TURN: Final = 10_000
SWEPT_PARTITION_COST: Final = 20
LOG_START_TIMEOUT_MS: Final = 8_000
LOG_START_RETRY_MS: Final = 500
"""A checkpoint is skipped if any log is truncated meanwhile."""
EARLY_RETENTION_MS: Final = 2_000
"""The retention interval while the disk is low on space."""
EARLY_BALLAST_RESERVES: Final = 8
"""With fewer reserves of free space than this, the ballast file is created at once.

Such a disk could fill before the first checkpoint, and the ballast would then come out of the reserve.
"""
APPEND_TIMES_BYTES_PER_MS: Final = 100
"""A larger file of append times is written less often."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MaintenanceSettings:
    """The intervals of the maintenance tasks, in milliseconds."""

    in_sync_check_interval_ms: int = 500
    checkpoint_interval_ms: int = 5_000
    retention_check_interval_ms: int = 300_000
    producer_expiration_ms: int = 24 * 60 * 60 * 1000


class ReplicaMaintenance:
    """The periodic work on the hosted partitions. Call `run` and `run_checkpoints` in a task scope.

    Attributes:
        release: given the offset below which retention wants to delete a partition's records, returns the offset below
            which it may do so now. It is not consulted while the disk is full.
        may_delete: see `ReplicaManager.delete_only_while`.
        free_space: see `ReplicaManager.watch_low_disk_space`.
        read_offset: see `ReplicaManager.keep_unread`.
    """

    def __init__(
        self,
        hosted: HostedPartitions,
        settings: MaintenanceSettings,
        *,
        log_manager: LogManager,
        flusher: Flusher,
        isr_updates: IsrUpdates,
        clock: Clock,
        disk: DiskExecutor,
    ) -> None:
        self.release: Callable[[Partition, int], int] | None = None
        self.may_delete: Callable[[], bool] = lambda: True
        self.free_space: Callable[[], None] = lambda: None
        self.read_offset: Callable[[TopicIdPartition, int], int] = lambda _, offset: offset
        self.producer_budget: ProducerBudget | None = None
        self.holds = DeletionHolds()
        self._hosted = hosted
        self.settings = settings
        self._log_manager = log_manager
        self._flusher = flusher
        self._isr_updates = isr_updates
        self.allowance_ms: Callable[[], int] = lambda: 0
        self._clock = clock
        self._disk = disk
        self._waiting: dict[Leadership, None] = {}
        self._unchecked: list[Leadership] = []
        self._unwritten_epochs: list[Partition] = []
        self._trimmed: dict[TopicIdPartition, None] = {}
        self._checkpoints_due = 0
        self._checkpointing = asyncio.Lock()
        self._checkpoint_wanted = asyncio.Event()
        self._has_new_append_times = False
        self._next_append_times_ms = 0
        self._checkpointed = Signal()
        self._next_epochs_ms = 0
        self._trash: list[tuple[int, list[str]]] = []
        self._next_space_ms = 0
        self._next_early_retention_ms = 0
        self._has_ballast = False

    def watch_waiters(self, leadership: Leadership) -> None:
        """Check the deadlines of the requests that wait for a commit, until none is left."""
        self._waiting[leadership] = None

    def awaited_leaderships(self) -> list[Leadership]:
        """The leaderships in which a request may be waiting for a commit."""
        return list(self._waiting)

    def note_activity(self) -> None:
        """Enable the next two checkpoints after an append. The second one records it as committed."""
        self._checkpoints_due = 2

    def note_trimmed(self, key: TopicIdPartition) -> None:
        """Delete the segments below a log's new start offset, without waiting for the next retention check."""
        self._trimmed[key] = None

    def flush_and_checkpoint(self, partition: Partition) -> None:
        """Flush a log and write a checkpoint soon, because compaction waits for both."""
        self._flusher.write_epochs(partition)
        self.note_activity()
        self._checkpoint_wanted.set()

    def note_role_changes(self, count: int) -> None:
        """Pause the writing of epoch histories if many partitions change roles, because their clients all retry."""
        self._has_new_append_times = True
        if count >= ROLE_CHANGES_MANY:
            self._next_epochs_ms = self._clock.monotonic_ms() + EPOCHS_PAUSE_MS

    async def run(self) -> None:
        """Run the periodic tasks until cancelled."""
        clock = self._clock
        settings = self.settings
        start_ms = clock.monotonic_ms()
        next_in_sync_ms = start_ms + settings.in_sync_check_interval_ms
        last_checkpoint_ms = last_retention_ms = last_sweep_ms = start_ms
        next_queues_ms = start_ms + IDLE_QUEUES_CHECK_MS
        while True:
            await wait_for_tick(clock, TICK_MS)
            now_ms, settings = clock.monotonic_ms(), self.settings
            self.expire_waiters(now_ms)
            if now_ms >= self._next_epochs_ms:
                self._write_epochs()
            if self._trimmed:
                await self._delete_trimmed()
            await self.check_disk_space(now_ms)
            if self._trash and self._trash[-1][0] == AT_ONCE:
                await self._empty_trash(now_ms)
            if now_ms >= next_in_sync_ms:
                next_in_sync_ms = now_ms + settings.in_sync_check_interval_ms
                self._unchecked = self._unchecked or list(self._hosted.led())
            self.check_in_sync(now_ms)
            self._check_journal()
            if now_ms >= last_checkpoint_ms + settings.checkpoint_interval_ms:
                last_checkpoint_ms = now_ms
                self._checkpoint_wanted.set()
                await self._empty_trash(now_ms)
                await self._keep_ballast()
            if now_ms >= next_queues_ms:
                next_queues_ms = now_ms + IDLE_QUEUES_CHECK_MS
                if SYNCER.has_idle_queues:
                    await self._disk.run(SYNCER.release_unused)
            if now_ms >= last_retention_ms + settings.retention_check_interval_ms:
                last_retention_ms = now_ms
                await self.apply_retention(now_ms)
            if now_ms >= last_sweep_ms + SWEEP_INTERVAL_MS and self.producer_budget is not None:
                last_sweep_ms = now_ms
                await self._sweep_producers(self.producer_budget, now_ms)

    def _check_journal(self) -> None:
        journal = self._log_manager.journal
        if journal is not None and journal.size_bytes:
            self.note_activity()
            if journal.needs_checkpoint and not self._checkpointing.locked():
                self._checkpoint_wanted.set()

    async def run_checkpoints(self) -> None:
        """Write checkpoints until cancelled. One can sync thousands of segments, which `run` must not wait for."""
        while True:
            await self._checkpoint_wanted.wait()
            self._checkpoint_wanted.clear()
            await self.checkpoint()
            self._checkpointed.notify()
            if self._has_new_append_times and self._clock.monotonic_ms() >= self._next_append_times_ms:
                await self._write_append_times()

    async def _write_append_times(self) -> None:
        self._has_new_append_times = False
        entries: list[bytes] = []
        async for logs in in_turns(list(self._log_manager.logs()), self._clock):
            entries += map(entry_of, logs)
        self._next_append_times_ms = self._clock.monotonic_ms() + sum(map(len, entries)) // APPEND_TIMES_BYTES_PER_MS
        with suppress(LogClusterError):  # the log directory has failed, and reports that itself
            await self._disk.run(partial(self._log_manager.write_append_times, entries, writer=".background"))

    async def sync_log_start(self, log: PartitionLog) -> None:
        """Return when a restart would find the log's current start offset. Concurrent callers share a checkpoint.

        Raises:
            RequestTimedOut: no checkpoint could be written.
        """
        offset = log.log_start_offset

        def is_stored() -> bool:
            return not log.segment_count or self._log_manager.stored_log_start(log) >= offset

        deadline_ms = self._clock.monotonic_ms() + LOG_START_TIMEOUT_MS
        while not is_stored():
            if self._clock.monotonic_ms() >= deadline_ms:
                raise RequestTimedOut(f"the broker could not store the new start offset of {log.topic_partition}")
            self.note_activity()
            self._checkpoint_wanted.set()
            await self._checkpointed.until(is_stored, LOG_START_RETRY_MS)

    async def _sweep_producers(self, budget: ProducerBudget, now_ms: int) -> None:
        cost = 0
        for partition in list(self._hosted):
            if count := len(partition.producers):
                # Without a leader, a producer that seems idle may be waiting to retry.
                has_leader = partition.leader_id is not None
                budget.sweep(partition.producers, partition.high_watermark if has_leader else 0, now_ms)
                cost += count + SWEPT_PARTITION_COST
            if cost >= SWEPT_PRODUCERS_PER_TURN:
                cost = 0
                await self._clock.sleep_ms(0)
        budget.end_sweep(now_ms)

    def expire_waiters(self, now_ms: int) -> None:
        """Fail the produce requests that have timed out."""
        if self._waiting:
            self._waiting = {one: None for one in self._waiting if one.waiters.queue and one.expire_waiters(now_ms)}

    def _write_epochs(self) -> None:
        """Schedule the epoch histories that the checkpoint waits for. Only a few per tick, because no request waits."""
        count = 1 if self._flusher.has_backlog else EPOCHS_PER_TURN
        for partition in self._unwritten_epochs[:count]:
            self._flusher.write_epochs(partition)
        del self._unwritten_epochs[:count]

    async def _delete_trimmed(self) -> None:
        for key in list(islice(self._trimmed, TRIMMED_PER_TICK)):
            del self._trimmed[key]
            partition = self._hosted.by_id.get(key)
            if partition is None or partition.log.failure is not None:
                continue
            with suppress(LogClusterError):  # the log directory has failed, and reports that itself
                await self._delete_hidden_segments(partition.replica)

    async def _delete_hidden_segments(self, replica: Replica) -> None:
        """Delete the segments that lie below a log's start offset.

        Their producer state is synced first, so that a retry is recognized even after a power failure.
        """
        log = replica.log
        end_offset = log.close_hidden_segments(replica.last_stable_offset)
        if end_offset is None:
            return
        # ablation producers-before-deletion: False
        if len(replica.producers):
            replica.ensure_producer_snapshot(end_offset)
            await self._disk.run(partial(log.sync_producer_snapshot, end_offset))
        log.apply_retention(self._clock.now_ms(), high_watermark=end_offset, retention_ms=None, retention_bytes=None)
        if replica.is_tiered:  # a minute of uploaded segments could be many times the local retention
            self._trash.append((AT_ONCE, log.take_trash()))

    async def check_disk_space(self, now_ms: int) -> None:
        """Measure the free disk space, and free some if it is low."""
        space = self._log_manager.space
        if self._log_manager.failure is not None or (
            now_ms < self._next_space_ms and space.room is DiskSpaceLevel.PLENTY
        ):
            return
        self._next_space_ms = now_ms + SPACE_CHECK_MS
        if space.measure() is DiskSpaceLevel.PLENTY:
            if space.usable_bytes < EARLY_BALLAST_RESERVES * space.reserve_bytes:
                await self._keep_ballast()
            return
        if now_ms >= self._next_early_retention_ms:
            self._next_early_retention_ms = now_ms + EARLY_RETENTION_MS
            self.free_space()
            await self.apply_retention(now_ms)
            await self._keep_ballast()
        await self._empty_trash(now_ms, at_once=True)

    async def _keep_ballast(self) -> None:
        """Create the ballast file, which reserves disk space for the next startup."""
        log_manager = self._log_manager
        if self._has_ballast or log_manager.failure is not None:
            return
        try:
            self._has_ballast = await self._disk.run(log_manager.keep_ballast)
        except LogClusterError:
            return  # the log directory has failed, and reports that itself

    def check_in_sync(self, now_ms: int) -> None:
        """Request ISR changes for lagging followers, and for followers that could not be proposed earlier.

        Each call checks a limited number of partitions. A follower that has lagged for seconds can be removed a little
        later.
        """
        chunk = self._unchecked[:PARTITIONS_PER_TURN]
        del self._unchecked[:PARTITIONS_PER_TURN]
        allowance_ms = self.allowance_ms()
        for leadership in chunk:
            if not leadership.is_over:
                self._check_partition(leadership, now_ms, allowance_ms)

    def _check_partition(self, leadership: Leadership, now_ms: int, allowance_ms: int) -> None:
        state = leadership.state
        if not state.remotes:
            if state.is_recovering:
                self._isr_updates.request(leadership)
            return
        if state.has_follower_low_on_space():  # a follower cannot apply retention itself
            partition = self._hosted.by_id.get(leadership.replica.topic_id_partition)
            if partition is not None and partition.log.failure is None:
                self.apply_retention_to(partition, wall_ms=self._clock.now_ms())
        if state.has_out_of_sync_replicas:
            leadership.recheck(now_ms)
        if state.pending is None and state.needs_isr_change(now_ms - allowance_ms):
            self._isr_updates.request(leadership)

    async def checkpoint(self) -> None:
        """Write the recovery points and high watermarks, and flush the dirty logs with `flush.mode=async`."""
        if self._checkpoints_due == 0 or self._log_manager.failure is not None:
            return
        self._checkpoints_due -= 1
        self._has_new_append_times = True
        self._flusher.flush_lazily()
        unwritten_epochs: list[Partition] = []
        async for hosted in in_turns(list(self._hosted), self._clock):
            unwritten_epochs.extend(partition for partition in hosted if partition.log.is_held_back)
        self._unwritten_epochs = unwritten_epochs
        if unwritten_epochs:
            self._checkpoints_due = max(1, self._checkpoints_due)  # the next one can advance their recovery points
        await self.write_checkpoint()

    async def write_checkpoint(self) -> None:
        """Write a checkpoint of the current logs, after the one that is in progress."""
        async with self._checkpointing:
            write = self._log_manager.begin_checkpoint()
            async for logs in in_turns(list(self._log_manager.logs()), self._clock):
                write.take(logs)
            write.seal()
            failpoint("replication.upkeep.before_checkpoint")
            try:
                await self._disk.run(write.run)
            except LogClusterError:
                return  # the log directory has failed, and reports that itself

    async def apply_retention(self, now_ms: int) -> None:
        """Delete old segments, by the cluster time, and forget idle producers, by the monotonic `now_ms`."""
        wall_ms = self._clock.now_ms()
        self._has_new_append_times = True
        async for chunk in in_turns(list(self._hosted), self._clock):
            for partition in chunk:
                if partition.log.failure is None:
                    partition.producers.expire(now_ms, expiration_ms=self.settings.producer_expiration_ms)
                    self.apply_retention_to(partition, wall_ms=wall_ms)
        self._collect_trash(now_ms)

    def apply_retention_to(self, partition: Partition, *, wall_ms: int) -> None:
        """Delete old segments of one partition. Only a leader decides that; a follower adopts its log start offset.

        If it is tiered or has producer state, the files are left to `_delete_hidden_segments`, in a later turn.
        """
        log, leadership = partition.log, partition.leadership
        failpoint("replication.upkeep.before_retention")
        if leadership is not None:  # the cluster time may have been set back
            log.append_times.complete(log.log_end_offset, stamp_ms(self._clock))
        # ablation retention-by-leader: not partition.replica.is_tiered
        if leadership is not None and not partition.replica.is_tiered:
            start_offset = log.log_start_offset
            with suppress(LogClusterError):  # the log directory has failed, and reports that itself
                log.apply_retention(
                    wall_ms,
                    high_watermark=partition.replica.last_stable_offset,  # an open transaction stays whole (P5)
                    retention_ms=safe_retention_ms(
                        self._clock, log.config.retention_ms, partition.replica.config.retention_start_ms
                    ),
                    retention_bytes=log.config.retention_bytes,
                    release=partial(self.released_offset, partition),
                    only_hide=len(partition.producers) > 0,
                )
            # ablation retention-by-leader: leadership
            if log.log_start_offset > start_offset:
                leadership.announce_log_start()
        if log.size_bytes and log.files.segments.segments[0].next_offset <= log.log_start_offset:
            self.note_trimmed(partition.topic_id_partition)

    def released_offset(self, partition: Partition, offset: int) -> int:
        """Limit the offset below which retention wants to delete records to what it may delete now."""
        offset = self.unheld_offset(partition.log, offset)
        if self.release is None or not offset:
            return offset
        return self.release(partition, offset)

    def unheld_offset(self, log: PartitionLog, offset: int) -> int:
        """Limit the offset below which a log's oldest records are deleted. All automatic deletions call this (P11)."""
        # ablation deletion-needs-controller: False
        if not self.may_delete():
            return 0
        if self._must_free_space(log, offset):
            return offset
        offset = self.read_offset(log.topic_id_partition, offset)
        return self.holds.limit(log.topic_id_partition, offset, self._clock.monotonic_ms())

    def _must_free_space(self, log: PartitionLog, offset: int) -> bool:
        frees_disk = offset > log.log_start_offset  # unlike records that are only in the object store
        return frees_disk and self._log_manager.space.room >= DiskSpaceLevel.FULL

    def _collect_trash(self, now_ms: int) -> None:
        paths = self._log_manager.collect_trash()
        if paths:
            self._trash.append((now_ms + TRASH_DELAY_MS, paths))

    async def _empty_trash(self, now_ms: int, *, at_once: bool = False) -> None:
        self._collect_trash(now_ms)
        due = [paths for due_ms, paths in self._trash if at_once or due_ms <= now_ms]
        if due:
            failpoint("replication.upkeep.before_trash")
            self._trash = [] if at_once else [entry for entry in self._trash if entry[0] > now_ms]
            for paths in due:
                try:
                    await self._disk.run(partial(self._log_manager.remove_paths, paths))
                except Overloaded:
                    self._trash.append((now_ms + TICK_MS, paths))
                except LogClusterError:
                    return  # the log directory has failed, and reports that itself
