"""Transactions against real broker processes: whole or not at all, whoever dies in the middle."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import logcluster
from logcluster import sync
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(120)]
PARTITIONS = 3


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


async def committed(client: logcluster.Client, topic: str) -> list[bytes | None]:
    """What a reader of committed records gets now."""
    async with client.consumer(topic, start="earliest", until="end", isolation="read_committed") as consumer:
        return [record.value async for record in consumer]


async def committed_up_to(client: logcluster.Client, topic: str, last: bytes) -> list[bytes | None]:
    """What a reader of committed records gets until this record has come from every partition."""
    found, missing = [], set(range(PARTITIONS))
    async with client.consumer(topic, start="earliest", isolation="read_committed") as consumer:
        async for record in consumer:
            found.append(record.value)
            if record.value == last:
                missing.discard(record.partition)
                if not missing:
                    return found
    raise AssertionError("the log does not end")


async def coordinator_of(client: logcluster.Client, transactional_id: str) -> int:
    coordinators = TransactionCoordinators(client._open())
    await coordinators.stub(transactional_id, timeout_ms=10_000)
    return coordinators._broker_ids[transactional_id]


@pytest.mark.parametrize("transport", ["lane", "grpc"])
async def test_only_what_was_committed_is_read(cluster: Cluster, transport: Any) -> None:
    topic = f"whole-{transport}"
    async with cluster.client(transport=transport) as client:
        await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
        async with client.producer(transactional_id=topic) as producer:
            async with producer.transaction() as txn:
                await txn.send_many(topic, [b"yes"] * 10)
                for partition in range(PARTITIONS):
                    await txn.send(topic, b"yes", partition=partition)
                assert await committed(client, topic) == []
            with pytest.raises(ZeroDivisionError):
                async with producer.transaction() as txn:
                    await txn.send(topic, b"no", partition=0)
                    _ = 1 / 0
            async with producer.transaction() as txn:
                for partition in range(PARTITIONS):
                    txn.send_nowait(topic, b"last", partition=partition)
        found = await committed_up_to(client, topic, b"last")
    assert sorted(found, key=str) == [b"last"] * PARTITIONS + [b"yes"] * (10 + PARTITIONS)


async def test_a_new_instance_ends_the_one_before(cluster: Cluster) -> None:
    async with cluster.client() as client, cluster.client() as other:
        await client.admin.create_topic("fenced", partitions=PARTITIONS, replication_factor=3)
        async with client.producer(transactional_id="fenced") as older:
            txn = await older.transaction().__aenter__()
            await txn.send("fenced", b"no")
            async with other.producer(transactional_id="fenced") as newer:
                with pytest.raises(logcluster.ProducerFenced):
                    await txn.commit()
                with pytest.raises(logcluster.ProducerFenced):
                    older.transaction()
                async with newer.transaction() as txn:
                    for partition in range(PARTITIONS):
                        await txn.send("fenced", b"yes", partition=partition)
        assert await committed_up_to(client, "fenced", b"yes") == [b"yes"] * PARTITIONS


@pytest.mark.parametrize("victim", ["coordinator", "leader"])
async def test_a_broker_that_is_killed_tears_no_transaction(cluster: Cluster, victim: str) -> None:
    topic = f"killed-{victim}"
    outcomes: dict[bytes, str | None] = {}
    async with cluster.client() as client:
        await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
        async with client.producer(transactional_id=topic) as producer:
            for number in range(30):
                txn = producer.transaction()
                try:
                    async with txn:
                        for partition in range(PARTITIONS):
                            await txn.send(topic, b"%d" % number, partition=partition)
                            if (number, partition) == (10, 1):
                                killed = (
                                    await coordinator_of(client, topic)
                                    if victim == "coordinator"
                                    else await cluster.leader_of(topic, 2)
                                )
                                await cluster.kill(killed)
                except logcluster.TransactionAborted:
                    pass
                outcomes[b"%d" % number] = txn.outcome
            async with producer.transaction() as txn:
                for partition in range(PARTITIONS):
                    await txn.send(topic, b"last", partition=partition)
        counts: defaultdict[bytes | None, int] = defaultdict(int)
        for value in await committed_up_to(client, topic, b"last"):
            counts[value] += 1
        await cluster.start(killed)
        await cluster.wait_ready()
    assert {value: counts[value] for value in outcomes} == {
        value: PARTITIONS if outcome == "commit" else 0 for value, outcome in outcomes.items()
    }
    assert sum(outcome == "commit" for outcome in outcomes.values()) >= 25


async def test_what_a_client_leaves_open_when_it_disappears_is_aborted(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await client.admin.create_topic("left", partitions=PARTITIONS, replication_factor=3)
        lost = cluster.client()
        await lost.__aenter__()
        producer = lost.producer(transactional_id="left", transaction_timeout_ms=1_000)
        await producer.__aenter__()
        txn = await producer.transaction().__aenter__()
        await txn.send_many("left", [b"no"] * 100)
        await lost.close()  # nobody says anything more
        async with client.producer() as plain:
            for partition in range(PARTITIONS):
                await plain.send("left", b"yes", partition=partition)
        assert await committed_up_to(client, "left", b"yes") == [b"yes"] * PARTITIONS
    with pytest.raises(logcluster.InvalidRequest, match="client is closed"):
        await txn.commit()


async def test_a_blocking_pipeline_bills_each_order_once_although_it_fails(cluster: Cluster) -> None:
    def work() -> Counter[bytes | None]:
        with sync.connect(cluster.bootstrap) as client:
            for topic in ("orders", "bills"):
                client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
            with client.producer() as plain:
                plain.send_many("orders", [b"%d" % number for number in range(300)])
            failures = 0
            with (
                client.producer(transactional_id="billing") as producer,
                client.consumer("orders", group="billing", isolation="read_committed") as orders,
            ):
                while records := orders.read(20, timeout_ms=3_000):
                    try:
                        with producer.transaction(orders) as txn:
                            for record in records:
                                txn.send_nowait("bills", record.value)
                            if failures < 5:
                                failures += 1
                                raise ZeroDivisionError
                    except ZeroDivisionError:
                        pass  # the records come again
            with client.consumer("bills", start="earliest", until="end", isolation="read_committed") as bills:
                return Counter(record.value for record in bills)

    assert await asyncio.to_thread(work) == Counter(b"%d" % number for number in range(300))
