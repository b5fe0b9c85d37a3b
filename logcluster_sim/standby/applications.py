"""Applications whose results show whether a promoted cluster continues where its source stopped.

orders --(group, transaction)--> billed --(queue, transaction)--> shipped
orders --(group, at least once)--> copies
jobs --(queue; every third is rejected)--> done, dlq.workers
pairs: transactions that write one value to two partitions, and sometimes to table and events
plain: a producer without idempotence.  later: scheduled records.  scratch-N: topics that come and go
"""

from __future__ import annotations

from contextlib import suppress
from typing import ClassVar, Final

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.client.queue.delivery import Delivery
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster_sim.process import Process
from logcluster_sim.standby import book as names
from logcluster_sim.standby.book import Book, Term
from logcluster_sim.standby.pipelines import bill, ship, write_kafka_pair
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.transactions import TransactionalProducer
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World

PAUSE_MS: Final = 150
RECONNECT_DELAY_MS: Final = 300
DELIVERY_TIMEOUT_MS: Final = 3_000
TRANSACTION_TIMEOUT_MS: Final = 2_500
ABORT_PROBABILITY: Final = 0.25
TABLE_KEYS: Final = 6
EVENTS_PER_BATCH: Final = 5
"""Several, so that most deletions move the log start offset into a batch."""
SCRATCH_TOPICS: Final = 3
ADMIN_CALLS: Final = {
    "DeleteRecords": 2,
    "CreateTopics": 4,
    "CreatePartitions": 1,
    "AlterTopicConfig": 1,
    "DeleteTopics": 2,
}
"""With their weights."""
_PROVOKING_TOPICS: Final = {
    "CreateTopics": "scratch-3",
    "CreatePartitions": "scratch-0",
    "AlterTopicConfig": "scratch-0",
    "DeleteTopics": "scratch-1",
}
TOPIC_CONFIGS: Final = {names.TABLE: {"cleanup.policy": "compact", "segment.ms": "300"}}
QUEUE_CONFIG: Final = {
    "queue.record.lock.duration.ms": "1000",
    "queue.retry.backoff.ms": "0",
    "queue.delivery.count.limit": "10000",
}
"""No job waits for a clock, and none is given up."""


async def prepare(client: Client) -> None:
    """Create the topics and configure the queues. It may be repeated."""
    for topic, count in {**names.PARTITIONS, "scratch-0": 1, "scratch-1": 1}.items():
        await client.admin.create_topic(topic, partitions=count, config=TOPIC_CONFIGS.get(topic), exist_ok=True)
    for group in (names.SHIPPING, names.WORKERS):
        await client.admin.alter_group_config(group, QUEUE_CONFIG)


class Application(Actor):
    """A client of one cluster, which notes in `term` what that cluster acknowledges."""

    label: ClassVar[str]

    def __init__(self, world: World, ledger: Ledger, book: Book, term: Term) -> None:
        name = f"{self.label}-{len(book.terms)}"
        super().__init__(world, ledger, world.stream(f"standby/{name}"), name)
        self.book = book
        self.term = term

    async def session(self, process: Process) -> None:
        try:
            await super().session(process)
        except LogClusterError:
            await self.rest(process, RECONNECT_DELAY_MS)  # a read-only cluster would keep it busy with reconnecting
            raise

    def _acknowledged(self, topic: str, value: bytes) -> None:
        self.term.records[topic, value] = self.world.now_ms
        self.ledger.count(topic, "ok")

    async def _send(self, producer: Producer, topic: str, *, delay_ms: int | None = None) -> None:
        value = self.book.new_value()
        partition = self.rng.randrange(names.PARTITIONS[topic])
        await producer.send(topic, value, partition=partition, delay_ms=delay_ms)
        self._acknowledged(topic, value)

    def _transactional(self, client: Client) -> Producer:
        return client.producer(
            transactional_id=self.label,
            transaction_timeout_ms=TRANSACTION_TIMEOUT_MS,
            delivery_timeout_ms=DELIVERY_TIMEOUT_MS,
        )


class Feeder(Application):
    """Writes orders, jobs and scheduled records."""

    label = "feeder"

    async def work(self, client: Client, process: Process) -> None:
        async with client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer:
            while not self.is_stopping:
                topic = self.pick_weighted({names.ORDERS: 2, names.JOBS: 2, names.LATER: 1})
                await self._send(producer, topic, delay_ms=self.rng.randint(1, 2_000) if topic == names.LATER else None)
                await self.rest(process, self.pause_ms(PAUSE_MS / 2))


class PlainWriter(Application):
    """Writes without idempotence, so that its batches have no producer ID."""

    label = "plain"

    async def work(self, client: Client, process: Process) -> None:
        async with client.producer(idempotent=False, delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer:
            while not self.is_stopping:
                await self._send(producer, names.PLAIN)
                await self.rest(process, self.pause_ms(PAUSE_MS))


class Intruder(PlainWriter):
    """Tries to write to a standby."""

    label = "intruder"


class PairWriter(Application):
    """Writes each value to two partitions in a transaction, and aborts some."""

    label = "pairs"

    async def work(self, client: Client, process: Process) -> None:
        async with self._transactional(client) as producer:
            while not self.is_stopping:
                value, commits = self.book.new_value(), self.rng.random() >= ABORT_PROBABILITY
                async with producer.transaction() as transaction:
                    for _ in range(EVENTS_PER_BATCH):
                        transaction.send_nowait(names.EVENTS, value)
                    transaction.send_nowait(names.TABLE, value, b"%d" % self.rng.randrange(TABLE_KEYS))
                    for partition in self.rng.sample(range(names.PARTITIONS[names.PAIRS]), 2):
                        await transaction.send(names.PAIRS, value, partition=partition)
                        await self.rest(process, self.pause_ms(PAUSE_MS / 3))
                    if not commits:
                        self.book.aborted.add(value)
                        await transaction.abort()
                if commits:
                    self._acknowledged(names.PAIRS, value)


class KafkaPairWriter(Application, KafkaActor):
    """Does the same as a Kafka client. Older ones keep their epoch from one transaction to the next."""

    label = "kafka-pairs"

    async def talk(self, cluster: Cluster, process: Process) -> None:
        producer = TransactionalProducer(cluster, self.label, timeout_ms=TRANSACTION_TIMEOUT_MS)
        try:
            await producer.start()
            while not self.is_stopping and not producer.has_doubts:
                value, commits = self.book.new_value(), self.rng.random() >= ABORT_PROBABILITY
                partitions = self.rng.sample(range(names.PARTITIONS[names.PAIRS]), 2)
                await write_kafka_pair(
                    producer, process, value, partitions, lambda: self.rest(process, self.pause_ms(PAUSE_MS / 3))
                )
                if not commits:
                    self.book.aborted.add(value)
                await producer.end(commits=commits)
                if commits:
                    self._acknowledged(names.PAIRS, value)
        finally:
            await producer.close()


class Administrator(Application):
    """Deletes old records, and creates, extends, reconfigures and deletes topics."""

    label = "admin"
    _provoked: str | None = None

    def provoke(self, call: str) -> None:
        """Make a change at once that the follower will copy with this call, if there is one."""
        if call in _PROVOKING_TOPICS:
            self._provoked = call
            self.kill("it is needed for something else")
            self.start()

    async def work(self, client: Client, process: Process) -> None:
        while not self.is_stopping:
            action, self._provoked = self._provoked, None
            if action is None:
                await self.rest(process, self.pause_ms(3 * PAUSE_MS))
                action, topic = self.pick_weighted(ADMIN_CALLS), f"scratch-{self.rng.randrange(SCRATCH_TOPICS)}"
            else:
                topic = _PROVOKING_TOPICS[action]
            with suppress(UnknownTopicOrPartition):
                await self._act(client, action, topic)
                self.ledger.count("admin", action)

    async def _act(self, client: Client, action: str, topic: str) -> None:
        admin = client.admin
        if action == "DeleteRecords":
            offset = self.rng.randint(0, (await admin.list_offsets(names.EVENTS, "latest"))[0])
            self.book.trimmed[names.EVENTS] = max(self.book.trimmed[names.EVENTS], offset)
            await admin.delete_records({(names.EVENTS, 0): offset})
        elif action == "CreateTopics":
            await admin.create_topic(topic, partitions=1, exist_ok=True)
            async with client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer:
                value = self.book.new_value()
                await producer.send(topic, value)
                self._acknowledged(topic, value)
        elif action == "CreatePartitions":
            await admin.create_partitions(topic, len((await admin.describe_topic(topic)).partitions) + 1)
        elif action == "AlterTopicConfig":
            retention_ms = str(self.rng.randint(10**9, 2 * 10**9))
            self.term.retentions.add(retention_ms)
            await admin.alter_topic(topic, {"retention.ms": retention_ms})
        elif topic != "scratch-0":  # what is written to this one must survive
            self.book.deleted.add(topic)
            await admin.delete_topic(topic)


class Biller(Application):
    """Copies orders exactly once, as a member of a group."""

    label = "biller"

    async def work(self, client: Client, process: Process) -> None:
        async with self._transactional(client) as producer:
            await bill(client, producer)


class Shipper(Application):
    """Copies bills exactly once, as a worker of a queue."""

    label = "shipper"

    async def work(self, client: Client, process: Process) -> None:
        async with self._transactional(client) as producer:
            await ship(client, producer)


class Copier(Application):
    """Copies orders at least once, and commits its offsets."""

    label = "copier"

    async def work(self, client: Client, process: Process) -> None:
        async with (
            client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer,
            client.consumer(
                names.ORDERS, group=names.COPYING, start="earliest", auto_commit_interval_ms=None
            ) as orders,
        ):
            async for records in orders.batches():
                for sent in [producer.send_nowait(names.COPIES, record.value) for record in records]:
                    await sent
                for partition, offset in (await orders.commit()).items():
                    self.term.offsets.append((self.world.now_ms, partition.partition, offset))
                self.ledger.count("commit", "ok")


class Worker(Application):
    """Takes jobs from a queue, and accepts or rejects them."""

    label = "worker"

    async def work(self, client: Client, process: Process) -> None:
        async with (
            client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer,
            client.queue(names.JOBS, group=names.WORKERS) as queue,
        ):
            async for deliveries in queue.batches():
                self.term.delivered.update(dict.fromkeys(delivery.value or b"" for delivery in deliveries))
                for delivery in self.rng.sample(deliveries, len(deliveries)):
                    await self._settle(producer, delivery)

    async def _settle(self, producer: Producer, delivery: Delivery) -> None:
        job = delivery.value or b""
        if names.is_rejected(job):
            await delivery.reject()
        else:
            await producer.send(names.DONE, job)
            await delivery.ack()
        self.term.settled[job] = self.world.now_ms
        self.ledger.count("settle", "ok")


SOURCES: Final = (Feeder, PlainWriter, PairWriter, KafkaPairWriter, Administrator)
"""They end when `is_stopping` is set."""
PROCESSORS: Final = (Biller, Shipper, Copier, Worker)
"""They run until they are killed."""
