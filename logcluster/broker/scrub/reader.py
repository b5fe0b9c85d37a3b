"""Runs the steps of all scrubs of a broker on the disk executor, one at a time and at a limited rate."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from logcluster.model.limits import KIB
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.storage.filesystem import Filesystem
from logcluster.storage.log import PartitionLog
from logcluster.storage.scrub.log_scrub import LogScrub, OpenFile

log = get_logger("scrub")

STEP_COST_BYTES_MIN: Final = 64 * KIB
"""A step counts as at least this much, because small logs cost seeks rather than bytes."""
PAUSE_MS_MAX: Final = 1_000
"""A long pause is split, so that a new rate applies soon."""


class ScrubReader:
    """The throttle and the totals that the periodic pass and the requested verifications share.

    Args:
        bytes_per_second: returns the current limit.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        open_file: OpenFile,
        *,
        bytes_per_second: Callable[[], int],
        clock: Clock,
        disk: DiskExecutor,
    ) -> None:
        self.read_bytes = self.rebuilt_index_count = 0
        self._filesystem = filesystem
        self._open_file = open_file
        self._bytes_per_second = bytes_per_second
        self._clock = clock
        self._disk = disk
        self._lock = asyncio.Lock()
        self._urgent_lock = asyncio.Lock()

    def begin(self, stored: PartitionLog, *, start_offset: int = 0) -> LogScrub:
        """Prepare a pass over a log."""
        return LogScrub(stored, self._filesystem, self._open_file, start_offset=start_offset)

    async def advance(self, scrub: LogScrub, *, is_urgent: bool = False) -> bool:
        """Take one step. Returns False if there is nothing left to verify, or if `scrub.damage` is set.

        Args:
            is_urgent: neither pause, nor wait for the pauses of other scrubs.
        """
        async with self._urgent_lock if is_urgent else self._lock:
            step = scrub.next_step()
            if step is None:
                return False
            await self._disk.run(step.run)
            if scrub.complete(step):
                self.rebuilt_index_count += 1
                log.warning("index_rebuilt", partition=str(scrub.log.topic_partition), path=step.segment.index_path)
            self.read_bytes += step.read_bytes
            if not is_urgent:
                await self._pause(max(step.read_bytes, STEP_COST_BYTES_MIN))
        return scrub.damage is None

    async def finish(self, scrub: LogScrub) -> None:
        """Continue to the end of the log or to the next damage."""
        while await self.advance(scrub):
            pass

    async def _pause(self, size_bytes: int) -> None:
        while size_bytes > 0:
            rate = self._bytes_per_second()
            pause_ms = min(PAUSE_MS_MAX, -(-size_bytes * 1000 // rate))
            await self._clock.sleep_ms(pause_ms)
            size_bytes -= -(-pause_ms * rate // 1000)
