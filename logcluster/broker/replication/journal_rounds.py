"""Group commit through the journal: one write and one sync for all partitions that became dirty since the last round.

A round starts after the turn's batches have been sent to the followers. The sync runs on a thread, so that a hanging
disk never stops the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import islice

from logcluster.broker.replication.partition import Partition
from logcluster.model.errors import StorageFailure
from logcluster.runtime.clock import perf_counter
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.journal.writer import Journal, Round
from logcluster.storage.log_health import storage_failure


class JournalRounds:
    """Runs one round at a time.

    Args:
        flush_directly: takes a dirty partition that the journal has rejected.
        on_sync: receives the duration of each sync, in seconds.
        on_failure: must stop the log directory.

    Attributes:
        dirty: the partitions of the next round. After adding one, call `wake` unless `is_busy`.
        began_s: the loop time at which the sync in progress began.
    """

    def __init__(
        self,
        journal: Journal,
        *,
        disk: DiskExecutor,
        scope: TaskScope,
        turn_end: TurnEnd,
        flush_directly: Callable[[Partition], None],
        on_sync: Callable[[float], None],
        on_failure: Callable[[StorageFailure], object],
    ) -> None:
        self.dirty: dict[Partition, None] = {}
        self.is_busy = False
        self.began_s: float | None = None
        self._journal = journal
        self._disk = disk
        self._scope = scope
        self._turn_end = turn_end
        self._flush_directly = flush_directly
        self._on_sync = on_sync
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._syncing: asyncio.Future[OSError | None] | None = None
        self._has_stopped = False

    def wake(self) -> None:
        """Start a round soon."""
        self.is_busy = True
        self._turn_end.add_last(self._begin_round)

    def stop(self) -> None:
        """Start no more rounds."""
        self._has_stopped = True
        self.dirty.clear()

    async def drain(self) -> None:
        """Wait for the sync in progress. Cancellation: the sync continues."""
        if self._syncing is not None:
            await asyncio.wait([self._syncing])

    def _begin_round(self) -> None:
        """Write the appends of up to `PARTITIONS_PER_TURN` dirty partitions to the journal, and start its sync."""
        if self._has_stopped:
            return
        partitions, self.dirty = self.dirty, {}
        if len(partitions) > PARTITIONS_PER_TURN:
            self.dirty = dict.fromkeys(islice(partitions, PARTITIONS_PER_TURN, None))
        try:
            written = self._journal.write(islice(partitions, PARTITIONS_PER_TURN))
        except OSError as error:
            self._fail(error)
            return
        for partition in written.rejected:
            self._flush_directly(partition)
        if written.accepted:
            self._start_sync(written)
        else:
            self._end_round()

    def _start_sync(self, written: Round[Partition]) -> None:
        disk, work, began_s = self._disk, partial(self._sync, written), perf_counter()
        if isinstance(disk, ThreadedDisk):
            syncing = disk.submit(work)  # a task would take additional turns of the event loop
        else:
            syncing = self._scope.spawn(disk.run(work), name="journal")
        self._syncing, self.began_s = syncing, self._loop.time()
        syncing.add_done_callback(partial(self._complete, written, began_s))

    def _sync(self, written: Round[Partition]) -> OSError | None:
        try:
            # ablation failed-fsync-stops: retry
            written.sync()
        except OSError as error:
            return error
        return None

    def _complete(self, written: Round[Partition], began_s: float, syncing: asyncio.Future[OSError | None]) -> None:
        """Advance the flushed offsets of the round's partitions, and notify their roles."""
        self._syncing = self.began_s = None
        if syncing.cancelled():
            return
        if (error := syncing.result()) is not None:
            self._fail(error)
            return
        self._on_sync(perf_counter() - began_s)
        failpoint("replication.journal.before_report")
        try:
            for partition, end_offset, cut_count in written.accepted:
                log = partition.log
                log.mark_flushed(end_offset, cut_count)
                if log.flushed_offset < log.log_end_offset:
                    self.dirty[partition] = None
                else:
                    partition.replica.is_dirty = False
                partition.role.on_flushed()
        except Exception as fault:  # noqa: BLE001 - the other partitions would wait forever, so the node must stop
            self._scope.report_fault("journal", fault)
        self._end_round()

    def _end_round(self) -> None:
        self.is_busy = False
        if self.dirty:
            self.wake()

    def _fail(self, error: OSError) -> None:
        self.stop()
        self._on_failure(storage_failure(error, self._journal.directory))
