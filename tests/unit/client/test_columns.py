"""Reading columns: the same records as in any other way of reading, in the same places, and nothing made in vain."""

from __future__ import annotations

import pickle
import random
import re
import struct
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

import logcluster
from logcluster import sync
from logcluster.client.consumer import Consumer
from logcluster.client.records import ConsumerRecord
from logcluster.model import errors
from logcluster.model.ids import TopicPartition
from logcluster.record.builder import Record, build_batch
from logcluster.record.expiry import expiry_header

PER_BATCH = 25
"""Enough for the fast way; some batches have headers, and go the slow one."""


def some_record(index: int) -> Record:
    headers = [("number", b"%d" % index)] if index // PER_BATCH % 3 == 1 else []
    return 1_000 + index, b"key" if index % 2 else None, None if index % 10 == 9 else b"%03d" % index, headers


def one_topic(count: int = 200, partitions: int = 1) -> FakeCluster:
    cluster = FakeCluster()
    for partition in cluster.add_topic("t", partitions):
        for begin in range(0, count, PER_BATCH):
            partition.append(build_batch([some_record(index) for index in range(begin, min(begin + PER_BATCH, count))]))
    return cluster


async def test_columns_have_all_parts_of_the_records() -> None:
    cluster = one_topic()
    async with cluster.client() as client:
        async with client.consumer("t", start="earliest", until="end") as consumer:
            expected = await consumer.read(200)
        async with client.consumer("t", start="earliest", until="end") as consumer:
            found = [columns async for columns in consumer.columns()]
    assert [len(columns) for columns in found] == [PER_BATCH] * 8
    assert [record for columns in found for record in columns.records()] == expected
    rows = [
        row
        for columns in found
        for row in zip(
            columns.offsets, columns.timestamps_ms, columns.keys, columns.values, columns.headers, strict=True
        )
    ]
    assert rows == [record[2:] for record in expected]
    assert {(columns.topic, columns.partition) for columns in found} == {("t", 0)}
    assert [columns.offsets for columns in found] == [range(first, first + PER_BATCH) for first in range(0, 200, 25)]
    assert [columns.has_headers for columns in found] == [index % 3 == 1 for index in range(8)]
    assert isinstance(found[0], logcluster.RecordColumns)
    assert repr(found[1]) == "RecordColumns(topic='t', partition=0, offsets=range(25, 50))"


async def test_a_column_is_decoded_once_and_belongs_to_its_reader() -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        columns = await anext(consumer.columns())
    assert columns.values is columns.values
    columns.values.clear()
    columns.headers[0] = [("hop", b"1")]
    assert columns.records()[0] == ("t", 0, 0, 1_000, None, b"000", [])


async def test_other_processes_get_the_same_columns() -> None:
    async with one_topic().client() as client, client.consumer("t", start=10) as consumer:
        async for columns in consumer.columns(max_wait_ms=5):
            copy = pickle.loads(pickle.dumps(columns))
            assert copy.records() == columns.records() and copy.timestamps_ms == columns.timestamps_ms
            assert (copy.topic, copy.partition, copy.offsets) == (columns.topic, columns.partition, columns.offsets)
            if not columns:
                break
        assert consumer.position(0) == 200


async def test_start_and_end_lie_anywhere_in_a_batch() -> None:
    async with one_topic().client() as client:
        for start, until in ((0, 200), (30, 170), (60, 61), (99, 100), (100, 125), (10, 10)):
            for max_records in (None, 7):
                async with client.consumer("t", start=start, until=until) as consumer:
                    found = [columns async for columns in consumer.columns(max_records=max_records)]
                assert [offset for columns in found for offset in columns.offsets] == list(range(start, until))
                assert [value for columns in found for value in columns.values] == [
                    some_record(index)[2] for index in range(start, until)
                ]
                assert max_records is None or all(len(columns) <= max_records for columns in found)


async def test_max_records_of_the_consumer_bounds_columns_too() -> None:
    async with (
        one_topic().client() as client,
        client.consumer("t", start="earliest", max_records=60) as consumer,
    ):
        assert [len(columns) async for columns in consumer.columns()] == [25, 25, 10]
        assert consumer.position(0) == 60


async def test_empty_columns_say_that_nothing_came_in_time() -> None:
    async with one_topic(0).client() as client, client.consumer("t", start="earliest") as consumer:
        columns = await anext(consumer.columns(max_wait_ms=5))
    assert not columns and (columns.topic, columns.partition, columns.values) == ("", -1, [])
    assert columns.records() == [] and list(columns.offsets) == []
    assert repr(columns) == "RecordColumns of no records"


@pytest.mark.parametrize("seed", range(20))
async def test_ways_of_reading_follow_one_another_and_skip_and_repeat_nothing(seed: int) -> None:
    """Columns, lists and single records, with a pause or a way back in between."""
    generator = random.Random(seed)
    found: dict[int, list[ConsumerRecord]] = {0: [], 1: []}

    def take(records: Iterable[ConsumerRecord]) -> None:
        for record in records:
            found[record.partition].append(record)

    async with (
        one_topic(partitions=2).client() as client,
        client.consumer("t", start="earliest", until="end") as consumer,
    ):
        while sum(map(len, found.values())) < 400:
            count = generator.randint(1, 40)
            match generator.randrange(5):
                case 0:
                    async for columns in consumer.columns(max_records=generator.choice([None, count])):
                        take(columns.records())
                        break
                case 1:
                    async for records in consumer.batches(max_records=generator.choice([None, count])):
                        take(records)
                        break
                case 2:
                    async for record in consumer:
                        take([record])
                        count -= 1
                        if not count:
                            break
                case 3:
                    take(await consumer.read(count))
                case _:
                    partition = generator.randrange(2)
                    consumer.pause(partition)
                    consumer.resume(partition)
                    if found[partition]:
                        await consumer.seek(found[partition].pop().offset, partition=partition)
            for partition, records in found.items():
                assert consumer.position(partition) == len(records)
    for records in found.values():
        assert [record.offset for record in records] == list(range(200))
        assert [record.value for record in records] == [some_record(index)[2] for index in range(200)]


async def test_a_loop_around_columns_gets_none_of_their_records() -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest", until="end") as consumer:
        found = []
        async for record in consumer:
            found.append(record.offset)
            if record.offset % 50 == 3:
                found += (await anext(consumer.columns(max_records=10))).offsets
    assert found == list(range(200))


async def test_a_damaged_batch_is_named_and_reading_goes_on_behind_it() -> None:
    cluster = one_topic()
    batches = cluster.topics["t"][0].batches
    batches[1] = batches[1][:-1] + bytes([batches[1][-1] ^ 1])
    async with cluster.client() as client, client.consumer("t", start="earliest", until="end") as consumer:
        found: list[int] = []
        iterator = consumer.columns()
        with pytest.raises(errors.CorruptMessage, match="topic 't', partition 0, from offset 25: "):
            async for columns in iterator:
                found += columns.offsets
        await consumer.seek(50, partition=0)
        async for columns in iterator:
            found += columns.offsets
    assert found == [*range(25), *range(50, 200)]


async def test_expired_records_are_left_out_unless_wanted() -> None:
    cluster = FakeCluster()
    (partition,) = cluster.add_topic("t")
    headers = [[expiry_header(1 if index % 4 == 0 else 1 << 50)] for index in range(40)]
    partition.append(build_batch([(1, None, b"%d" % index, headers[index]) for index in range(40)]))
    found = {}
    for with_expired in (False, True):
        async with (
            cluster.client() as client,
            client.consumer("t", start="earliest", until="end", with_expired=with_expired) as consumer,
        ):
            (columns,) = [columns async for columns in consumer.columns()]
            found[with_expired] = list(columns.offsets)
            assert columns.values == [b"%d" % offset for offset in columns.offsets]
    assert found == {False: [offset for offset in range(40) if offset % 4], True: list(range(40))}


async def test_an_exception_that_leaves_the_block_names_the_columns_in_hand() -> None:
    async with one_topic().client() as client:
        with pytest.raises(ZeroDivisionError) as caught:
            async with client.consumer("t", start="earliest") as consumer:
                async for columns in consumer.columns():
                    if columns.offsets[0] == 50:
                        raise ZeroDivisionError
    assert caught.value.__notes__ == ["while processing topic 't', partition 0, offsets 50 to 74"]


async def test_stopping_ends_the_iteration_behind_the_columns_in_hand() -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        found: list[int] = []
        async for columns in consumer.columns(max_records=10):
            found += columns.offsets
            if len(found) == 25:
                consumer.stop()
        assert found == list(range(25)) and consumer.positions() == {TopicPartition("t", 0): 25}


def test_the_blocking_consumer_has_columns() -> None:
    client: Any = sync.Blocking(FakeCluster().client())
    with client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send_many("t", [b"%d" % index for index in range(100)])
        with client.consumer("t", start="earliest", until="end") as consumer:
            values = [value for columns in consumer.columns(max_records=30) for value in columns.values]
    assert values == [b"%d" % index for index in range(100)]


async def test_the_manuals_example_reads_a_topic_into_an_array() -> None:
    manual = (Path(__file__).parents[3] / "docs" / "reference" / "client.md").read_text(encoding="utf-8")
    (program,) = [block for block in re.findall(r"```python\n(.*?)```", manual, re.DOTALL) if "numpy" in block]
    names: dict[str, Any] = {}
    exec(program, names)
    cluster = FakeCluster()
    (partition,) = cluster.add_topic("prices")
    prices = [index / 8 for index in range(70)]
    for begin in (0, 30):
        partition.append(build_batch([(1, None, struct.pack("<d", price), []) for price in prices[begin:][:40]]))
    async with cluster.client() as client:
        assert (await names["read_prices"](client)).tolist() == [*prices[:40], *prices[30:]]


@pytest.mark.parametrize("way", [Consumer.columns, Consumer.batches])
@pytest.mark.parametrize("max_records", [0, -1, 1.5])
async def test_a_bound_that_lets_nothing_through_is_refused(way: Callable[..., Any], max_records: Any) -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        with pytest.raises(errors.InvalidConfig, match="max_records"):
            way(consumer, max_records=max_records)
