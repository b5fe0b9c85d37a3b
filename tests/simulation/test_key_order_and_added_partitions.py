"""Added partitions let no record overtake an unfinished one with its key."""

import asyncio

import pytest
from support.sim import backups, standby_pair
from support.sim.tiered_cluster import play_tiered, values as large_values

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.client.sending.partitioner import key_hash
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


KEYS = [b"account-%d" % number for number in range(24)]


async def send(producer, value):
    await producer.send_many("t", [(key, value) for key in KEYS])


async def check_order(client, values, *, between=None):
    """Work off the queue. Each round holds all that it can get, so a record that overtakes another is seen."""
    finished = {key: [] for key in KEYS}
    async with client.queue("t", group="bank", ordered="key") as queue:
        while True:
            held = []
            while jobs := await queue.read(1_000, timeout_ms=3_000):
                held += jobs
            if not held:
                break
            assert len({job.key for job in held}) == len(held), "two records of a key are in flight"
            for job in held:
                finished[job.key].append(job.value)
            if between is not None:
                await between()
            await queue.ack(held)
    assert finished == dict.fromkeys(KEYS, values)


async def grow_while_sending(client):
    await client.admin.create_topic("t", partitions=2)
    async with client.producer() as producer:
        await send(producer, b"open")
        await client.admin.create_partitions("t", 3)
        await send(producer, b"pay")
        await client.admin.create_partitions("t", 5)
        await send(producer, b"close")


def test_a_queue_that_begins_after_the_change_keeps_the_order():
    async def script(_world, client):
        await grow_while_sending(client)
        await check_order(client, [b"open", b"pay", b"close"])

    backups.play(script)


@pytest.mark.parametrize("has_setting", [False, True])
def test_a_queue_that_is_reset_after_the_change_keeps_the_order(has_setting):
    async def script(world, client):
        await grow_while_sending(client)
        await client.admin.alter_group_config("bank", {"queue.order.by.key": has_setting})
        await work(client, ordered="key")
        for partition in reversed(range(5)):
            await client.admin.queues.reset("bank", "t", partition, 0)
            await asyncio.sleep(0.5)
        await check_order(client, [b"open", b"pay", b"close"])

    backups.play(script)


def test_the_boundary_survives_a_crash_and_the_wait_is_explained():
    async def script(world, client):
        await grow_while_sending(client)
        world.nodes[0].crash()
        world.nodes[0].start()
        await asyncio.sleep(15)
        stalls = []

        async def describe():
            described = await client.admin.queues.describe("bank")
            stalls.append({one.stall.reason for one in described.partitions if one.stall})

        await check_order(client, [b"open", b"pay", b"close"], between=describe)
        assert stalls == [{"added-partitions"}, {"added-partitions"}, set()]

    backups.play(script)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_boundary_that_is_only_in_the_object_store_keeps_the_order(restarts):
    values = large_values(6)

    async def script(cluster):
        client, node = cluster.client, cluster.world.nodes[0]
        await cluster.create(partitions=2)
        async with client.producer(compression="none", batch_size_bytes=2_048) as producer:
            await send(producer, values[0])
            await client.admin.create_partitions("t", 3)
            for value in values[1:]:
                await send(producer, value)
        logs = [node.node.replicas.partition("t", index).replica.log for index in range(2)]
        await cluster.wait(lambda: all(log.log_start_offset > len(KEYS) for log in logs), "tiering")
        if restarts:
            await node.stop()
            node.start()
            await asyncio.sleep(15)
        await check_order(client, values)

    play_tiered(script)


def test_a_restored_topic_keeps_the_order_and_passes_it_on_to_its_own_backup(tmp_path):
    async def back_up(client, name):
        await create_backup(client, backups.folder(tmp_path / name))

    async def original(_world, client):
        await grow_while_sending(client)
        await back_up(client, "first")

    async def restored(_world, client):
        await restore_backup(client, backups.folder(tmp_path / "first"))
        await client.admin.create_partitions("t", 6)
        async with client.producer() as producer:
            await send(producer, b"archive")
        await back_up(client, "second")

    async def restored_again(_world, client):
        await restore_backup(client, backups.folder(tmp_path / "second"))
        await check_order(client, [b"open", b"pay", b"close", b"archive"])

    for script in (original, restored, restored_again):
        backups.play(script)


def test_records_that_follow_a_restore_to_an_earlier_time_keep_the_order(tmp_path):
    async def original(world, client):
        await client.admin.create_topic("t", partitions=2)
        async with client.producer() as producer:
            await send(producer, b"open")
            await asyncio.sleep(1)
            until_ms = client._open().cluster_time_ms()
            await asyncio.sleep(1)
            await send(producer, b"mistake")
        await client.admin.create_partitions("t", 3)
        await create_backup(client, backups.folder(tmp_path))
        return until_ms

    async def restored(_world, client):
        await restore_backup(client, backups.folder(tmp_path), until_ms=until_ms)
        async with client.producer() as producer:
            await send(producer, b"close")
        await check_order(client, [b"open", b"close"])

    until_ms = backups.play(original)
    backups.play(restored)


def test_a_promoted_standby_keeps_the_order():
    async def script(east, west):
        await east.admin.create_topic("t", partitions=2)
        async with east.client.producer() as producer:
            await send(producer, b"open")
            await west.follow_once(east)
            await east.admin.create_partitions("t", 3)
            await send(producer, b"close")
        await west.follow_once(east)
        await west.promote(east)
        await check_order(west.client, [b"open", b"close"])

    standby_pair.play(script)


async def grow_elsewhere(world, partitions):
    async with world.connect(world.driver) as other:
        await other.admin.create_partitions("t", partitions)


@pytest.mark.parametrize("options", [{}, {"idempotent": False}])
def test_a_producer_that_has_the_former_count_keeps_the_order(options):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=2)
        async with client.producer(**options) as producer:
            await send(producer, b"open")
            await grow_elsewhere(world, 3)
            futures = [producer.send_nowait("t", b"pay", key) for key in KEYS]
            acks = [await future for future in futures]
            assert [ack.partition for ack in acks] == [key_hash(key) % 3 for key in KEYS]
            await send(producer, b"close")
        await check_order(client, [b"open", b"pay", b"close"])

    backups.play(script)


def test_a_transaction_that_spans_the_change_keeps_the_order():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=2)
        producer = client.producer(transactional_id="x", batch_size_bytes=128)
        async with producer, producer.transaction() as transaction:
            await send(transaction, b"open")
            await grow_elsewhere(world, 3)
            await send(transaction, b"pay")
            await client.admin.create_partitions("t", 4)
            await send(transaction, b"close")
        await check_order(client, [b"open", b"pay", b"close"])

    backups.play(script)


@pytest.mark.parametrize("keys", [KEYS, [key for key in KEYS if key_hash(key) % 3 == 2]], ids=["some", "all"])
def test_a_commit_that_waits_for_records_moves_their_keys(keys):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=2)
        async with client.producer(transactional_id="x") as producer:
            async with producer.transaction() as transaction:
                await send(transaction, b"open")
            await grow_elsewhere(world, 3)
            async with asyncio.timeout(5), producer.transaction() as transaction:
                futures = [transaction.send_nowait("t", b"pay", key) for key in keys]
        assert [(await future).partition for future in futures] == [key_hash(key) % 3 for key in keys]
        async with client.consumer("t", start="earliest", until="end") as consumer:
            assert sorted([record.key async for record in consumer if record.value == b"pay"]) == sorted(keys)

    backups.play(script)


def test_a_named_partition_is_kept():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        async with client.producer() as producer:
            await producer.send("t", b"first")
            await grow_elsewhere(world, 3)
            futures = [producer.send_nowait("t", b"named", key, partition=0) for key in KEYS]
            assert {(await future).partition for future in futures} == {0}

    backups.play(script)


@pytest.mark.parametrize("seed", range(3))
def test_producers_that_write_throughout_the_change_keep_the_order(seed):
    values = [b"%d" % number for number in range(12)]

    async def write(client, keys):
        async with client.producer() as producer:
            for value in values:
                for key in keys:
                    producer.send_nowait("t", value, key)
                await asyncio.sleep(0.002)

    async def script(world, client):
        await client.admin.create_topic("t", partitions=2)
        async with world.connect(world.driver) as other:
            writers = asyncio.gather(write(client, KEYS[::2]), write(other, KEYS[1::2]))
            for partitions in (3, 5):
                await asyncio.sleep(0.006)
                await client.admin.create_partitions("t", partitions)
            await writers
        await check_order(client, values)

    backups.play(script, seed=seed, brokers=3)


def test_a_worker_keeps_its_records_through_the_change():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=2)
        async with client.queue("t", group="bank") as queue, client.producer() as producer:
            await send(producer, b"open")
            held = []
            while len(held) < len(KEYS):
                held += await queue.read(100, timeout_ms=1_000)
            await client.admin.create_partitions("t", 3)
            async with client.queue("t", group="bank") as other:
                assert not await other.read(100, timeout_ms=5_000)
                await queue.ack(held)
                assert not await queue.read(100, timeout_ms=2_000)

    backups.play(script, brokers=3)
