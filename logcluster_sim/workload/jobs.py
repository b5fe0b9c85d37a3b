"""Queue jobs whose results are written in transactions. Each job must have exactly one committed result.

Jobs use their own topics, which are not in the history, so this module checks them. One client creates jobs. Several
workers, each with its own transactional id, process them and sometimes abort partway. At the end, other workers finish
the remaining jobs and one client reads the results.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster.model.errors import LogClusterError, TopicAlreadyExists
from logcluster_sim.findings import Finding
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

JOBS: Final = "jobs"
RESULTS: Final = "job-results"
GROUP: Final = "job-workers"
PARTITIONS: Final = 2
GROUP_CONFIG: Final = {
    "queue.record.lock.duration.ms": "400",
    "queue.retry.backoff.ms": "20",
    "queue.retry.backoff.max.ms": "100",
    "queue.delivery.count.limit": "10000",
}
"""Locks run out now and then, and no job is ever given up."""
PAUSE_MS: Final = 60
TIMEOUTS_MS: Final = (500, 1_500, 4_000)
HANDLING_MS: Final = (0, 10, 100, 800)
PROCESSING_TIMEOUT_MS: Final = 100
GIVE_UP_PROBABILITY: Final = 0.2
DELIVERY_TIMEOUT_MS: Final = 4_000
POLL_MS: Final = 200
AFTERWARDS_MS: Final = 1_000
"""So long the reader stays when every job has its result: another one might come."""

ANOMALIES: Final = frozenset({"job-without-result", "job-done-twice"})
"""What may be found here."""


class GivenUp(Exception):
    """Raised to make a worker abort its transaction."""


@dataclass(slots=True)
class Jobs:
    """The jobs of one run and their results.

    Attributes:
        acked: the jobs whose writes were acknowledged.
        results: the number of committed results of each job.
    """

    acked: dict[str, None] = field(default_factory=dict)
    results: Counter[str] = field(default_factory=Counter)

    def missing(self) -> list[str]:
        """Jobs without a result."""
        return [job for job in self.acked if job not in self.results]

    def judge(self, now_ms: int) -> Iterator[Finding]:
        """What was wrong in the end."""
        for job in self.missing():
            yield Finding("job-without-result", f"{job} was never processed", now_ms, "history")
        for job, count in self.results.items():
            if count > 1:
                yield Finding("job-done-twice", f"{job} has {count} results", now_ms, "history")


class JobMakingActor(Actor):
    """Sends jobs."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, jobs: Jobs) -> None:
        super().__init__(world, ledger, rng, name)
        self._jobs = jobs
        self._count = 0

    async def work(self, client: Client, process: Process) -> None:
        brokers = min(3, len(self.world.nodes))
        config = {"min.insync.replicas": str(min(2, brokers))}
        for topic in (RESULTS, JOBS):
            with suppress(TopicAlreadyExists):
                await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=brokers, config=config)
        async with client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer:
            while not self.is_stopping:
                self._count += 1
                job = f"{self.name}-{self._count}"
                try:
                    await producer.send(JOBS, job.encode(), job.encode())
                except LogClusterError as error:
                    self.ledger.count("job", type(error).__name__)
                else:
                    self.ledger.count("job", "ok")
                    self._jobs.acked[job] = None
                await self.rest(process, self.pause_ms(PAUSE_MS))


class JobActor(Actor):
    """Processes jobs, a few per transaction.

    Args:
        is_hurrying: never abort on purpose, and do not simulate processing time.
    """

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, name: str, *, is_hurrying: bool = False
    ) -> None:
        super().__init__(world, ledger, rng, name)
        self._is_hurrying = is_hurrying

    async def work(self, client: Client, process: Process) -> None:
        await client.admin.alter_group_config(GROUP, GROUP_CONFIG)
        # A worker that is slower than it may be finds its jobs in other hands, or done.
        processing_timeout_ms = None if self._is_hurrying else self.rng.choice([None, PROCESSING_TIMEOUT_MS])
        queue = client.queue(
            JOBS, group=GROUP, prefetch=self.rng.choice([1, 10]), processing_timeout_ms=processing_timeout_ms
        )
        queue._options = replace(queue._options, max_wait_ms=POLL_MS)
        timeout_ms = self.rng.choice(TIMEOUTS_MS)
        async with client.producer(transactional_id=self.name, transaction_timeout_ms=timeout_ms) as producer, queue:
            while not self.is_stopping:
                deliveries = await queue.read(self.rng.choice([1, 1, 1, 10]), timeout_ms=POLL_MS)
                if deliveries:
                    await self._do(producer, queue, deliveries, process)

    async def _do(self, producer: Producer, queue: Queue, deliveries: Sequence[Delivery], process: Process) -> None:
        transaction = producer.transaction()
        try:
            async with transaction:
                for delivery in deliveries:
                    transaction.send_nowait(RESULTS, delivery.value, delivery.key)
                await self._hesitate(process)
                await transaction.ack(deliveries)
                await self._hesitate(process)
        except GivenUp:
            self.ledger.count("job-transaction", "given-up")
        except LogClusterError as error:
            self.ledger.count("job-transaction", type(error).__name__)
            if not error.definite:
                raise
        else:
            self.ledger.count("job-transaction", "ok")
            return
        with suppress(LogClusterError):  # somebody else may have them already
            await queue.nack(deliveries, reason="the transaction was aborted")

    async def _hesitate(self, process: Process) -> None:
        if self._is_hurrying:
            return
        await process.clock.sleep_ms(self.rng.choice(HANDLING_MS))
        if self.rng.random() < GIVE_UP_PROBABILITY / 2:
            raise GivenUp


class ResultReadingActor(Actor):
    """Reads committed results until every job has one and some further time has passed."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str, jobs: Jobs) -> None:
        super().__init__(world, ledger, rng, name)
        self._jobs = jobs

    async def work(self, client: Client, process: Process) -> None:
        self._jobs.results.clear()
        left_ms = AFTERWARDS_MS
        async with client.consumer(
            RESULTS, start="earliest", isolation="read_committed", max_wait_ms=POLL_MS
        ) as consumer:
            while left_ms > 0:
                records = await consumer.read(500, timeout_ms=POLL_MS)
                self._jobs.results.update((record.value or b"").decode() for record in records)
                left_ms = AFTERWARDS_MS if records or self._jobs.missing() else left_ms - POLL_MS
        self.is_stopping = True
