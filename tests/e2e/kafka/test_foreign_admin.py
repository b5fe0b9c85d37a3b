"""Kafka's clients administer topics and groups."""

from __future__ import annotations

import pytest
from kafka_support import Member, Start, clients, create, new_name, some_records, until

from logcluster.sync import BlockingClient

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.mark.parametrize("kind", clients())
def test_it_administers_topics_and_groups(start: Start, kind: str) -> None:
    client, group = start(kind), new_name("group")
    topic = create(client, "administered", 3)
    client.ask("grow", topic=topic, partitions=5)
    until(lambda: client.ask("partitions", topic=topic), lambda found: found == 5)

    client.ask("configure", topic=topic, name="retention.ms", value="123456")
    until(lambda: client.ask("configured", topic=topic, name="retention.ms"), lambda found: found == "123456")

    client.ask("send", topic=topic, records=some_records(10))
    client.ask("truncate", topic=topic, partition=0, offset=3)
    assert client.ask("ends", topic=topic, partitions=[0, 1]) == [[3, 5], [0, 5]]

    member = Member(client, group, topic)
    member.commit(member.read(7))
    member.leave()
    assert group in client.ask("groups")
    assert client.ask("committed", group=group, topic=topic, partitions=[0, 1, 4]) == [5, 5, 0]  # a stored start
    if kind != "aiokafka":  # It cannot delete groups.
        client.ask("forget", group=group)
        until(lambda: client.ask("groups"), lambda found: group not in found)
    client.ask("delete", topic=topic)


@pytest.mark.parametrize("kind", clients("go"))  # It creates topics only where its program says so.
def test_a_topic_that_it_writes_to_is_made(start: Start, kind: str) -> None:
    client, topic = start(kind), new_name("made")
    assert client.ask("send", topic=topic, records=some_records(3, partitions=1)) == [0, 1, 2]
    until(lambda: client.ask("partitions", topic=topic), lambda found: found == 1)


def test_kafka_python_forgets_a_topic_that_it_deleted(start: Start, own: BlockingClient) -> None:
    """A producer that remembers it creates it again, and then spins in search of its other partitions."""
    client = start("kafka-python")
    deleted, other = create(client, "deleted", 2), create(client, "other", 2)
    client.ask("send", topic=deleted, records=some_records(2))
    client.ask("delete", topic=deleted)

    def exists() -> bool:
        return deleted in own.admin.list_topics()

    until(exists, lambda found: not found)
    client.ask("send", topic=other, records=some_records(2))
    client.ask("send", topic=new_name("made"), records=some_records(1))

    assert not exists()
