"""Records that come later, on real broker processes: at their time and once, whoever is killed."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

import logcluster
from logcluster import sync
from logcluster.client.schedules.calls import ScheduleCoordinators
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(180)]
PARTITIONS = 3


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        async with running.client() as client:
            for topic in ("jobs", "reminders"):
                await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
        yield running


async def read(client: logcluster.Client, topic: str, count: int) -> list[logcluster.ConsumerRecord]:
    """The first records of a topic, and what has come when nothing does for a second."""
    found: list[logcluster.ConsumerRecord] = []
    async with client.consumer(topic, start="earliest") as consumer:
        while len(found) < count:
            found += await consumer.read(count, timeout_ms=1_000)
        while more := await consumer.read(count, timeout_ms=1_000):
            found += more
    return found


async def test_each_record_comes_once_though_its_coordinator_and_its_leader_are_killed(cluster: Cluster) -> None:
    count = 1_500
    async with cluster.client() as client, client.producer() as producer:
        now_ms = int(time.time() * 1000)
        futures = [
            producer.send_nowait("jobs", b"%d" % number, b"%d" % number, deliver_at_ms=now_ms + 1_000 + 6 * number)
            for number in range(count)
        ]
        acks = [await future for future in futures]
        assert all(ack.offset is None for ack in acks)
        coordinators = ScheduleCoordinators(client._open())
        await coordinators.stub("jobs-0", timeout_ms=10_000)
        victim = coordinators._broker_ids["jobs-0"]
        await asyncio.sleep(max(0.0, (now_ms + 3_000) / 1000 - time.time()))
        await cluster.kill(victim)
        await cluster.start(victim)
        await cluster.kill(await cluster.leader_of("jobs", 1))
        records = await read(client, "jobs", count)
    assert Counter(int(record.value or b"") for record in records) == Counter(range(count))
    for record in records:
        assert record.timestamp_ms >= now_ms + 1_000 + 6 * int(record.value or b""), "not before its time"
    for broker_id in cluster.broker_ids:
        if cluster.pid(broker_id) is None:
            await cluster.start(broker_id)


async def test_the_blocking_client_schedules_lists_and_cancels(cluster: Cluster) -> None:
    def work() -> None:
        with sync.connect(cluster.bootstrap) as client, client.producer() as producer:
            acks = [producer.send("reminders", b"%d" % number, delay_ms=3_600_000 + number) for number in range(5)]
            kept = producer.send_nowait("reminders", b"soon", delay_ms=1, ttl_ms=600_000).result()
            listed = list(client.admin.schedules.list("reminders"))
            assert {item.schedule_id for item in listed} >= {ack.schedule_id for ack in acks}  # type: ignore[attr-defined]
            for ack in acks:
                assert isinstance(ack, logcluster.ScheduleAck)
                producer.cancel(ack.schedule_id)
            assert isinstance(kept, logcluster.ScheduleAck)
            with client.consumer("reminders", start="earliest", max_records=1) as consumer:
                assert [record.value for record in consumer] == [b"soon"]
            with pytest.raises(logcluster.ScheduleNotFound):
                producer.cancel(kept.schedule_id)
            while sum(client.admin.schedules.count("reminders").values()):
                time.sleep(0.05)

    await asyncio.to_thread(work)


async def test_upcoming_records_are_paged_by_time_across_partitions(cluster: Cluster) -> None:
    async with cluster.client() as client, client.producer() as producer:
        schedules = client.admin.schedules
        await client.admin.create_topic("paged", partitions=PARTITIONS)
        first_ms = int(time.time() * 1000) + 3_600_000
        # Partition 0 holds more than fits in one response.
        partitions = [0, 0, 0, 0, 2, 1, 2]
        for number, partition in reversed(list(enumerate(partitions))):
            value = bytes(0 if partition else 500_000)
            await producer.send("paged", value, b"%d" % number, partition=partition, deliver_at_ms=first_ms + number)
        first = await schedules.upcoming("paged", limit=5)
        assert ([record.key for record in first.records], first.count) == ([b"0", b"1", b"2", b"3", b"4"], 7)
        assert await schedules.describe(first.records[2].schedule_id) == first.records[2]
        await schedules.cancel(first.records[4].schedule_id)
        with pytest.raises(logcluster.ScheduleNotFound):
            await schedules.describe(first.records[4].schedule_id)
        second = await schedules.upcoming("paged", after=first.next_after, limit=2)
        assert ([record.key for record in second.records], second.next_after) == ([b"5", b"6"], None)
        assert await schedules.upcoming("paged", limit=0) == logcluster.SchedulePage(
            records=(), count=6, next_after=None
        )
        with pytest.raises(logcluster.InvalidRequest, match="not a valid schedule id"):
            await schedules.describe(f"paged-0-{2**63}-{'0' * 32}")
