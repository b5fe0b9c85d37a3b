"""Creates the directories and files of new logs off the event loop when many of them get their first batch at once.

A single log is created by its first append, which saves two thread switches. Thousands of logs, as when every partition
of a new topic is written to, would stall the event loop, because the filesystem blocks file creation while it commits
its journal.

Related modules: `requests.produce` and `stream` check here before they append, and `storage.first_segment` has the
files.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final

from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.storage.disk_space import DiskSpace
from logcluster.storage.first_segment import FirstSegment
from logcluster.storage.log import PartitionLog

GROUP_MAX: Final = 32
"""The number of logs that a thread creates together. Their first batches are then appended in one turn."""
THREADS_MAX: Final = 2


class NewLogs:
    """Tracks the logs whose first segment is being created."""

    def __init__(self, disk: DiskExecutor, scope: TaskScope, space: DiskSpace) -> None:
        self._space = space
        self._disk = disk
        self._scope = scope
        self._awaited: dict[PartitionLog, asyncio.Future[None]] = {}
        self._waiting: deque[PartitionLog] = deque()
        self._busy_count = 0

    @property
    def is_busy(self) -> bool:
        """Whether logs are being created. If so, callers should create further logs here too."""
        return self._busy_count > 0

    def make(self, log: PartitionLog) -> asyncio.Future[None]:
        """Create a log's files on a thread, and return a future that the caller must not cancel.

        It also completes if the files could not be created here. The first append then creates them.
        """
        made = self._awaited.get(log)
        if made is None:
            made = self._awaited[log] = asyncio.get_running_loop().create_future()
            self._waiting.append(log)
            if self._busy_count < THREADS_MAX:
                self._busy_count += 1
                self._scope.spawn(self._work(), name="new-logs")
        return made

    async def _work(self) -> None:
        try:
            while self._waiting:
                group = [self._waiting.popleft() for _ in range(min(GROUP_MAX, len(self._waiting)))]
                segments = [
                    log.files.prepare_first_segment(log.log_end_offset, log.config, log.space)
                    for log in group
                    if log.failure is None and not log.files.is_there and self._space.begin_new_log(log.directory)
                ]
                try:
                    await self._disk.run(partial(_make, segments))
                finally:
                    self._space.end_new_logs(len(segments))
                for log in group:
                    self._awaited.pop(log).set_result(None)
        finally:
            self._busy_count -= 1


def _make(segments: Sequence[FirstSegment]) -> None:
    for segment in segments:
        segment.make()
