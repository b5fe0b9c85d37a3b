"""A librdkafka consumer starts although its first requests for committed offsets fail (librdkafka #5586)."""

import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from logcluster.model.errors import NotCoordinator
from logcluster.protocols.kafka.groups.offsets import GroupOffsetRequests
from logcluster.testing import InProcessCluster


@pytest.fixture(scope="module")
def connection():
    with InProcessCluster(kafka=True) as cluster:
        settings = {"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 0}
        producer = Producer(settings)
        for value in (b"first", b"second", b"third"):
            producer.produce("orders", value, partition=0)
        assert producer.flush(60) == 0
        del producer
        yield settings


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_it_continues_at_the_committed_offset(connection, monkeypatch, protocol):
    settings = connection | {"group.id": protocol}
    with closing(Consumer(settings)) as earlier:
        earlier.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    failures, fetch = [NotCoordinator() for _ in range(4)], GroupOffsetRequests._fetch

    async def fail_at_first(*arguments):
        if failures:
            raise failures.pop()
        return await fetch(*arguments)

    monkeypatch.setattr(GroupOffsetRequests, "_fetch", fail_at_first)
    with closing(Consumer(settings | {"group.protocol": protocol})) as consumer:
        consumer.subscribe(["orders"])
        deadline = time.monotonic() + 60
        while (message := consumer.poll(0.1)) is None or message.error():
            assert time.monotonic() < deadline, "the consumer has stalled"
    assert (message.value(), failures) == (b"second", [])
