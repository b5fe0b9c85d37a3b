"""Our client and Kafka's work on the same topics and groups, and see the same."""

from __future__ import annotations

import random
from typing import Any

import pytest
from confluent_kafka import Producer
from kafka_support import Member, Start, clients, new_name, some_records, until, values

from logcluster.client.records import ConsumerRecord
from logcluster.sync import BlockingClient
from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.small, pytest.mark.cluster, pytest.mark.timeout(300)]

RECORDS: list[list[Any]] = [
    [0, 0, "key", "value", [["name", "content"], ["name", "once more"]], 1_700_000_000_001],
    [0, 1, None, "no key", [], 1_700_000_000_002],
    [0, 2, "deleted", None, [], 1_700_000_000_003],
    [0, 3, "", "", [["empty", ""]], 1_700_000_000_000],
    [0, 4, "schlüssel", "".join(map(chr, range(256))) * 40, [["grüße → viele", "\x00\xff"]], 1_700_000_000_004],
]
"""With everything that a record may have, and may lack."""


def bytes_of(text: str | None) -> bytes | None:
    return None if text is None else text.encode("latin-1")


def text_of(content: bytes | None) -> str | None:
    return None if content is None else content.decode("latin-1")


def as_told(record: ConsumerRecord) -> list[Any]:
    """A record of our client as the programs name it."""
    headers = [[name, text_of(content)] for name, content in record.headers]
    return [record.partition, record.offset, text_of(record.key), text_of(record.value), headers, record.timestamp_ms]


@pytest.mark.parametrize("compression", ["none", "gzip", "snappy", "lz4", "zstd"])
@pytest.mark.parametrize("kind", ["confluent"])
def test_we_read_what_they_write(start: Start, own: BlockingClient, kind: str, compression: str) -> None:
    check_reading(start, own, kind, compression)


@pytest.mark.parametrize("kind", clients("confluent"))
def test_we_read_what_others_write(start: Start, own: BlockingClient, kind: str) -> None:
    check_reading(start, own, kind, "gzip")


def check_reading(start: Start, own: BlockingClient, kind: str, compression: str) -> None:
    topic = new_name("theirs")
    own.admin.create_topic(topic, partitions=1)
    records = [record for record in RECORDS if kind != "node" or len(record[4]) < 2]

    offsets = start(kind).ask("send", topic=topic, records=records, compression=compression)

    assert offsets == list(range(len(records)))
    with own.consumer(topic, start="earliest", until="end") as consumer:
        assert [as_told(each)[2:] for each in consumer] == [record[2:] for record in records]


@pytest.mark.parametrize("kind", clients())
def test_they_read_what_we_write(start: Start, own: BlockingClient, kind: str) -> None:
    topic = new_name("ours")
    own.admin.create_topic(topic, partitions=1)

    with own.producer(compression="zstd" if kind != "node" else None) as producer:
        for _, _, key, value, headers, timestamp_ms in RECORDS:
            pairs = [(name, bytes_of(content)) for name, content in headers]
            producer.send(topic, bytes_of(value), bytes_of(key), pairs, 0, timestamp_ms)

    found = start(kind).ask("read", topic=topic, partitions=[0], count=len(RECORDS), isolation="read_committed")
    assert found == RECORDS


@pytest.mark.parametrize("kind", clients())
def test_a_group_has_the_same_offsets_for_both(start: Start, own: BlockingClient, kind: str) -> None:
    client, topic, group = start(kind), new_name("both"), new_name("group")
    own.admin.create_topic(topic, partitions=1)
    client.ask("send", topic=topic, records=some_records(10, partitions=1))
    theirs = Member(client, group, topic)
    theirs.read(10)
    theirs.client.ask("commit", offsets=[(0, 4)])
    theirs.leave()

    committed = own.admin.groups.offsets(group)
    assert {(place.topic, place.partition): found.offset for place, found in committed.items()} == {(topic, 0): 4}
    until(lambda: own.admin.groups.describe(group)[0].state, lambda state: state == "empty")

    with own.consumer(topic, group=group, auto_commit_interval_ms=None) as ours:
        taken = until(lambda: ours.read(3, timeout_ms=1_000), lambda found: len(found) == 3)
        assert [each.offset for each in taken] == [4, 5, 6]
        ours.commit()
    until(lambda: client.ask("committed", group=group, topic=topic, partitions=[0]), lambda found: found == [7])

    again = Member(client, group, topic)
    assert values(again.read(3)) == ["v7", "v8", "v9"]
    again.leave()


@pytest.mark.parametrize(("ours", "theirs"), [("crc32", None), (None, "murmur2_random"), ("fnv1a_random",) * 2])
def test_keys_go_where_librdkafka_sends_them(
    cluster: SyncCluster, own: BlockingClient, ours: str | None, theirs: str | None
) -> None:
    topic, keys = new_name("keys"), [random.Random(length).randbytes(length) for length in range(1, 150)]
    own.admin.create_topic(topic, partitions=7)  # a power of two would hide the high bits
    foreign = Producer({"bootstrap.servers": cluster.kafka_bootstrap} | ({"partitioner": theirs} if theirs else {}))
    for key in keys:
        foreign.produce(topic, b"theirs", key)
    assert foreign.flush(60) == 0
    with own.producer(partitioner=ours) as producer:
        producer.send_many(topic, [(key, b"ours") for key in keys])
    with own.consumer(topic, start="earliest", until="end") as consumer:
        places = [(record.key, record.partition) for record in consumer]
    assert (len(places), len(set(places))) == (2 * len(keys), len(keys))
