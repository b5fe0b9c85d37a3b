"""Finds out whether a node's disk is slow or hangs.

A late sync is only a suspicion, because it may have had much to write. Syncs of a small file then decide. They also
show when the disk has recovered, although an impaired broker may have nothing else to write.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from logcluster.core.health.evidence import LATE_MS
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.storage.filesystem import Filesystem

SLOW_SYNC_MS: Final = 1_000
TEST_FILE: Final = "sync-test.tmp"


class DiskWatch:
    """Watches the disk of one data directory. It writes nothing while there is no suspicion.

    Args:
        pending_ms: returns the age of the oldest sync in progress, or 0, given whether large ones count. Another
            sync that is late counts even if the test passes, because a single file can hang.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        directory: str,
        *,
        disk: DiskExecutor,
        clock: Clock,
        pending_ms: Callable[[bool], int],
    ) -> None:
        self._filesystem = filesystem
        self._path = f"{directory}/{TEST_FILE}"
        self._disk = disk
        self._clock = clock
        self._pending_ms = pending_ms
        self._suspected_ms: int | None = None

    def slow_ms(self) -> int:
        """For how long syncs have been slow; 0 if they are not."""
        tested_ms = 0 if self._suspected_ms is None else self._clock.monotonic_ms() - self._suspected_ms
        slow_ms = max(tested_ms, self._pending_ms(False))
        return slow_ms if slow_ms >= LATE_MS else 0

    def check(self, scope: TaskScope, *, is_any_disk_slow: bool) -> None:
        """Start a test if there is a suspicion. Another node's slow disk is one, because storage can be shared."""
        if self._suspected_ms is None and (self._pending_ms(True) >= LATE_MS or is_any_disk_slow):
            self._suspected_ms = self._clock.monotonic_ms() - self._pending_ms(False)
            scope.spawn(self._test(), name="disk")

    async def _test(self) -> None:
        while self._suspected_ms is not None:
            began_ms = self._clock.monotonic_ms()
            await self._disk.run(self._sync)
            if self._clock.monotonic_ms() - began_ms < SLOW_SYNC_MS:
                self._suspected_ms = None

    def _sync(self) -> None:
        with suppress(OSError):  # the logs report a full or failed disk
            with closing(self._filesystem.open(self._path, create=True)) as file:
                file.write_at(0, b"\0")
                file.sync()
            self._filesystem.remove(self._path)
