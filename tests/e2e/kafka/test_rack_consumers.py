"""Real consumers with a rack read from a follower, and from the leader while the follower is down."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from urllib.request import urlopen

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from kafka_support import new_name
from platform_support import PATIENCE_S, java

from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(900)]

RACK, FOLLOWER = "near", 1


@pytest.fixture(scope="module")
def racked():
    with Cluster.sync(brokers=1, settings={"groups": {"partitions": 1, "replication_factor": 1}}) as cluster:
        assert cluster.add(rack=RACK) == FOLLOWER
        yield cluster


@pytest.fixture
def client(racked):
    with connect(racked.bootstrap) as client:
        yield client


@pytest.fixture
def topic(client):
    name = new_name("rack")
    client.admin.create_topic(name, assignments=[[0, FOLLOWER]], config={"min.insync.replicas": 1})
    send(client, name, b"first")
    return name


def send(client, topic, value):
    with client.producer() as producer:
        producer.send(topic, value)


def served_bytes(client):
    broker = client.admin.list_brokers()[FOLLOWER]
    with urlopen(f"http://{broker.host}:{broker.http_port}/metrics") as response:
        lines = response.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("logcluster_follower_read_bytes_total"))


@pytest.mark.parametrize("way", ["option", "variable", "java"])
def test_commands_read_from_the_rack(racked, client, topic, way):
    consume = [sys.executable, "-m", "logcluster", "consume", topic, "-n", "1", "--bootstrap", racked.bootstrap]
    if way == "java":
        consume = [*java(), "org.apache.kafka.tools.consumer.ConsoleConsumer", "--topic", topic, "--from-beginning"]
        consume += ["--bootstrap-server", racked.kafka_bootstrap, "--max-messages", "1"]
    options = {"option": ["--rack", RACK], "java": ["--command-property", f"client.rack={RACK}"]}.get(way, [])
    environment = {**os.environ, "LOGCLUSTER_RACK": RACK if way == "variable" else ""}
    before = served_bytes(client)
    try:
        done = subprocess.run(
            [*consume, *options], env=environment, capture_output=True, timeout=PATIENCE_S, check=True
        )
    except subprocess.TimeoutExpired:
        pytest.fail("the record did not arrive")
    assert done.stdout.splitlines()[-1] == b"first"
    assert served_bytes(client) > before


def test_librdkafka_skips_and_repeats_nothing_when_its_follower_fails(racked, client, topic):
    settings = {"client.rack": RACK, "group.id": "g", "auto.offset.reset": "error", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": racked.kafka_bootstrap, **settings})

    def receive():
        deadline_s = time.monotonic() + PATIENCE_S
        while (message := consumer.poll(0.1)) is None:
            assert time.monotonic() < deadline_s
        assert message.error() is None
        return message.value()

    try:
        before = served_bytes(client)
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        assert receive() == b"first"
        assert served_bytes(client) > before
        client.admin.drain_broker(FOLLOWER)
        time.sleep(1)
        send(client, topic, b"drained")
        assert receive() == b"drained"
        client.admin.drain_broker(FOLLOWER, drain=False)
        before, deadline_s = served_bytes(client), time.monotonic() + PATIENCE_S
        while served_bytes(client) == before:
            assert time.monotonic() < deadline_s
            send(client, topic, b"returning")
            assert receive() == b"returning"
        racked.kill(FOLLOWER)
        send(client, topic, b"killed")
        assert receive() == b"killed"
    finally:
        consumer.close()
        if racked.pid(FOLLOWER) is None:
            racked.start(FOLLOWER)
