"""Workers that read from a queue and write to a topic in transactions: each job has its output once, whoever dies."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

import logcluster
import logcluster.sync
from logcluster import Client
from logcluster.model.errors import InvalidRecordState
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(180)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


async def fill(client: Client, topic: str, *, partitions: int, count: int) -> None:
    for name in (topic, f"{topic}-done"):
        await client.admin.create_topic(name, partitions=partitions, replication_factor=3)
    async with client.producer() as producer:
        for number in range(count):
            producer.send_nowait(topic, b"%d" % number, key=b"key-%d" % (number % 50))


async def outputs(client: Client, topic: str) -> Counter[bytes | None]:
    """What counts of the output."""
    async with client.consumer(f"{topic}-done", start="earliest", isolation="read_committed") as consumer:
        return Counter(record.value for record in await consumer.read(100_000, timeout_ms=1_000))


async def test_a_job_is_finished_with_its_output_or_comes_again(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client, "one", partitions=1, count=1)
        async with client.producer(transactional_id="one") as producer, client.queue("one", group="workers") as queue:
            (delivery,) = await queue.read(1)
            with pytest.raises(ZeroDivisionError):
                async with producer.transaction() as txn:
                    await txn.send("one-done", b"lost")
                    await txn.ack(delivery)
                    raise ZeroDivisionError
            (again,) = await queue.read(1)
            assert (again.delivery_count, again.failure_count) == (2, 0)
            async with producer.transaction() as txn:
                await txn.send("one-done", b"done")
                await txn.ack([again])
                assert await queue.read(1, timeout_ms=300) == []
            assert await queue.read(1, timeout_ms=300) == []
            with pytest.raises(InvalidRecordState, match="finished"):
                async with producer.transaction() as txn:
                    await txn.ack(again)
        assert await outputs(client, "one") == {b"done": 1}


async def test_every_job_has_one_output_while_brokers_die_and_workers_fail(cluster: Cluster) -> None:
    count = 300
    async with cluster.client() as client:
        await fill(client, "many", partitions=3, count=count)
        finished: set[bytes | None] = set()
        queues = [client.queue("many", group="workers", prefetch=10) for _ in range(3)]

        async def work(number: int) -> None:
            async with client.producer(transactional_id=f"many-{number}") as producer, queues[number] as queue:
                attempt = 0
                async for deliveries in queue.batches(max_records=5):
                    attempt += 1
                    try:
                        async with producer.transaction() as txn:
                            for delivery in deliveries:
                                txn.send_nowait("many-done", delivery.value, key=delivery.key)
                            await txn.ack(deliveries)
                            if attempt % 4 == 0:
                                raise ZeroDivisionError
                    except ZeroDivisionError, logcluster.TransactionAborted, InvalidRecordState:
                        with contextlib.suppress(InvalidRecordState):  # others have some of them already
                            await queue.nack(deliveries, delay_ms=0)
                        continue
                    finished.update(delivery.value for delivery in deliveries)
                    if len(finished) == count:
                        for other in queues:
                            other.stop()

        async def break_brokers() -> None:
            for partition in (0, 1):
                while len(finished) < (partition + 1) * count // 4:
                    await asyncio.sleep(0.05)
                leader_id = await cluster.leader_of("many", partition)
                await cluster.kill(leader_id)
                await asyncio.sleep(1)
                await cluster.start(leader_id)

        async with asyncio.TaskGroup() as tasks:
            for number in range(3):
                tasks.create_task(work(number))
            tasks.create_task(break_brokers())
        counts = await outputs(client, "many")
    assert len(counts) == count
    assert set(counts.values()) == {1}


def work_blocking(bootstrap: str) -> list[bytes | None]:
    """Finish a job in a program without an event loop; returns what is left."""
    with (
        logcluster.sync.connect(bootstrap) as client,
        client.producer(transactional_id="blocking") as producer,
        client.queue("blocking", group="workers") as queue,
    ):
        deliveries = [*queue.read(1, timeout_ms=8_000), *queue.read(1, timeout_ms=8_000)]
        with producer.transaction() as txn:
            txn.send("blocking-done", b"done")
            txn.ack(deliveries[0])
            txn.ack(deliveries[1:])
        return [delivery.value for delivery in queue.read(10, timeout_ms=500)]


async def test_blocking_programs_can_do_the_same(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client, "blocking", partitions=1, count=3)
        assert await asyncio.to_thread(work_blocking, cluster.bootstrap) == [b"2"]
        assert await outputs(client, "blocking") == {b"done": 1}
