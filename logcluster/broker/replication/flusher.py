"""Group commit for one log directory: dirty logs are synced off the event loop as soon as a worker is free.

Small appends go through the journal, if there is one (`journal_rounds`). This module syncs the logs of all others.

An idle flusher adds no delay. The first append starts a flush at once, and appends that arrive meanwhile form the next
round. In a round, up to `workers_max` workers sync several logs in parallel, and their completion is announced
together. Followers then report, and leaders respond, for all of them at once. Each worker takes a small group, so
thousands of dirty logs complete gradually instead of all at the end.

New logs need several syncs. They leave one worker free for other logs and do not take part in rounds. Neither do logs
that no request waits for, such as the copies of a move, because they may have a lot to write. `flush_lazily` flushes
partitions with `flush.mode=async`, only to keep the recovery scan after a restart short.

A failed sync is never retried. The data counts as lost, and `on_failure` stops the directory (P8).
"""

from __future__ import annotations

import asyncio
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

NO_ROOM_PAUSE_MS: Final = 200
"""Before a flush is tried again that found no room for the files beside the log."""

GROUP_MAX: Final = 64
"""Logs that wait for one another's syncs."""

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
        """Told the seconds that each group took, waiting for a thread included."""
        self._workers_max = workers_max
        self._rounds: JournalRounds | None = None
        self._dirty: dict[Partition, None] = {}
        self._slow: dict[Partition, None] = {}
        """Dirty, too, and likely to take longer: new logs, whose directories are to be synced as well; lazy ones."""
        self._lazy: dict[Partition, None] = {}
        self._held_back: dict[Partition, None] = {}
        self._held_back_waiter: asyncio.Future[None] | None = None
        self._idle: list[asyncio.Future[None]] = []
        self._has_stopped = False
        self._busy_count = 0
        self._round: list[tuple[Group, LogClusterError | None]] = []
        """What is synced already in the present round, or why not."""
        self._began_s: list[float] = []
        """When the syncs of the present round began, oldest first."""
        self._slow_began_s: list[float] = []
        self._had_slow = False
        self._drained: asyncio.Future[None] | None = None

    @property
    def dirty_count(self) -> int:
        """Partitions waiting for a flush, those of `flush.mode=async` included."""
        journaled = 0 if self._rounds is None else len(self._rounds.dirty)
        return journaled + len(self._dirty) + len(self._slow) + len(self._lazy)

    @property
    def has_backlog(self) -> bool:
        """Whether more logs wait for their syncs than one group takes."""
        return len(self._dirty) + len(self._slow) > GROUP_MAX

    def pending_ms(self, *, with_large: bool) -> int:
        """The age of the oldest sync in progress, or 0. New logs, copies and lazy flushes count as large."""
        began_s = self._began_s + self._slow_began_s if with_large else self._began_s
        if self._rounds is not None and self._rounds.began_s is not None:
            began_s = [*began_s, self._rounds.began_s]
        return int((asyncio.get_running_loop().time() - min(began_s)) * 1000) if began_s else 0

    def start(self, scope: TaskScope) -> None:
        """Begin to work, in tasks of `scope`."""
        for number in range(self._workers_max):
            scope.spawn(self._work(), name=f"flusher-{number}")
        scope.spawn(self._write_epochs(), name="epochs")

    def use_journal(
        self, journal: Journal, fail: Callable[[StorageFailure], object], scope: TaskScope, turn_end: TurnEnd
    ) -> None:
        """Flush small appends through the journal from now on; idempotent. `fail` must stop all logs."""
        if self._rounds is None and not self._has_stopped:
            self._rounds = JournalRounds(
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
        """There is something to sync in `partition`; its `is_dirty` stays set until nothing is left to sync."""
        replica, rounds = partition.replica, self._rounds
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
        self._wake_one()

    def _mark_again(self, partition: Partition) -> None:
        if not self._has_stopped and partition.log.failure is None:
            self.mark_dirty(partition)

    def flush_lazily(self) -> None:
        """Flush now what `flush.mode=async` left; called once in a while."""
        if self._lazy:
            self._slow.update(self._lazy)
            self._lazy = {}
            self._wake_one()

    def write_epochs(self, partition: Partition) -> None:
        """The checkpoint waits for the leader epochs of this log; nobody else does."""
        self._held_back[partition] = None
        if self._held_back_waiter is not None and not self._held_back_waiter.done():
            self._held_back_waiter.set_result(None)

    def stop_failed(self) -> None:
        """The directory failed: take up nothing any more."""
        self._has_stopped = True
        for queue in (self._dirty, self._slow, self._lazy, self._held_back):
            queue.clear()
        if self._rounds is not None:
            self._rounds.stop()

    def forget(self, partition: Partition) -> None:
        """The partition is gone."""
        for queue in (self._dirty, self._slow, self._lazy, self._held_back):
            queue.pop(partition, None)

    def _wake_one(self) -> None:
        idle = self._idle
        while idle:
            future = idle.pop()
            if not future.done():
                future.set_result(None)
                return

    async def _work(self) -> None:
        while not self._has_stopped:
            queue = self._next_queue()
            if not queue or (queue is self._dirty and self._round):
                waiting: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                self._idle.append(waiting)
                await waiting
                continue
            self._had_slow = queue is self._slow
            group = self._take_group(queue)
            if self._next_queue():
                self._wake_one()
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
            self._round.append((group, await self._sync(group)))
        finally:
            self._began_s.remove(began_s)
        if self._began_s:
            return  # the last one tells of all
        groups, self._round = self._round, []
        for synced, failure in groups:
            self._complete(synced, failure)
        for _ in range(min(len(self._dirty), self._workers_max)):
            self._wake_one()

    def _next_queue(self) -> dict[Partition, None]:
        """What is to be flushed next; each kind gets a worker when there are several, and all when it is alone."""
        if not self._slow:
            return self._dirty
        if not self._dirty:
            reserved = 1 if self._workers_max > 2 else 0
            return self._slow if len(self._slow_began_s) < self._workers_max - reserved else self._dirty
        return self._dirty if self._slow_began_s or self._had_slow else self._slow

    def _take_group(self, queue: dict[Partition, None]) -> Group:
        """Take a fair share of what is dirty; a log whose flush is under way is not among it until it completes."""
        share = min(GROUP_MAX, -(-len(queue) // max(1, self._workers_max - self._busy_count)))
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
        """One log after the other: nobody waits for it, and the disk has other things to do."""
        while not self._has_stopped:
            if not self._held_back:
                self._held_back_waiter = asyncio.get_running_loop().create_future()
                await self._held_back_waiter
                continue
            partition, _ = self._held_back.popitem()
            pending = None if partition.log.failure is not None else partition.log.prepare_flush(with_epochs=True)
            if pending is not None:
                group = [(partition, pending)]
                self._complete(group, await self._sync(group))

    async def stop(self) -> None:
        """Take up nothing more and wait for what is under way. Cancellation: flushes go on."""
        self._has_stopped = True
        while self._idle:
            self._wake_one()
        self._held_back.clear()
        if self._rounds is not None:
            self._rounds.stop()
            await self._rounds.drain()
        while self._busy_count:
            self._drained = asyncio.get_running_loop().create_future()
            await self._drained

    async def _sync(self, group: Group) -> LogClusterError | None:
        """Sync these logs; returns why that failed, if it did."""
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
        """Tell everybody that these logs are synced, or that the disk has failed."""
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
                asyncio.get_running_loop().call_later(NO_ROOM_PAUSE_MS / 1000, self._mark_again, partition)
            elif partition.log.failure is None and partition.log.is_dirty:
                self.mark_dirty(partition)
            else:
                partition.replica.is_dirty = False
