"""Retention on real brokers: what a queue has not finished is among the dead letters before it is deleted."""

from __future__ import annotations

import asyncio

import pytest

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


async def test_records_that_nobody_took_are_letters_before_they_are_deleted() -> None:
    settings = {"broker": {"retention_check_interval_ms": 500}}
    async with Cluster(brokers=3, settings=settings) as cluster, cluster.client() as client:
        config = {"segment.bytes": 1 << 20}
        await client.admin.create_topic("jobs", partitions=1, replication_factor=3, config=config)
        async with client.producer(compression="none") as producer:
            for number in range(300):
                producer.send_nowait("jobs", b"%04d" % number + bytes(10_000))
        async with client.queue("jobs", group="slow", prefetch=1) as queue:
            [delivery] = await queue.read(1)
            await delivery.ack()
        await client.admin.alter_topic("jobs", config={"retention.bytes": 1 << 20})
        async with asyncio.timeout(180):
            while (earliest := (await client.admin.list_offsets("jobs", "earliest"))[0]) == 0:
                await asyncio.sleep(0.2)
        letters = [letter async for letter in client.dead_letters.read("slow")]
        assert {letter.history.reason for letter in letters} == {"expired"}
        offsets = [letter.history.offset for letter in letters]
        assert offsets[: earliest - 1] == list(range(1, earliest))
        assert all(int((letter.record.value or b"")[:4]) == letter.history.offset for letter in letters)
