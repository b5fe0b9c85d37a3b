"""Closing a client flushes its open producers, and reports what could not be written."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from support.client.fake_cluster import FakeCluster
from support.client.queues import make, take
from support.client.transaction_cluster import TransactionCluster
from support.client.virtual_time import in_virtual_time

from logcluster import sync
from logcluster.client.records import RecordsLost
from logcluster.model.errors import InvalidRequest, RequestTimedOut, ShuttingDown, TransactionAborted


async def test_buffered_records_are_written() -> None:
    cluster = FakeCluster()
    (partition,) = cluster.add_topic("t")
    async with cluster.client() as client:
        for value in (b"1", b"2"):
            producer = await client.producer().__aenter__()
            producer.send_nowait("t", value)
    assert sorted(partition.values()) == [b"1", b"2"]
    await producer.__aexit__(None, None, None)


def test_the_blocking_client_raises_for_records_that_are_lost() -> None:
    cluster = FakeCluster()
    cluster.add_topic("t")
    with sync.Blocking(cluster.client()) as client, client.producer() as first, client.producer() as second:
        first.send_nowait("t", b"1", partition=5)
        second.send_nowait("missing", b"2")
        with pytest.raises(RecordsLost) as caught:
            client.close()
    assert len(caught.value.exceptions) == 2


async def test_an_interrupted_close_logs_the_records_that_it_gives_up(caplog: pytest.LogCaptureFixture) -> None:
    cluster = FakeCluster(1)
    cluster.add_topic("t")
    client = await cluster.client().__aenter__()
    producer = await client.producer().__aenter__()
    cluster.silent.add(0)
    producer.send_nowait("t", b"1")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.close(), 0.01)
    assert "1 record not acknowledged" in caplog.text


@pytest.mark.parametrize(("closes_client", "expected"), [(True, InvalidRequest), (False, TransactionAborted)])
async def test_an_open_transaction_is_aborted_and_its_block_raises(
    closes_client: bool, expected: type[Exception]
) -> None:
    cluster = TransactionCluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer(transactional_id="a") as producer:
        with pytest.raises(expected, match="closed"):
            async with producer.transaction() as txn:
                await txn.send("t", b"1")
                await (client if closes_client else producer).close()
    assert txn.outcome == "abort"


@pytest.mark.parametrize("closed", ["producer", "client"])
@in_virtual_time
async def test_an_offline_partition_delays_neither_other_partitions_nor_a_close_with_a_deadline(closed) -> None:
    cluster = FakeCluster(1)
    cluster.add_topic("t", 2)
    cluster.elect("t", 0, None)
    async with cluster.client() as client, client.producer() as producer:
        stuck = [producer.send_nowait("t", b"x" * 100_000, partition=0) for _ in range(50)]
        await producer.send("t", b"keyed", partition=1)
        assert {ack.partition for ack in await producer.send_many("t", [b"x" * 100_000] * 50)} == {1}
        assert not any(future.done() for future in stuck)
        with pytest.raises(RecordsLost, match=r"50 records .* t-0: the producer was closed"):
            await (client if closed == "client" else producer).close(timeout_ms=1_000)


@in_virtual_time
async def test_a_queue_that_closes_with_a_deadline_cancels_handlers_and_reports_unconfirmed_jobs() -> None:
    async def handle(job):
        if job.offset == 0:
            producer.send_nowait("offline", b"result")
        else:
            await asyncio.sleep(20)

    cluster = make(partitions=1, records=2, brokers=1)
    cluster.add_topic("offline")
    cluster.elect("offline", 0, None)
    async with cluster.client() as client, client.producer() as producer:
        async with client.queue("jobs", group="g") as queue:
            processing = asyncio.ensure_future(queue.process(handle))
            await asyncio.sleep(1)
            with pytest.raises(RequestTimedOut):
                await queue.close(timeout_ms=1_000)
            with pytest.raises(ShuttingDown):
                await processing
        async with client.queue("jobs", group="g") as queue:
            assert sorted(job.offset for job in await take(queue, 2)) == [0, 1]
        cluster.elect("offline", 0, 0)


@pytest.mark.parametrize(("duration_s", "is_silent"), [(0.5, False), (20, False), (0.5, True)])
@in_virtual_time
async def test_a_client_with_a_deadline_closes_its_queues_before_its_producers(duration_s, is_silent) -> None:
    async def application():
        async def handle(_job):
            started.set()
            await asyncio.sleep(duration_s)
            producer.send_nowait("results", b"result")

        with suppress(ShuttingDown):
            async with client, client.queue("jobs", group="a") as queue, client.queue("idle", group="b"):
                producer = await client.producer().__aenter__()
                await queue.process(handle, concurrency=2)

    cluster, started = make(partitions=1, records=2, brokers=1), asyncio.Event()
    (results,), _ = cluster.add_topic("results"), cluster.add_topic("idle")
    client, running = cluster.client(), asyncio.ensure_future(application())
    await started.wait()
    await asyncio.sleep(0.1)
    began_s = asyncio.get_running_loop().time()
    if is_silent:
        cluster.silent.add(0)
        (await client.producer().__aenter__()).send_nowait("results", b"of no job")
        with pytest.raises(RecordsLost, match="1 record") as caught:
            await client.close(timeout_ms=1_000)
        assert "group a: the last acknowledgements" in caught.value.__notes__[-1]
    elif duration_s > 1:
        with pytest.raises(RequestTimedOut, match="group a: 2 handlers were cancelled"):
            await client.close(timeout_ms=1_000)
        assert (cluster.states("jobs"), results.values()) == (["available"] * 2, [])
    else:
        await client.close(timeout_ms=1_000)
        assert (cluster.states("jobs"), results.values()) == (["accepted"] * 2, [b"result"] * 2)
    assert asyncio.get_running_loop().time() - began_s < 3.1
    await running
