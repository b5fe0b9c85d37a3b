"""Kafka's share consumers on queues: beside our own workers, with failures, and while a broker dies."""

from __future__ import annotations

import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from kafka_support import PATIENCE_S, new_name
from support.kafka_library import library_class

from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.groups.admin import DELETE_GROUPS, LIST_GROUPS
from logcluster.protocols.kafka.share.groups import DESCRIBE_SHARE_GROUP_OFFSETS, SHARE_GROUP_DESCRIBE
from logcluster.protocols.kafka.share.offsets import ALTER_SHARE_GROUP_OFFSETS, DELETE_SHARE_GROUP_OFFSETS
from logcluster.sync import BlockingClient, connect
from logcluster.testing import Cluster, SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@contextmanager
def share_consumer(cluster: SyncCluster, group: str, topic: str, **options: str) -> Iterator[ShareConsumer]:
    named = {name.replace("_", "."): value for name, value in options.items()}
    consumer = ShareConsumer({"bootstrap.servers": cluster.kafka_bootstrap, "group.id": group, **named})
    consumer.subscribe([topic])
    try:
        yield consumer
    finally:
        consumer.close()


def fill(own: BlockingClient, count: int, *, partitions: int = 4) -> str:
    """A topic with records."""
    topic = new_name("shared")
    own.admin.create_topic(topic, partitions=partitions)
    with own.producer() as producer:
        for number in range(count):
            producer.send(topic, b"%d" % number, partition=number % partitions)
    return topic


def work(step: Callable[[], None], is_done: Callable[[], object], told: object) -> None:
    """Go on until it is done."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not is_done():
        assert time.monotonic() < deadline_s, f"still {told!r}"
        step()


def finish(own: BlockingClient, group: str) -> Any:
    """Wait until the queue has nothing left; returns what was said of it last."""
    found: list[Any] = []
    work(
        lambda: found.append(own.admin.queues.describe(group)),
        lambda: found and not found[-1].depth and not found[-1].failures,
        found,
    )
    return found[-1]


def test_share_consumers_and_our_workers_share_a_queue(cluster: SyncCluster, own: BlockingClient) -> None:
    topic, group = fill(own, 400), new_name("workers")
    theirs: list[bytes | None] = []
    ours: list[bytes | None] = []
    with share_consumer(cluster, group, topic, client_id="theirs") as consumer, own.queue(topic, group=group) as queue:

        def step() -> None:
            theirs.extend(message.value() for message in consumer.poll(0.1) if not message.error())
            deliveries = queue.read(20, timeout_ms=100)
            ours.extend(delivery.value for delivery in deliveries)
            queue.ack(deliveries)

        work(step, lambda: len(theirs) + len(ours) >= 400 and theirs and ours, (theirs, ours))
        consumer.commit_sync(PATIENCE_S)
        assert {session.client_id for session in finish(own, group).sessions} >= {"theirs"}
    assert sorted(int(value or b"") for value in theirs + ours) == list(range(400))


def test_records_fail_and_are_rejected_as_in_our_queues(cluster: SyncCluster, own: BlockingClient) -> None:
    topic, group = fill(own, 3, partitions=1), new_name("workers")
    setting = ConfigEntry("share.record.lock.duration.ms", "15000", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=[setting])
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap})
    admin.incremental_alter_configs([resource])[resource].result(PATIENCE_S)
    own.admin.alter_group_config(group, {"queue.retry.backoff.ms": "1"})
    seen: Counter[int] = Counter()

    with share_consumer(cluster, group, topic, share_acknowledgement_mode="explicit") as consumer:

        def step() -> None:
            for message in consumer.poll(0.5):
                assert message.error() is None
                offset = message.offset()
                seen[offset] += 1
                kind = AcknowledgeType.ACCEPT
                if offset == 1:
                    kind = AcknowledgeType.REJECT
                elif offset == 2 and seen[2] < 3:
                    kind = AcknowledgeType.RELEASE
                consumer.acknowledge(message, kind)
            assert not any(consumer.commit_sync(PATIENCE_S).values())

        work(step, lambda: seen == {0: 1, 1: 1, 2: 3}, seen)
    finish(own, group)
    with own.consumer(f"dlq.{group}", start="earliest", until="end") as letters:
        assert [letter.value for letter in letters] == [b"1"]


@pytest.mark.long
def test_a_share_consumer_goes_on_when_brokers_die() -> None:
    with Cluster.sync(brokers=3) as cluster, connect(cluster.bootstrap) as own:
        topic, group = fill(own, 300, partitions=6), new_name("workers")
        seen: set[int] = set()
        with share_consumer(cluster, group, topic) as consumer:

            def step() -> None:
                seen.update(int(message.value()) for message in consumer.poll(0.2) if not message.error())

            work(step, lambda: seen, seen)
            lost = cluster.leader_of(topic, 0)
            cluster.kill(lost)
            with own.producer() as producer:
                for number in range(300, 600):
                    producer.send(topic, b"%d" % number, partition=number % 6)
            work(step, lambda: len(seen) == 600, seen)
            cluster.start(lost)
            consumer.commit_sync(PATIENCE_S)
        finish(own, group)


def ask(cluster: SyncCluster, api: MessageApi, version: int, **fields: Any) -> list[Any]:
    """What each broker answers."""
    answers = []
    for address in cluster.kafka_bootstrap.split(","):
        host, _, port = address.rpartition(":")
        with socket.create_connection((host, int(port)), PATIENCE_S) as connection, connection.makefile("rb") as stream:
            request = library_class(api.request.__name__)(**fields)
            request.API_VERSION = version
            request.with_header(1, "tool")
            connection.sendall(request.encode(header=True, framed=True))
            frame = stream.read(int.from_bytes(stream.read(4), "big"))
        answers.append(api.response.decode(frame[4 + (version >= api.api.flexible_from) :], version=version))
    return answers


def test_tools_see_share_groups(cluster: SyncCluster, own: BlockingClient) -> None:
    topic, group = fill(own, 40), new_name("workers")

    def listed() -> list[tuple[str, str]]:
        answers = ask(cluster, LIST_GROUPS, 5, states_filter=[], types_filter=["share"])
        return [
            (one.group_state, one.group_type) for answer in answers for one in answer.groups if one.group_id == group
        ]

    def described() -> list[Any]:
        answers = ask(cluster, SHARE_GROUP_DESCRIBE, 1, group_ids=[group])
        return [answer.groups[0] for answer in answers if not answer.groups[0].error_code]

    with own.queue(topic, group=group) as queue, share_consumer(cluster, group, topic, client_id="theirs") as consumer:
        queue.ack(queue.read(1, timeout_ms=PATIENCE_S * 1_000))
        work(lambda: consumer.poll(0.1), lambda: len(described()[0].members) == 2, "one member")
        assert listed() == [("Stable", "share")]
        (shown,) = described()
        assert "theirs" in {member.client_id for member in shown.members}
        asked = DESCRIBE_SHARE_GROUP_OFFSETS.request.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=None)
        answers = [one.groups[0] for one in ask(cluster, DESCRIBE_SHARE_GROUP_OFFSETS, 1, groups=[asked])]
        (progress,) = [one for one in answers if not one.error_code]
        assert [(one.topic_name, len(one.partitions)) for one in progress.topics] == [(topic, 4)]
        assert sum(part.lag for part in progress.topics[0].partitions) < 40

    work(lambda: time.sleep(0.1), lambda: listed() == [("Empty", "share")], "not empty")
    answers = ask(cluster, DELETE_GROUPS, 2, groups_names=[group])
    assert [answer.results[0].error_code for answer in answers].count(0) == 1
    assert listed() == []


def test_share_offsets_are_reset_on_every_leader_and_deleted(cluster: SyncCluster, own: BlockingClient) -> None:
    topic, group = fill(own, 40), new_name("workers")
    kind = ALTER_SHARE_GROUP_OFFSETS.request.AlterShareGroupOffsetsRequestTopic
    partitions = [
        kind.AlterShareGroupOffsetsRequestPartition(partition_index=index, start_offset=9) for index in range(5)
    ]
    ask(cluster, MessageApi("FindCoordinator", (0, 6)), 0, key=group)
    found: list[Any] = []

    def change(api: MessageApi, asked: Any) -> Any:
        found.clear()
        work(
            lambda: found.extend(
                one for one in ask(cluster, api, 0, group_id=group, topics=[asked]) if not one.error_code
            ),
            lambda: found,
            "no coordinator has accepted it",
        )
        return found[0].responses[0]

    altered = change(ALTER_SHARE_GROUP_OFFSETS, kind(topic_name=topic, partitions=partitions))
    assert [one.error_code for one in altered.partitions] == [0, 0, 0, 0, 3]
    assert own.admin.queues.describe(group).depth == 4
    deletion = DELETE_SHARE_GROUP_OFFSETS.request.DeleteShareGroupOffsetsRequestTopic(topic_name=topic)
    assert change(DELETE_SHARE_GROUP_OFFSETS, deletion).error_code == 0
    values: set[bytes | None] = set()
    with own.queue(topic, group=group) as queue:
        work(
            lambda: values.update(one.value for one in queue.read(40, timeout_ms=200)),
            lambda: len(values) == 40,
            values,
        )
