"""Clients of Apache Kafka, unmodified, in five languages: each does what its users do all day."""

from __future__ import annotations

import pytest
from kafka_support import Member, Start, clients, create, new_name, some_records, until, values

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.mark.parametrize("kind", clients())
def test_it_writes_and_reads_in_order(start: Start, kind: str) -> None:
    client = start(kind)
    topic = create(client, "order", 2)
    records = some_records(200)

    offsets = client.ask("send", topic=topic, records=records)

    assert offsets == [number // 2 for number in range(200)]
    found = client.ask("read", topic=topic, partitions=[0, 1], count=200, isolation="read_uncommitted")
    for partition in (0, 1):
        assert [each[3] for each in found if each[0] == partition] == [f"v{n}" for n in range(partition, 200, 2)]
    assert client.ask("ends", topic=topic, partitions=[0, 1]) == [[0, 100], [0, 100]]


@pytest.mark.parametrize(
    ("kind", "protocol"),
    [
        *(pytest.param(*each.values, "classic", marks=each.marks) for each in clients()),
        *(pytest.param(*each.values, "consumer", marks=each.marks) for each in clients(protocol="consumer")),
    ],
)
def test_a_group_shares_partitions_and_goes_on_where_it_committed(start: Start, kind: str, protocol: str) -> None:
    writer, group = start("confluent"), new_name("group")
    topic = create(writer, "shared", 4)
    outcomes = writer.ask("send", topic=topic, records=some_records(100, partitions=4))
    assert not [outcome for outcome in outcomes if isinstance(outcome, str)]
    first = Member(start(kind), group, topic, protocol=protocol)
    done = first.read(100)
    assert values(done) == values(some_records(100))
    first.commit(done)

    second = Member(start(kind, 1), group, topic, protocol=protocol)

    until(lambda: (first.poll(), second.poll()), lambda _: len(first.assigned) == len(second.assigned) == 2)
    assert sorted(first.assigned + second.assigned) == [0, 1, 2, 3]
    assert first.records == second.records == [], "what is committed comes again"
    first.leave()
    until(second.poll, lambda _: len(second.assigned) == 4)
    writer.ask("send", topic=topic, records=some_records(50, partitions=4, tag="w"))
    done = second.read(50)
    assert values(done) == values(some_records(50, tag="w"))
    second.commit(done)
    second.leave()
    committed = writer.ask("committed", group=group, topic=topic, partitions=[0, 1, 2, 3])
    assert sum(committed) == 150
