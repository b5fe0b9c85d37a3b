"""Group commit for one log directory: dirty logs are synced off the event loop as soon as a worker is free.

With `flush.mode=sync`, a replica reports only flushed offsets, so every acknowledgement waits for a flush. Small
appends go through the journal, if there is one (`journal_rounds`). This module syncs the logs of all others.

An idle flusher adds no delay. The first append starts a flush at once, and appends that arrive meanwhile form the next
round. In a round, up to `workers_max` workers sync several logs in parallel, and their completion is announced
together. Followers then report, and leaders respond, for all of them at once. Each worker takes a small group, so
thousands of dirty logs complete gradually instead of all at the end.

Slow flushes take no part in rounds, and leave one worker free for other logs. New logs are slow because they need
several syncs. So are logs that no request waits for, such as the copies of a move, because they may have a lot to
write. `flush_lazily` flushes partitions with `flush.mode=async`, only to keep the recovery scan after a restart short.

A failed sync is never retried. The data counts as lost, and `on_failure` stops the directory (P8).
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from logcluster.broker.replication.journal_rounds import JournalRounds
from logcluster.broker.replication.partition import Partition
from logcluster.model.errors import LogClusterError, StorageFailure
from logcluster.runtime.clock import perf_counter_ns
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.journal.writer import Journal
from logcluster.storage.log_flush import PendingFlush, run_batched

DISK_FULL_RETRY_MS: Final = 200
"""The delay before retrying a flush that found no disk space for the log's auxiliary files."""

GROUP_MAX: Final = 64
"""The number of logs that one worker syncs together, and that therefore wait for one another."""

Group = Sequence[tuple[Partition, PendingFlush]]


class Flusher:
    """Flushes the partitions of one log directory. Call `start` with a task scope.

    Args:
        on_failure: called once per failed group. It must ensure that no more writes to the directory are acknowledged.
    """

    def __init__(
        self, disk: DiskExecutor, *, on_failure: Callable[[LogClusterError], None], workers_max: int = 4
    ) -> None:
        self._disk = disk
        self._on_failure = on_failure
        self.on_flush: Callable[[float], None] | None = None
        """Receives the duration of each group's sync in seconds, including the wait for a thread."""
        self._workers_max = workers_max
        self._journal_rounds: JournalRounds | None = None
        self._dirty: dict[Partition, None] = {}
        self._slow: dict[Partition, None] = {}
        """Dirty logs that take longer: new logs, whose directories need a sync too, copies and lazy flushes."""
        self._lazy: dict[Partition, None] = {}
        """Dirty logs with `flush.mode=async`, which wait for `flush_lazily`."""
        self._unwritten_epochs: dict[Partition, None] = {}
        self._unwritten_epochs_waiter: asyncio.Future[None] | None = None
        self._idle_workers: list[asyncio.Future[None]] = []
        self._has_stopped = False
        self._busy_count = 0
        self._round_results: list[tuple[Group, LogClusterError | None]] = []
        """The groups of the current round that have finished, each with its error."""
        self._began_s: list[float] = []
        """The start times of the current round's syncs in progress, oldest first."""
        self._slow_began_s: list[float] = []
        self._last_group_was_slow = False
        self._drained: asyncio.Future[None] | None = None

    @property
    def dirty_count(self) -> int:
        """The number of partitions that wait for a flush, including those with `flush.mode=async`."""
        journaled = 0 if self._journal_rounds is None else len(self._journal_rounds.dirty)
        return journaled + len(self._dirty) + len(self._slow) + len(self._lazy)

    @property
    def has_backlog(self) -> bool:
        """Whether more logs wait for a sync than fit into one group."""
        return len(self._dirty) + len(self._slow) > GROUP_MAX

    def pending_ms(self, *, with_large: bool) -> int:
        """The age of the oldest sync in progress, or 0. New logs, copies and lazy flushes count as large."""
        began_s = self._began_s + self._slow_began_s if with_large else self._began_s
        if self._journal_rounds is not None and self._journal_rounds.began_s is not None:
            began_s = [*began_s, self._journal_rounds.began_s]
        return int((asyncio.get_running_loop().time() - min(began_s)) * 1000) if began_s else 0

    def start(self, scope: TaskScope) -> None:
        """Start the workers in `scope`."""
        for number in range(self._workers_max):
            scope.spawn(self._run_worker(), name=f"flusher-{number}")
        scope.spawn(self._write_epochs(), name="epochs")

    def use_journal(
        self, journal: Journal, fail: Callable[[StorageFailure], object], scope: TaskScope, turn_end: TurnEnd
    ) -> None:
        """Flush small appends through the journal from now on; idempotent. `fail` must stop all logs."""
        if self._journal_rounds is None and not self._has_stopped:
            self._journal_rounds = JournalRounds(
                journal,
                disk=self._disk,
                scope=scope,
                turn_end=turn_end,
                flush_directly=self._flush_directly,
                on_sync=self._observe,
                on_failure=fail,
            )

    def _observe(self, seconds: float) -> None:
        if self.on_flush is not None:
            self.on_flush(seconds)

    def mark_dirty(self, partition: Partition) -> None:
        """Schedule a flush of the partition. Its `is_dirty` stays set until nothing is left to sync."""
        replica, rounds = partition.replica, self._journal_rounds
        if not replica.is_synced_before_report and not replica.is_copying:
            self._lazy[partition] = None
        elif rounds is None or replica.is_copying:
            self._flush_directly(partition)
        else:
            rounds.dirty[partition] = None
            if not rounds.is_busy:
                rounds.wake()

    def _flush_directly(self, partition: Partition) -> None:
        self._lazy.pop(partition, None)
        queue = self._slow if partition.log.has_new_names or partition.replica.is_copying else self._dirty
        queue[partition] = None
        self._wake_worker()

    def _retry_flush(self, partition: Partition) -> None:
        if not self._has_stopped and partition.log.failure is None:
            self.mark_dirty(partition)

    def flush_lazily(self) -> None:
        """Flush the dirty logs with `flush.mode=async`. Called periodically."""
        if self._lazy:
            self._slow.update(self._lazy)
            self._lazy = {}
            self._wake_worker()

    def write_epochs(self, partition: Partition) -> None:
        """Schedule a flush that also writes the log's leader epoch history. Only the checkpoint waits for it."""
        self._unwritten_epochs[partition] = None
        if self._unwritten_epochs_waiter is not None and not self._unwritten_epochs_waiter.done():
            self._unwritten_epochs_waiter.set_result(None)

    def stop_failed(self) -> None:
        """Drop all queued work and accept no more, because the log directory has failed."""
        self._has_stopped = True
        for queue in (self._dirty, self._slow, self._lazy, self._unwritten_epochs):
            queue.clear()
        if self._journal_rounds is not None:
            self._journal_rounds.stop()

    def forget(self, partition: Partition) -> None:
        """Drop the queued work of a partition that is no longer hosted."""
        for queue in (self._dirty, self._slow, self._lazy, self._unwritten_epochs):
            queue.pop(partition, None)

    def _wake_worker(self) -> None:
        idle = self._idle_workers
        while idle:
            future = idle.pop()
            if not future.done():
                future.set_result(None)
                return

    async def _run_worker(self) -> None:
        while not self._has_stopped:
            queue = self._next_queue()
            if not queue or (queue is self._dirty and self._round_results):
                waiting: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                self._idle_workers.append(waiting)
                await waiting
                continue
            self._last_group_was_slow = queue is self._slow
            group = self._take_group(queue)
            if self._next_queue():
                self._wake_worker()
            if not group:
                continue
            if queue is self._slow:
                await self._flush_slow(group)
            else:
                await self._flush_in_round(group)
            del group  # an idle worker must not hold a partition that has left this broker

    async def _flush_slow(self, group: Group) -> None:
        began_s = asyncio.get_running_loop().time()
        self._slow_began_s.append(began_s)
        try:
            failure = await self._sync(group)
        finally:
            self._slow_began_s.remove(began_s)
        self._complete(group, failure)

    async def _flush_in_round(self, group: Group) -> None:
        began_s = asyncio.get_running_loop().time()
        self._began_s.append(began_s)
        try:
            self._round_results.append((group, await self._sync(group)))
        finally:
            self._began_s.remove(began_s)
        if self._began_s:
            return  # the last worker to finish completes the whole round
        groups, self._round_results = self._round_results, []
        for synced, failure in groups:
            self._complete(synced, failure)
        for _ in range(min(len(self._dirty), self._workers_max)):
            self._wake_worker()

    def _next_queue(self) -> dict[Partition, None]:
        """Choose the queue for the next group, so that neither slow nor ordinary flushes starve the others."""
        if not self._slow:
            return self._dirty
        if not self._dirty:
            reserved = 1 if self._workers_max > 2 else 0
            return self._slow if len(self._slow_began_s) < self._workers_max - reserved else self._dirty
        return self._dirty if self._slow_began_s or self._last_group_was_slow else self._slow

    def _take_group(self, queue: dict[Partition, None]) -> Group:
        """Remove one worker's share from the queue and prepare its flushes. Skip logs whose flush is in progress."""
        free_workers = max(1, self._workers_max - self._busy_count)
        share = min(GROUP_MAX, math.ceil(len(queue) / free_workers))
        group: list[tuple[Partition, PendingFlush]] = []
        for partition in list(islice(queue, share)):
            del queue[partition]
            log = partition.log
            pending = None if log.failure is not None else log.prepare_flush()
            if pending is not None:
                group.append((partition, pending))
            elif log.failure is not None or not log.is_dirty:
                partition.replica.is_dirty = False
        return group

    async def _write_epochs(self) -> None:
        """Write leader epoch histories one log at a time, because no request waits for them."""
        while not self._has_stopped:
            if not self._unwritten_epochs:
                self._unwritten_epochs_waiter = asyncio.get_running_loop().create_future()
                await self._unwritten_epochs_waiter
                continue
            partition, _ = self._unwritten_epochs.popitem()
            pending = None if partition.log.failure is not None else partition.log.prepare_flush(with_epochs=True)
            if pending is not None:
                group = [(partition, pending)]
                self._complete(group, await self._sync(group))

    async def stop(self) -> None:
        """Accept no more work, and wait for the syncs in progress. Cancellation: the syncs continue."""
        self._has_stopped = True
        while self._idle_workers:
            self._wake_worker()
        self._unwritten_epochs.clear()
        if self._journal_rounds is not None:
            self._journal_rounds.stop()
            await self._journal_rounds.drain()
        while self._busy_count:
            self._drained = asyncio.get_running_loop().create_future()
            await self._drained

    async def _sync(self, group: Group) -> LogClusterError | None:
        """Sync a group on a disk thread. Return the error if that fails."""
        failures: list[LogClusterError] = []

        def run() -> None:
            try:
                run_batched([pending for _, pending in group])
            except StorageFailure as error:
                failures.append(error)

        self._busy_count += 1
        try:
            failpoint("replication.flusher.before_sync")
            began_ns = perf_counter_ns()
            await self._disk.run(run)
            self._observe((perf_counter_ns() - began_ns) / 1e9)
        finally:
            self._busy_count -= 1
            if not self._busy_count and self._drained is not None and not self._drained.done():
                self._drained.set_result(None)
        return failures[0] if failures else None

    def _complete(self, group: Group, failure: LogClusterError | None) -> None:
        """Advance the group's flushed offsets and notify the roles, or stop the directory after a failure."""
        failpoint("replication.flusher.before_complete")
        for partition, pending in group:
            partition.log.complete_flush(pending)
        if failure is not None:
            failpoint("replication.flusher.before_stop")
            self._has_stopped = True
            self._on_failure(failure)
            return
        failpoint("replication.flusher.before_report")
        for partition, pending in group:
            partition.role.on_flushed()
            if pending.is_postponed:
                asyncio.get_running_loop().call_later(DISK_FULL_RETRY_MS / 1000, self._retry_flush, partition)
            elif partition.log.failure is None and partition.log.is_dirty:
                self.mark_dirty(partition)
            else:
                partition.replica.is_dirty = False
