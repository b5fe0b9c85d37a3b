"""`queue`: runs a queue worker, and records the outcome of each delivery.

It accepts most, alone or many at once; some fail, some are rejected, some it keeps until it leaves. Killing it is the
runner's part. Which ones fail for ever the records themselves say, so that every worker finds the same.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Annotated, ClassVar, Literal

import msgspec

from chaos.workloads.worker import Count, Options, Positive, Probability, Worker
from logcluster.client.client import Client
from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster_sim.recording.queueing import JobRecorder


class QueueOptions(Options, frozen=True, kw_only=True):
    """Options of `queue`.

    `failure_count_limit`: a record that failed so often becomes a dead letter. `hopeless_share`: of the records, those
    that fail each time. `failure_probability`, `reject_probability`: of each of the others. `visit_ms`: so long it
    stays, on average, before it leaves with what it has not settled.
    """

    topic: str = "flights"
    group: Annotated[str, msgspec.Meta(min_length=1)] = "workers"
    ordered: Literal["key"] | None = None
    failure_count_limit: Positive = 4
    lock_duration_ms: Positive = 5_000
    retry_backoff_ms: Count = 50
    hopeless_share: Probability = 0.002
    failure_probability: Probability = 0.01
    reject_probability: Probability = 0.001
    keep_probability: Probability = 0.001
    records_max: Positive = 200
    handling_ms_max: Count = 20
    visit_ms: Positive = 10_000


class QueueWorker(Worker):
    """Takes records from a queue, settles them, and records each outcome."""

    options_type: ClassVar[type[Options]] = QueueOptions

    @property
    def options(self) -> QueueOptions:
        options = self._common
        assert isinstance(options, QueueOptions)
        return options

    async def work(self, client: Client) -> None:
        options = self.options
        config = {
            "queue.delivery.count.limit": options.failure_count_limit,
            "queue.record.lock.duration.ms": options.lock_duration_ms,
            "queue.retry.backoff.ms": options.retry_backoff_ms,
            "queue.retry.backoff.max.ms": 20 * options.retry_backoff_ms,
        }
        await client.admin.alter_group_config(options.group, config)
        voice = self.voice()
        jobs = JobRecorder(voice, options.group, is_ordered=options.ordered is not None)
        try:
            while not self.is_over:
                deadline_ms = self.clock.monotonic_ms() + self.pause_ms(options.visit_ms)
                async with client.queue(options.topic, group=options.group, ordered=options.ordered) as queue:
                    while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
                        deliveries = await queue.read(options.records_max, timeout_ms=200)
                        for together in jobs.delivered(queue.session_id, deliveries):
                            await self._handle(queue, jobs, together)
        finally:
            voice.abandon("the client was closed")
            self.release(voice)

    async def _handle(self, queue: Queue, jobs: JobRecorder, deliveries: Sequence[Delivery]) -> None:
        """Work on records that were delivered alike."""
        options = self.options
        await self.clock.sleep_ms(self.rng.randint(0, options.handling_ms_max))
        accepted: list[Delivery] = []
        for delivery in deliveries:
            if self._is_hopeless(delivery) or self.rng.random() < options.failure_probability:
                await jobs.settle(queue.session_id, delivery, "release")
            elif self.rng.random() < options.reject_probability:
                await jobs.settle(queue.session_id, delivery, "reject")
            elif self.rng.random() >= options.keep_probability:
                accepted.append(delivery)
        if accepted:
            await jobs.accept_all(queue, accepted)

    def _is_hopeless(self, delivery: Delivery) -> bool:
        place = f"{delivery.topic}-{delivery.partition}-{delivery.offset}"
        return zlib.crc32(place.encode()) < self.options.hopeless_share * (1 << 32)
