"""The workers without a session that other brokers have recently reported to this one; see `leases.presence`."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

from logcluster.core.rights.pools import Pool
from logcluster.runtime.clock import Clock

REPORT_INTERVAL_MS: Final = 2_000
LISTED_MS: Final = 3 * REPORT_INTERVAL_MS
WORKER_SIZE_BYTES: Final = 1_500


class ReportedWorker(NamedTuple):
    """A worker of one queue. `user` is the one whose share it takes."""

    group: str
    topic: str
    worker_id: str
    process: str
    host: str
    user: str


class ReportedWorkers:
    """Lists each worker until `LISTED_MS` after its latest report."""

    def __init__(self, clock: Clock, pool: Pool) -> None:
        self._clock = clock
        self._pool = pool
        self._workers: OrderedDict[tuple[str, str, str], tuple[int, ReportedWorker]] = OrderedDict()
        """With the time of the latest report, the oldest first."""

    def note(self, worker: ReportedWorker) -> None:
        """List a worker, unless its user's share is used up."""
        self._forget_old()
        if (key := worker[:3]) in self._workers:
            self._forget(key)
        if self._pool.fits(worker.user, WORKER_SIZE_BYTES):
            self._pool.add(worker.user, WORKER_SIZE_BYTES)
            self._workers[key] = self._clock.monotonic_ms(), worker

    def current(self) -> list[ReportedWorker]:
        self._forget_old()
        return [worker for _, worker in self._workers.values()]

    def _forget_old(self) -> None:
        before_ms = self._clock.monotonic_ms() - LISTED_MS
        while self._workers and self._workers[key := next(iter(self._workers))][0] <= before_ms:
            self._forget(key)

    def _forget(self, key: tuple[str, str, str]) -> None:
        self._pool.add(self._workers.pop(key)[1].user, -WORKER_SIZE_BYTES)
