"""Partitions are not added while that would let a record overtake an unfinished one with its key."""

import asyncio

import pytest
from support.sim import backups

from logcluster.model.errors import InvalidPartitions


async def check_refused(client, partitions=3):
    for validate_only in (True, False):
        with pytest.raises(InvalidPartitions, match="queue 'bank' is ordered by key"):
            await client.admin.create_partitions("t", partitions, validate_only=validate_only)


async def work(client, **options):
    async with client.queue("t", group="bank", **options) as queue:
        while jobs := await queue.read(10, timeout_ms=1_000):
            await queue.ack(jobs)


def test_a_record_in_flight_delays_the_change_until_it_is_finished():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=2)
        async with client.queue("t", group="bank", ordered="key") as queue, client.producer() as producer:
            await producer.send("t", b"open", b"account", partition=1)
            jobs = await queue.read(1, timeout_ms=5_000)
            await check_refused(client)
            await queue.ack(jobs)
            await client.admin.create_partitions("t", 3)

    backups.play(script)


def test_the_order_is_remembered_without_workers_and_after_a_crash():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        await work(client, ordered="key")
        await client.admin.create_partitions("t", 2)
        await client.admin.create_partitions("t", 3)  # the queue has not begun in the empty partition
        async with client.producer() as producer:
            await producer.send("t", b"open", b"account", partition=2)
        world.nodes[0].crash()
        world.nodes[0].start()
        await asyncio.sleep(15)
        await client.admin.queues.describe("bank")
        await check_refused(client, 4)
        await work(client, ordered="key")
        await client.admin.create_partitions("t", 4)
        await client.admin.queues.reset("bank", "t", 2, 0)
        await check_refused(client, 5)

    backups.play(script)


def test_the_setting_of_a_group_counts_before_its_first_worker():
    async def script(_world, client):
        await client.admin.alter_group_config("bank", {"queue.order.by.key": True})
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "bank"})
        await client.admin.create_partitions("t", 2)
        await backups.send(client, "t", [b"open"])
        await check_refused(client)

    backups.play(script)


def test_records_behind_an_open_transaction_count():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1)
        await work(client, ordered="key")
        async with client.producer(transactional_id="x") as producer, producer.transaction() as transaction:
            await transaction.send("t", b"open", b"account")
            await check_refused(client)

    backups.play(script)


def test_a_queue_whose_workers_no_longer_ask_for_order_is_no_obstacle():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1)
        await work(client, ordered="key")
        await work(client)
        await backups.send(client, "t", [b"job"])
        assert len((await client.admin.create_partitions("t", 2)).partitions) == 2

    backups.play(script)
