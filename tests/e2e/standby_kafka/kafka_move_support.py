"""The standby's commands, and a Kafka client that reads both ends of a move."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from e2e_support import run_cli

NOT_TESTED = "THE MOVE FROM APACHE KAFKA IS NOT TESTED"
TIMEOUT_S = 180


def standby(bootstrap: str, *words: str, succeeds: bool | None = True) -> str:
    """Run `logcluster standby`, and return its output on one line. With `succeeds=None`, it may fail or not."""
    done = run_cli("standby", *words, bootstrap=bootstrap, timeout_s=TIMEOUT_S)
    assert succeeds in (None, done.returncode == 0), done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


@contextmanager
def following(bootstrap: str, log: Path, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a follower in the background."""
    command = [sys.executable, "-m", "logcluster", "standby", "follow", *words, "--bootstrap", bootstrap]
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()
            print(log.read_text())


def wait_until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, "the condition did not become true"
        time.sleep(0.3)


def create_topic(bootstrap: str, name: str, config: dict[str, str] | None = None, **layout: object) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topic = NewTopic(name, **({"num_partitions": 1} | layout), config=config or {})
    admin.create_topics([topic])[name].result(TIMEOUT_S)


def producer(bootstrap: str, **settings: object) -> Producer:
    return Producer({"bootstrap.servers": bootstrap} | {key.replace("_", "."): v for key, v in settings.items()})


def write(writer: Producer, topic: str, *values: bytes, key: bytes | None = None) -> None:
    """Write records to partition 0, and wait until they are acknowledged."""
    errors = []
    for value in values:
        writer.produce(topic, value, key, 0, lambda error, _: errors.append(error), headers={"h": b"v"})
    writer.flush(TIMEOUT_S)
    assert errors == [None] * len(values)


def read(bootstrap: str, topic: str, isolation: str = "read_committed") -> list[tuple[object, ...]]:
    """Return the offset, key, value, timestamp and headers of the records in partition 0; none if it does not exist."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    found = []
    with closing(Consumer({"bootstrap.servers": bootstrap, "isolation.level": isolation} | settings)) as consumer:
        if consumer.list_topics(topic, TIMEOUT_S).topics[topic].error:
            return []
        consumer.assign([TopicPartition(topic, 0, -2)])
        while not (message := consumer.poll(TIMEOUT_S)).error():
            found.append((message.offset(), message.key(), message.value(), message.timestamp(), message.headers()))
        assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
    return found
