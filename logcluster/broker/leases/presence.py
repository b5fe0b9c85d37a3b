"""Tells a leader of each queue which workers of `MessagingService` use it through this broker.

Their calls do not show that: a long poll waits on this broker, and a busy worker calls only the leaders of its leases.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.leases.ports import LeasedQueue
from logcluster.broker.leases.router import LeaseRouter, led_partition
from logcluster.broker.queues.reported_workers import REPORT_INTERVAL_MS, WORKER_SIZE_BYTES
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import QUEUE_SESSIONS_MAX
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import WorkerInfo

IDLE_MS: Final = 3_000
"""A worker without leases has stopped if it makes no call for this long."""
LOOK_MS: Final = 250


@dataclass(slots=True)
class PresentWorker:
    """What this broker has seen of a worker. Its leases are an estimate, because other brokers may serve it too."""

    report: pb.ReportedWorker
    call_count: int = 0
    called_ms: int = 0
    lease_count: int = 0
    lease_ms: int = 0

    def has_stopped(self, now_ms: int) -> bool:
        """A worker whose slots are all busy need not call until its leases end."""
        silence_ms = max(IDLE_MS, self.lease_ms) if self.lease_count else IDLE_MS
        return not self.call_count and now_ms >= self.called_ms + silence_ms


class WorkerPresence:
    """The workers that call this broker. Those beyond a limit work as usual, but are not reported."""

    def __init__(self, router: LeaseRouter, leader: LeaseLeader, *, clock: Clock, scope: TaskScope, pool: Pool) -> None:
        self._router = router
        self._leader = leader
        self._clock = clock
        self._scope = scope
        self._pool = pool
        self._queues: dict[LeasedQueue, dict[str, PresentWorker]] = {}

    @contextmanager
    def call(self, queue: LeasedQueue, info: WorkerInfo, host: str) -> Iterator[PresentWorker]:
        """Count a worker as present during a call. The caller updates its leases."""
        worker = self._queues.get(queue, {}).get(info.id) or self._add(queue, pb.ReportedWorker(info=info, host=host))
        worker.call_count += 1
        try:
            yield worker
        finally:
            worker.call_count -= 1
            worker.called_ms = self._clock.monotonic_ms()

    def _add(self, queue: LeasedQueue, report: pb.ReportedWorker) -> PresentWorker:
        worker = PresentWorker(report)
        has_room = len(self._queues.get(queue, ())) < QUEUE_SESSIONS_MAX
        if report.info.id and has_room and self._pool.fits(queue.user, WORKER_SIZE_BYTES) and not self._scope.is_closed:
            if queue not in self._queues:
                self._queues[queue] = {}
                self._scope.spawn(self._keep_reporting(queue), name="presence")
            self._queues[queue][report.info.id] = worker
            self._pool.add(queue.user, WORKER_SIZE_BYTES)
        return worker

    async def _keep_reporting(self, queue: LeasedQueue) -> None:
        workers = self._queues[queue]
        while workers:
            reported_count = len(workers)
            await self._report(queue, [worker.report for worker in workers.values()])
            for _ in range(REPORT_INTERVAL_MS // LOOK_MS):
                await self._clock.sleep_ms(LOOK_MS)
                if len(workers) > reported_count:
                    break
            now_ms = self._clock.monotonic_ms()
            for worker_id in [worker_id for worker_id, worker in workers.items() if worker.has_stopped(now_ms)]:
                del workers[worker_id]
                self._pool.add(queue.user, -WORKER_SIZE_BYTES)
        del self._queues[queue]

    async def _report(self, queue: LeasedQueue, workers: list[pb.ReportedWorker]) -> None:
        """All brokers choose the same partition, so that one leader counts each worker once."""
        name = led_partition(queue, self._router.partitions(queue, 0)[0])
        request = pb.ReportWorkersRequest(queue=name, workers=workers)
        with suppress(LogClusterError, TimeoutError):  # the next report replaces it
            async with asyncio.timeout(REPORT_INTERVAL_MS / 1000):
                await self._router.call(name, "ReportWorkers", self._leader.note_workers, request)
