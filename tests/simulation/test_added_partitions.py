"""A queue has a claim on the partitions that were added while it had no workers."""

import asyncio

import pytest
from support.sim import backups

from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.model.queues import QueuePartitionKey
from logcluster.node.components.queues import Queues

DELETE_FINISHED = {"queue.group": "main", "queue.delete.finished": "true", "queue.delete.delay.ms": "0"}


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
        await send_to_added_partition(client, DELETE_FINISHED, start)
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


def test_a_queue_that_has_begun_only_in_the_last_partition_keeps_the_jobs_of_the_first():
    async def script(world, client):
        await client.admin.create_topic("jobs", partitions=2, config=DELETE_FINISHED)
        machine = world.nodes[0]
        queues = machine.node.components.require(Queues)
        key = QueuePartitionKey("audit", queues.host.topic_id("jobs"), 1)
        await machine.process.spawn(queues.states.read(key, 0, timeout_ms=5_000), name="begin")
        async with client.producer() as producer:
            await producer.send("jobs", b"job", partition=0)
        assert await work(client, "main") == [b"job"]
        await asyncio.sleep(12)
        assert await work(client, "audit") == [b"job"]

    backups.play(script)


@pytest.mark.parametrize("is_slow", [False, True])
def test_a_deleted_queue_does_not_return_through_another_partition(monkeypatch, is_slow):
    original = LocalQueueStates._delete

    async def delete_slowly(self, queue, deadline_ms):
        monkeypatch.setattr(LocalQueueStates, "_delete", original)
        await asyncio.sleep(4)
        await original(self, queue, deadline_ms + 4_000)

    async def script(_world, client):
        await send_to_added_partition(client, {"retention.ms": "2000"})
        if is_slow:
            monkeypatch.setattr(LocalQueueStates, "_delete", delete_slowly)
        else:  # the leader has just seen the queue
            await asyncio.sleep(4)
        await client.admin.queues.delete("audit")
        async with client.producer() as producer:
            await producer.send("jobs", b"next", partition=1, timestamp_ms=1)
        await asyncio.sleep(8)
        assert not await client.admin.queues.list()
        assert list(await client.admin.list_offsets("jobs", "earliest")) == [0, 2]

    backups.play(script, settings={"broker.retention_check_interval_ms": 500})
