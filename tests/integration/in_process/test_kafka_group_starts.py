"""Kafka consumers that default to `latest` skip nothing in a partition that they have never committed."""

import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition

import logcluster.sync
from logcluster.testing import InProcessCluster


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(kafka=True) as running, logcluster.sync.connect(running.bootstrap) as client:
        yield client, {"bootstrap.servers": running.kafka_bootstrap, "log_level": 0}


def send(client, topic, value, partition):
    with client.producer() as producer:
        producer.send(topic, value, partition=partition, timestamp_ms=1_000)


def poll_until(consumer, is_done):
    messages, deadline = [], time.monotonic() + 30
    while not is_done(messages):
        assert time.monotonic() < deadline, messages
        if (message := consumer.poll(0.05)) is not None:
            messages.append(message)
    return messages


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_an_empty_and_an_added_partition_are_read_in_full_after_a_pause(cluster, protocol):
    client, settings = cluster
    topic, settings = protocol, settings | {"group.id": protocol, "group.protocol": protocol}
    client.admin.create_topic(topic, partitions=2)
    send(client, topic, b"old", 0)
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        assert not poll_until(consumer, lambda _: client.admin.groups.offsets(protocol))
    client.admin.create_partitions(topic, 3)
    send(client, topic, b"in the empty one", 1)
    send(client, topic, b"in the added one", 2)
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        messages = poll_until(consumer, lambda found: len(found) == 2)
    assert sorted(message.value() for message in messages) == [b"in the added one", b"in the empty one"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("is_away", [False, True])
def test_a_new_topic_that_matches_a_pattern_is_read_in_full(cluster, protocol, is_away):
    client, settings = cluster
    name = f"pattern-{protocol}-{is_away}"
    settings = settings | {"group.id": name, "group.protocol": protocol, "topic.metadata.refresh.interval.ms": 1_000}
    client.admin.create_topic(f"{name}-a", partitions=1)
    with ExitStack() as stack:
        consumer = stack.enter_context(closing(Consumer(settings)))
        consumer.subscribe([f"^{name}-.*"])
        assert not poll_until(consumer, lambda _: client.admin.groups.offsets(name))
        if is_away:
            stack.close()
        client.admin.create_topic(f"{name}-b", partitions=1)
        send(client, f"{name}-b", b"first", 0)
        if is_away:
            consumer = stack.enter_context(closing(Consumer(settings)))
            consumer.subscribe([f"^{name}-.*"])
        assert [message.value() for message in poll_until(consumer, bool)] == [b"first"]


def test_a_group_is_told_of_records_that_were_deleted_unread(cluster):
    client, settings = cluster
    client.admin.create_topic("cut", partitions=1)
    for _ in range(3):
        send(client, "cut", b"record", 0)
    with closing(Consumer(settings | {"group.id": "cut", "auto.offset.reset": "error"})) as consumer:
        consumer.commit(offsets=[TopicPartition("cut", 0, 1)], asynchronous=False)
        client.admin.delete_records({("cut", 0): 2})
        consumer.subscribe(["cut"])
        (message,) = poll_until(consumer, bool)
    assert message.error().code() == KafkaError._AUTO_OFFSET_RESET


@pytest.mark.parametrize("subscription", ["awaited-name", "^awaited-pattern.*"])
def test_the_first_topic_is_read_in_full_although_librdkafka_joins_only_when_it_exists(cluster, subscription):
    client, settings = cluster
    topic = subscription.strip("^.*")
    with closing(Consumer(settings | {"group.id": topic, "topic.metadata.refresh.interval.ms": 4_000})) as consumer:
        consumer.subscribe([subscription])
        created_at = time.monotonic() + 2
        poll_until(consumer, lambda _: time.monotonic() > created_at)
        client.admin.create_topic(topic, partitions=1)
        send(client, topic, b"first", 0)
        messages = poll_until(consumer, lambda found: any(not message.error() for message in found))
    assert messages[-1].value() == b"first"
