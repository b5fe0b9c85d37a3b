"""Applications whose results show whether a restored cluster is consistent.

orders --(group, transaction)--> billed --(queue, transaction)--> shipped
orders --(group, at least once)--> copies
jobs --(queue: every third is rejected)--> done, dlq.workers
later: scheduled records.  pairs: transactions that write one value to two partitions.
"""

from __future__ import annotations

import asyncio
import copy
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count

from logcluster.model.errors import LogClusterError
from logcluster_sim.standby.book import is_rejected
from logcluster_sim.standby.pipelines import bill, ship, write_kafka_pair
from logcluster_sim.standby.store import MemoryStore  # noqa: F401 (tests import it from here)
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.transactions import TransactionalProducer

TOPICS = {"orders": 2, "billed": 2, "shipped": 1, "copies": 1, "jobs": 2, "done": 1, "later": 2, "pairs": 3}


def settings(shards):
    return {
        **{f"{name}.partitions": shards for name in ("groups", "queues", "transactions", "schedules")},
        "groups.initial_rebalance_delay_ms": 0,
        "broker.leader_rebalance_interval_ms": 60_000,
    }


async def read(client, topic, isolation="read_committed"):
    async with client.consumer(topic, start="earliest", until="end", isolation=isolation) as consumer:
        return [record async for record in consumer]


async def values(client, topic):
    return Counter(record.value for record in await read(client, topic))


class Applications:
    """`acknowledged` has the values that each topic has accepted so far; for `later`, that were scheduled."""

    def __init__(self, world, *, pause_ms=40):
        self.world = world
        self.acknowledged = defaultdict(set)
        self.aborted_pairs = set()
        self._pause_ms = pause_ms
        self._numbers = count()
        self._processes = []

    def snapshot(self):
        return copy.deepcopy(self.acknowledged)

    def start_sources(self):
        self._start(self._feed, self._schedule, self._write_pairs, self._write_kafka_pairs)

    def start_pipelines(self):
        self._start(self._bill, self._ship, self._ship, self._copy, self._work)

    def stop(self):
        for process in self._processes:
            process.kill()

    def _start(self, *programs):
        for program in programs:
            process = self.world.process(f"app-{len(self._processes)}")
            self._processes.append(process)
            process.spawn(self._repeat(program, process), name="program")

    async def _repeat(self, program, process):
        generator = self.world.stream(process.name)
        async with self.world.connect(process) as client:
            while True:
                with suppress(LogClusterError):
                    await program(client, process, generator)
                await process.clock.sleep_ms(100)

    async def _pause(self, process, generator):
        await process.clock.sleep_ms(generator.randrange(self._pause_ms))

    def _value(self):
        return b"%d" % next(self._numbers)

    async def _feed(self, client, process, generator):
        async with client.producer() as producer:
            while True:
                value, partition = self._value(), generator.randrange(2)
                await asyncio.gather(
                    *(producer.send(topic, value, partition=partition) for topic in ("orders", "jobs"))
                )
                self.acknowledged["orders"].add(value)
                self.acknowledged["jobs"].add(value)
                await self._pause(process, generator)

    async def _schedule(self, client, process, generator):
        async with client.producer() as producer:
            while True:
                value = self._value()
                await producer.send(
                    "later", value, partition=generator.randrange(2), delay_ms=generator.randrange(1, 900)
                )
                self.acknowledged["later"].add(value)
                await self._pause(process, generator)

    async def _write_pairs(self, client, process, generator):
        async with client.producer(transactional_id="pairs", transaction_timeout_ms=3_000) as producer:
            while True:
                value, commits = self._value(), generator.random() < 0.8
                async with producer.transaction() as txn:
                    await txn.send("pairs", value, partition=0)
                    await txn.send("pairs", value, partition=1)
                    if not commits:
                        self.aborted_pairs.add(value)
                        await txn.abort()
                if commits:
                    self.acknowledged["pairs"].add(value)

    async def _write_kafka_pairs(self, _client, process, generator):
        """A client that keeps its epoch."""
        bootstrap = [node.kafka_endpoint for node in self.world.nodes.values()]
        cluster = Cluster(process, bootstrap, client_id="pairs", age="middle", rng=generator, on_fault=print)
        producer = TransactionalProducer(cluster, "kafka-pairs", timeout_ms=3_000)
        try:
            await producer.start()
            while not producer.has_doubts:
                value, commits = self._value(), generator.random() < 0.8
                await write_kafka_pair(producer, process, value, generator.sample(range(3), 2))
                if not commits:
                    self.aborted_pairs.add(value)
                await producer.end(commits=commits)
                if commits:
                    self.acknowledged["pairs"].add(value)
        finally:
            await producer.close()
            cluster.close()

    async def _bill(self, client, _process, _generator):
        async with client.producer(transactional_id="billing", transaction_timeout_ms=3_000) as producer:
            await bill(client, producer)

    async def _ship(self, client, process, _generator):
        async with client.producer(transactional_id=process.name, transaction_timeout_ms=3_000) as producer:
            await ship(client, producer)

    async def _copy(self, client, _process, _generator):
        async with (
            client.producer() as producer,
            client.consumer("orders", group="copying", start="earliest") as orders,
        ):
            async for records in orders.batches():
                await asyncio.gather(*(producer.send("copies", record.value) for record in records))
                await orders.commit()

    async def _work(self, client, _process, _generator):
        async def work(delivery):
            if is_rejected(delivery.value):
                await delivery.reject()
            else:
                await producer.send("done", delivery.value)
                await delivery.ack()

        async with client.producer() as producer, client.queue("jobs", group="workers") as queue:
            async for deliveries in queue.batches():
                await asyncio.gather(*map(work, deliveries))
