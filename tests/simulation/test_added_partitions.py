"""A queue has a claim on the partitions that were added while it had no workers."""

import asyncio

import pytest
from support.sim import backups


async def work(client, group):
    values = []
    async with client.queue("jobs", group=group) as queue:
        while jobs := await queue.read(10, timeout_ms=1_000):
            values += [job.value for job in jobs]
            await queue.ack(jobs)
    return values


async def send_to_added_partition(client, config, start="earliest"):
    await client.admin.create_topic("jobs", partitions=1, config=config)
    await client.admin.alter_group_config("audit", {"queue.auto.offset.reset": start})
    assert await work(client, "audit") == []
    await client.admin.create_partitions("jobs", 2)
    async with client.producer() as producer:
        await producer.send("jobs", b"job", partition=1)


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_a_finished_job_is_kept_for_the_other_queue(start):
    async def script(_world, client):
        config = {"queue.group": "main", "queue.delete.finished": "true", "queue.delete.delay.ms": "0"}
        await send_to_added_partition(client, config, start)
        assert await work(client, "main") == [b"job"]
        await asyncio.sleep(12)
        assert await work(client, "audit") == [b"job"]
        await asyncio.sleep(12)
        assert list(await client.admin.list_offsets("jobs", "earliest")) == [0, 1]

    backups.play(script)


def test_a_job_becomes_a_dead_letter_before_retention_deletes_it():
    async def script(_world, client):
        await send_to_added_partition(client, {"retention.ms": "2000"})
        await asyncio.sleep(10)
        assert list(await client.admin.list_offsets("jobs", "earliest")) == [0, 1]
        assert "dlq.audit" in await client.admin.list_topics()
        assert sum(await client.admin.list_offsets("dlq.audit", "latest")) == 1

    backups.play(script, settings={"broker.retention_check_interval_ms": 500})
