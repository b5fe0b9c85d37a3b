"""Random access to a topic on real brokers."""

from __future__ import annotations

import asyncio

import pytest

import logcluster
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster


async def states(reader: logcluster.TopicReader, offset: int) -> list[tuple[str, list[bytes | None]]]:
    found = []
    while batches := (fetched := (await reader.fetch({0: offset}))[0]).batches():
        found += [(batch.state, batch.columns().values) for batch in batches]
        offset = fetched.next_offset
    return found


async def test_a_reader_tells_transactions_apart_and_reads_past_an_open_one() -> None:
    async with Cluster(1) as cluster, cluster.client() as client:
        await client.admin.create_topic("t", partitions=2)
        reader = client.reader("t")
        async with client.producer() as plain, client.producer(transactional_id="x") as producer:
            await plain.send("t", b"first" * 1_000, partition=0, timestamp_ms=1_000)
            with pytest.raises(ZeroDivisionError):
                async with producer.transaction() as transaction:
                    await transaction.send("t", b"lost", partition=0)
                    raise ZeroDivisionError
            async with producer.transaction() as transaction:
                await transaction.send("t", b"open", partition=0)
                await plain.send("t", b"behind", partition=0)
                assert await states(reader, 1) == [
                    ("aborted", [b"lost"]),
                    ("marker", []),
                    ("pending", [b"open"]),
                    ("committed", [b"behind"]),
                ]
                assert await reader.ranges() == {0: (0, 5), 1: (0, 0)}
        fetched = await reader.fetch({0: 0, 1: 9}, partition_size_bytes_max=1)
        assert [b"first" * 1_000 in batch.payload() for batch in fetched[0].batches()] == [True]
        assert isinstance(fetched[1], logcluster.OffsetOutOfRange)
        assert await reader.offsets_at(1_001) == {0: 1, 1: 0}
        with pytest.raises(logcluster.UnknownTopicOrPartition, match="no partition 2"):
            await reader.ranges([2])

        def read_blocking() -> object:
            with logcluster.sync.connect(cluster.bootstrap) as blocking:
                return blocking.reader("t").ranges([1])

        assert await asyncio.to_thread(read_blocking) == {1: (0, 0)}
        await client.admin.delete_topic("t")
        await client.admin.create_topic("t")
        with pytest.raises(logcluster.UnknownTopicId):
            await reader.ranges()


@pytest.mark.long
async def test_a_dead_broker_fails_only_its_partitions() -> None:
    async with Cluster(3) as cluster, cluster.client() as client:
        await client.admin.create_topic("t", partitions=3, replication_factor=1)
        reader = client.reader("t")
        await reader.ranges()
        await cluster.kill(await cluster.leader_of("t", 1))
        for answers in (await reader.fetch(dict.fromkeys(range(3), 0)), await reader.ranges()):
            assert [isinstance(one, logcluster.LogClusterError) for one in answers.values()] == [False, True, False]
