"""Decides when a queue without workers counts as abandoned.

Records that expire become dead letters, and a dead-letter topic keeps them for ever. For a queue that is no longer
used, that would be a permanent copy of the whole topic. So an abandoned queue drops expired records that never failed.
"""

from __future__ import annotations

from typing import Final

from logcluster.model.queues import QueueProgress

IDLE_MS_MAX: Final = 7 * 24 * 3_600 * 1_000
ABSENCE_MS: Final = 5 * 60 * 1_000
"""A receiver by lease has no session, so it counts as present for this long after its lease would end."""


class Idleness:
    """How long a queue has been without workers, and how many records have expired meanwhile.

    Args:
        idle_ms_max: after this time the queue is abandoned.

    Attributes:
        since_ms, expired_count: see `QueueProgress`.
        is_changed: since it was written.
    """

    __slots__ = ("_attended_until_ms", "expired_count", "idle_ms_max", "is_changed", "is_time_certain", "since_ms")

    def __init__(self, progress: QueueProgress, idle_ms_max: int) -> None:
        self.idle_ms_max = idle_ms_max
        self.since_ms = progress.idle_since_ms
        self.expired_count = progress.idle_expired_count
        self.is_changed = False
        self.is_time_certain = True
        self._attended_until_ms = 0

    def expect_worker(self, wall_ms: int) -> None:
        """A worker without a session is likely to ask for records by this time."""
        self._attended_until_ms = max(self._attended_until_ms, wall_ms + ABSENCE_MS)

    def begin(self, wall_ms: int) -> None:
        """The queue is idle now; it may have been before."""
        if not self.since_ms and self.is_time_certain:
            self.since_ms, self.is_changed = wall_ms, True

    def end(self) -> None:
        """The queue has a worker."""
        if self.since_ms:
            self.since_ms, self.expired_count, self.is_changed = 0, 0, True

    def on_expired(self) -> None:
        """A record has expired into the dead letters."""
        if self.since_ms:
            self.expired_count += 1
            self.is_changed = True

    def is_abandoned(self, wall_ms: int, expired_count_max: int) -> bool:
        """Whether the queue has been idle for too long, or has dead-lettered too many records while idle."""
        if not self.since_ms or not self.is_time_certain or wall_ms < self._attended_until_ms:
            return False
        return wall_ms - self.since_ms >= self.idle_ms_max or self.expired_count >= expired_count_max
