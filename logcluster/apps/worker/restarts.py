"""Decides when a worker's process is started again, and when the worker gives up."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from logcluster.model.backoff import Backoff

PAUSE_MS_MIN: Final = 250
PAUSE_MS_MAX: Final = 30_000
STABLE_MS: Final = 10_000
"""A crash after so long is not part of a series."""
FAILED_STARTS_MAX: Final = 5


@dataclass(slots=True)
class Restarts:
    """The backoff of one process and its successors."""

    backoff: Backoff = field(default_factory=lambda: Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX))
    failed_start_count: int = 0

    def after_retirement(self) -> int:
        """The pause after a process that exited as planned."""
        self.backoff.reset()
        self.failed_start_count = 0
        return 0

    def after_crash(self, *, ran_ms: int) -> int:
        """The pause after a process that had started. One job may be the cause, so this never gives up."""
        self.failed_start_count = 0
        if ran_ms >= STABLE_MS:
            self.backoff.reset()
        return self.backoff.next_ms()

    def after_failed_start(self, *, is_cluster_unavailable: bool) -> int | None:
        """The pause after a process that could not start; None to give up. An outage is waited out."""
        self.failed_start_count += not is_cluster_unavailable
        return None if self.failed_start_count >= FAILED_STARTS_MAX else self.backoff.next_ms()
