"""Runs the rare changes of logs that need syncs, such as truncations, off the event loop.

A log is busy from the request of a change until its completion. It has one change at a time, and its role change and
its deletion wait for that with `when_idle`. Changes that are requested together run together: truncations share the
syncs of the checkpoint and the journal, and the logs are synced in parallel.

Related modules: `storage.log_truncation` has the steps of a truncation, and `flusher` syncs appends.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.invariants import invariant
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log_manager import LogManager
from logcluster.storage.log_truncation import Truncation

GROUP_MAX: Final = 128
"""The number of logs that are changed together, and that therefore wait for one another's syncs."""
COMPLETIONS_PER_TURN: Final = 8
"""The completion of a truncation may load a snapshot of the producer state, or append batches."""
RETRY_MS: Final = 100
"""The delay before resuming a change that ran out of file descriptors or memory."""


class _TruncationJob(NamedTuple):
    truncation: Truncation
    complete: Callable[[], None]


@dataclass(slots=True)
class _Job:
    key: TopicIdPartition
    work: Callable[[], None]
    complete: Callable[[LogClusterError | None], None]
    error: LogClusterError | None = None

    def run(self) -> None:
        try:
            self.work()
        except LogClusterError as error:
            self.error = error


class LogChanges:
    """The changes in progress in one log directory."""

    def __init__(self, log_manager: LogManager, *, clock: Clock, disk: DiskExecutor, scope: TaskScope) -> None:
        self._log_manager = log_manager
        self._clock = clock
        self._disk = disk
        self._scope = scope
        self._busy: dict[TopicIdPartition, list[Callable[[], None]]] = {}
        """The callbacks that wait for each busy log."""
        self._truncations: deque[_TruncationJob] = deque()
        self._jobs: deque[_Job] = deque()
        self._worker: asyncio.Task[None] | None = None
        self._has_stopped = False

    def is_busy(self, key: TopicIdPartition) -> bool:
        """Whether a change of the log is requested and not complete."""
        return key in self._busy

    def when_idle(self, key: TopicIdPartition, callback: Callable[[], None]) -> None:
        """Call back as soon as the log is not busy, which may be now."""
        if key in self._busy:
            self._busy[key].append(callback)
        else:
            callback()

    def truncate(self, truncation: Truncation, complete: Callable[[], None]) -> None:
        """Run the truncation of an idle log, after any flush in progress, and then call `complete`."""
        self._mark_busy(truncation.key)

        def enqueue() -> None:
            self._truncations.append(_TruncationJob(truncation, complete))
            self._start()

        truncation.files.after_flush(enqueue)

    def run(
        self, key: TopicIdPartition, work: Callable[[], None], complete: Callable[[LogClusterError | None], None]
    ) -> None:
        """Run other blocking work on an idle log, and then call `complete` with its error, if any."""
        self._mark_busy(key)
        self._jobs.append(_Job(key, work, complete))
        self._start()

    async def stop(self) -> None:
        """Complete the changes that have reached a thread, and start no others. Cancellation: they continue."""
        self._has_stopped = True
        if self._worker is not None:
            await asyncio.wait([self._worker])

    def _mark_busy(self, key: TopicIdPartition) -> None:
        invariant(key not in self._busy, "a log must have one change at a time", partition=key)
        self._busy[key] = []

    def _release(self, key: TopicIdPartition, complete: Callable[[], None]) -> None:
        waiting = self._busy.pop(key)
        complete()
        for callback in waiting:
            self.when_idle(key, callback)

    def _start(self) -> None:
        if self._worker is None and not self._has_stopped:
            self._worker = self._scope.spawn(self._work(), name="log-changes")

    async def _work(self) -> None:
        try:
            while (self._jobs or self._truncations) and not self._has_stopped:
                if self._jobs:
                    await self._run_jobs(_take_group(self._jobs))
                if self._truncations and not self._has_stopped:
                    await self._run_truncations(_take_group(self._truncations))
        finally:
            self._worker = None

    async def _run_jobs(self, jobs: Sequence[_Job]) -> None:
        await self._disk.run(lambda: list(self._log_manager.map_work(_Job.run, jobs)))
        for job in jobs:
            self._release(job.key, partial(job.complete, job.error))

    async def _run_truncations(self, jobs: Sequence[_TruncationJob]) -> None:
        while True:
            group = self._log_manager.prepare_truncations([job.truncation for job in jobs])
            await self._disk.run(group.run)
            group.end()
            is_last = self._has_stopped
            ended = [job for job in jobs if is_last or job.truncation.interruption is None]
            jobs = [job for job in jobs if not is_last and job.truncation.interruption is not None]
            async for chunk in in_turns(ended, self._clock, size=COMPLETIONS_PER_TURN):
                for truncation, complete in chunk:
                    self._release(truncation.key, complete)
            if not jobs:
                return
            await self._clock.sleep_ms(RETRY_MS)


def _take_group[Change](queue: deque[Change]) -> list[Change]:
    return [queue.popleft() for _ in range(min(GROUP_MAX, len(queue)))]
