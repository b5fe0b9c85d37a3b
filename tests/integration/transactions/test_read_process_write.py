"""Read, process, write against real broker processes: every record counts once, whoever aborts or goes away."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

import logcluster
from logcluster.client.group.consumer import GroupConsumer
from logcluster.model.transactions import Outcome
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(120)]
PARTITIONS = 3


class OopsError(Exception):
    """Something goes wrong in the application."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


async def create(client: logcluster.Client, name: str, *, count: int) -> None:
    """Topics `name-in`, with so many records in each partition, and `name-out`."""
    for topic in (f"{name}-in", f"{name}-out"):
        await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
    async with client.producer() as producer:
        for partition in range(PARTITIONS):
            await producer.send_many(
                f"{name}-in", [b"%d/%d" % (partition, number) for number in range(count)], partition=partition
            )


async def outputs(client: logcluster.Client, name: str) -> list[bytes | None]:
    """What counts of all that was written. Readers come to a later record only when the end of all before is known."""
    async with client.producer() as producer:
        for partition in range(PARTITIONS):
            await producer.send(f"{name}-out", b"last", partition=partition)
    found, missing = [], PARTITIONS
    async with client.consumer(f"{name}-out", start="earliest", isolation="read_committed") as consumer:
        async for record in consumer:
            if record.value != b"last":
                found.append(record.value)
                continue
            missing -= 1
            if not missing:
                break
    return sorted(found, key=str)


def all_inputs(count: int) -> list[bytes]:
    return sorted(
        (b"%d/%d" % (partition, number) for partition in range(PARTITIONS) for number in range(count)), key=str
    )


def group(client: logcluster.Client, name: str) -> GroupConsumer:
    consumer = client.consumer(f"{name}-in", group=name, start="earliest")
    assert isinstance(consumer, GroupConsumer)
    return consumer


async def test_a_loop_that_swallows_what_went_wrong_skips_and_repeats_nothing(cluster: Cluster) -> None:
    """Also when the very first transaction fails, before any offset was committed."""
    async with cluster.client() as client:
        await create(client, "loop", count=20)
        tries = done = 0
        async with client.producer(transactional_id="loop") as producer, group(client, "loop") as consumer:
            async for record in consumer:
                tries += 1
                try:
                    async with producer.transaction(consumer) as txn:
                        await txn.send("loop-out", record.value, partition=record.partition)
                        if tries % 7 == 1:
                            raise OopsError
                    done += 1
                except OopsError:
                    continue
                if done == 20 * PARTITIONS:
                    break
        assert tries == done + (tries + 6) // 7
        assert await outputs(client, "loop") == all_inputs(20)
        while [found.offset for found in (await client.admin.groups.offsets("loop")).values()] != [20] * PARTITIONS:
            await asyncio.sleep(0.01)  # the coordinator of the group hears of the end a moment later


@pytest.mark.parametrize("outcome", ["commit", "abort"])
async def test_who_takes_over_while_a_transaction_is_open_begins_where_it_leads(
    cluster: Cluster, outcome: Outcome
) -> None:
    name = f"over-{outcome}"
    async with cluster.client() as client, cluster.client() as reading:
        await create(client, name, count=10)
        async with client.producer(transactional_id=name) as producer:
            first = group(reading, name)
            await first.__aenter__()
            txn = await producer.transaction().__aenter__()
            records = [await anext(aiter(first)) for _ in range(10)]
            for record in records:
                await txn.send(f"{name}-out", record.value)
            await txn.commit_offsets(first)
            await reading.close()  # the first member disappears, its offsets are pending
            async with group(client, name) as second:
                taking_over = asyncio.ensure_future(anext(aiter(second)))
                while not second._assignment.is_waiting:
                    await asyncio.sleep(0.01)
                await (txn.commit() if outcome == "commit" else txn.abort())
                record = await taking_over
                while not second.is_settled:
                    await asyncio.sleep(0.01)
                done = 10 if outcome == "commit" else 0
                while done < 10 * PARTITIONS:
                    async with producer.transaction(second) as txn:
                        await txn.send(f"{name}-out", record.value)
                    done += 1
                    if done < 10 * PARTITIONS:
                        record = await anext(aiter(second))
        assert await outputs(client, name) == all_inputs(10)
