"""A running Kafka consumer keeps its position by topic name, but must read a recreated topic from its start."""

import asyncio
import time
from contextlib import closing
from itertools import chain, repeat

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import Consumer
from kafka import KafkaConsumer

import logcluster.sync
from logcluster.testing import InProcessCluster


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(kafka=True) as running, logcluster.sync.connect(running.bootstrap) as client:
        yield client, running.kafka_bootstrap


def send(client, topic, label, count):
    values = [f"{label}-{number}".encode() for number in range(count)]
    with client.producer() as producer:
        for value in values:
            producer.send_nowait(topic, value)
    return set(values)


def read(poll, missing):
    deadline = time.monotonic() + 30
    while missing:
        assert time.monotonic() < deadline, sorted(missing)
        missing = missing - set(poll())


def check_recreation(client, topic, poll):
    deadline = time.monotonic() + 30
    while not client.admin.groups.offsets(topic):
        assert time.monotonic() < deadline
        poll()
    read(poll, send(client, topic, "old", 10))
    client.admin.delete_topic(topic)
    client.admin.create_topic(topic, partitions=1)
    read(poll, send(client, topic, "new", 40))


@pytest.mark.parametrize(
    ("topic", "settings"),
    [
        ("eager", {"heartbeat.interval.ms": 500}),
        ("cooperative", {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 500}),
        ("static", {"partition.assignment.strategy": "cooperative-sticky", "group.instance.id": "one"}),
        ("server-side", {"group.protocol": "consumer"}),
    ],
)
def test_librdkafka_reads_a_recreated_topic_in_full(cluster, topic, settings):
    client, bootstrap = cluster
    client.admin.create_topic(topic, partitions=1)
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "log_level": 0} | settings)) as consumer:
        consumer.subscribe([topic])
        check_recreation(client, topic, lambda: [message.value() for message in consumer.consume(50, 0.05)])


def test_aiokafka_reads_a_recreated_topic_in_full(cluster):
    """It commits once more, without a member ID, after it has lost its generation."""
    client, bootstrap = cluster
    client.admin.create_topic("aio", partitions=1)

    async def start():
        consumer = AIOKafkaConsumer("aio", bootstrap_servers=bootstrap, group_id="aio")
        await consumer.start()
        return consumer

    def poll():
        return [record.value for batch in runner.run(consumer.getmany(timeout_ms=50)).values() for record in batch]

    with asyncio.Runner() as runner:
        consumer = runner.run(start())
        try:
            check_recreation(client, "aio", poll)
        finally:
            runner.run(consumer.stop())


def test_kafka_python_reads_a_recreated_topic_in_full(cluster):
    """Version 3.0 never takes an assignment that arrives between two polls, so each poll outlasts the rebalance."""
    client, bootstrap = cluster
    client.admin.create_topic("pure", partitions=1)
    timeouts_ms = chain([3_000], repeat(20_000))

    def poll():
        return [record.value for batch in consumer.poll(next(timeouts_ms)).values() for record in batch]

    with closing(KafkaConsumer("pure", bootstrap_servers=bootstrap, group_id="pure")) as consumer:
        check_recreation(client, "pure", poll)
