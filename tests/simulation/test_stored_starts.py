"""A reader that starts at `latest` skips the records from before its start, and no others."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest
from support.sim import backups

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.standby import ClusterSource, follow, promote
from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.queues.host import LocalQueues
from logcluster.model.errors import LeaderNotAvailable, OffsetOutOfRange
from logcluster_sim.standby.store import MemoryStore
from logcluster_sim.world import World


async def send(client, value, *partitions, topic="t"):
    """The timestamps are those of a backfill, so they do not tell which records are new."""
    async with client.producer() as producer:
        for partition in partitions:
            await producer.send(topic, value, partition=partition, timestamp_ms=1_000)
    await asyncio.sleep(0.1)


async def values(reader):
    return sorted(record.value for record in await reader.read(100, timeout_ms=3_000))


def play(script):
    async def with_old_records(_world, client):
        await client.admin.create_topic("t", partitions=2)
        await send(client, b"old", 0, 1)
        await script(client)

    backups.play(with_old_records)


def member(client, *topics, **options):
    return client.consumer(*topics, group="g", start="latest", auto_commit_interval_ms=None, **options)


def test_the_start_holds_although_the_member_never_commits():
    async def script(client):
        async with member(client, "t") as consumer:
            assert await values(consumer) == []
        await send(client, b"new", 0, 1)
        async with member(client, "t") as consumer:
            assert await values(consumer) == [b"new", b"new"]

    play(script)


@pytest.mark.parametrize("subscription", [{"topics": ["t", "t2"]}, {"pattern": "t.*"}], ids=["name", "expression"])
def test_a_topic_that_is_created_while_the_group_is_away_is_read_in_full(subscription):
    def subscriber(client):
        return member(client, *subscription.get("topics", ()), pattern=subscription.get("pattern"))

    async def script(client):
        async with subscriber(client) as consumer:
            assert await values(consumer) == []
        for topic in ("t2", "unrelated"):
            await client.admin.create_topic(topic, partitions=1)
            await send(client, topic.encode(), 0, topic=topic)
        async with subscriber(client) as consumer:
            assert await values(consumer) == [b"t2"]
        async with member(client, "t", "unrelated") as consumer:
            assert await values(consumer) == []

    play(script)


@pytest.mark.parametrize("kind", ["group", "queue"])
@pytest.mark.parametrize("is_closed_at_once", [False, True])
def test_a_reader_has_started_when_it_is_open(kind, is_closed_at_once):
    async def script(client):
        await client.admin.alter_group_config("g", {"queue.auto.offset.reset": "latest"})
        reader = member(client, "t") if kind == "group" else client.queue("t", group="g")
        async with client.producer() as producer:
            await producer.send("t", b"before", partition=0)
            async with reader:
                if not is_closed_at_once:
                    await producer.send("t", b"after", partition=0)
                    assert await values(reader) == [b"after"]
                    return
            await producer.send("t", b"after", partition=0)
            async with reader:
                assert await values(reader) == [b"after"]

    play(script)


def test_a_start_that_could_not_be_looked_up_outlasts_the_member():
    async def no_leader(_self, _wanted):
        return {}

    async def script(client):
        await asyncio.sleep(1)  # append times are kept by the half second
        with patch.object(EndOffsets, "bounds", no_leader):
            async with member(client, "t"):
                await send(client, b"new", 0)
        async with member(client, "t") as consumer:
            assert await values(consumer) == [b"new"]

    play(script)


@pytest.mark.parametrize("is_running", [False, True])
def test_a_group_reads_an_added_partition_from_its_first_record(is_running):
    async def script(client):
        async with member(client, "t") as consumer:
            assert await values(consumer) == []
            if not is_running:
                await consumer.close()
            await client.admin.create_partitions("t", 3)
            await send(client, b"added", 2)
            if is_running:
                assert await values(consumer) == [b"added"]
        async with member(client, "t") as consumer:
            assert await values(consumer) == [b"added"]

    play(script)


def test_the_cleanup_starts_an_added_partition_for_every_idle_group():
    async def script(client):
        groups = [f"g{number}" for number in range(60)]
        for group in groups:
            await client.admin.groups.alter_offsets(group, {("t", 0): 1})
        await client.admin.create_partitions("t", 3)
        await client.admin.alter_settings({"groups.offsets_retention_check_interval_ms": 1_000})
        await asyncio.sleep(1.9)
        for group in groups:
            assert [one.offset for one in (await client.admin.groups.offsets(group)).values()] == [1, 0]

    with patch("logcluster.broker.coordinators.groups.host.SWEEP_STEP_GROUPS", 2):
        play(script)


def test_a_partition_whose_leader_answers_late_waits_alone_and_skips_nothing():
    look_up = EndOffsets.bounds

    async def only_the_first(self, wanted):
        return await look_up(self, {key: time_ms for key, time_ms in wanted.items() if key.partition == 0})

    async def script(client):
        with patch.object(EndOffsets, "bounds", only_the_first):
            consumer = await member(client, "t").__aenter__()
            assert await values(consumer) == []
            await send(client, b"new", 0, 1)
            assert await values(consumer) == [b"new"]
            assert isinstance(consumer.last_error, LeaderNotAvailable)
        assert await values(consumer) == [b"new"]
        assert consumer.last_error is None
        await consumer.close()

    play(script)


def test_a_consumer_without_a_group_is_told_if_an_added_partition_has_lost_records():
    async def script(client):
        async with client.consumer("t") as consumer:
            await client.admin.create_partitions("t", 3)
            await send(client, b"added", 2, 2)
            await client.admin.delete_records({("t", 2): 1})
            with pytest.raises(OffsetOutOfRange):
                await consumer.read(1, timeout_ms=60_000)

    play(script)


@pytest.mark.parametrize("late", [0, 1])
def test_a_queue_skips_nothing_new_in_a_partition_that_its_workers_reach_late(late):
    led, hidden = LocalQueues._led, {late}

    def without_hidden(self, topics):
        leaderships, has_more = led(self, topics)
        return [one for one in leaderships if one.replica.index not in hidden], has_more or bool(hidden)

    async def script(client):
        await client.admin.alter_group_config("g", {"queue.auto.offset.reset": "latest"})
        async with client.queue("t", group="g") as queue:
            assert await values(queue) == []
            await send(client, b"new", late)
            assert await values(queue) == []
            hidden.clear()
            assert await values(queue) == [b"new"]

    with patch.object(LocalQueues, "_led", without_hidden):
        play(script)


@pytest.mark.parametrize("is_standby", [False, True])
@pytest.mark.parametrize("is_created_before", [False, True])
def test_what_is_created_while_the_group_is_away_is_read_in_a_copy_of_the_cluster(is_standby, is_created_before):
    async def create(client):
        await client.admin.create_partitions("t", 3)
        await client.admin.create_topic("t2", partitions=1)
        await send(client, b"added", 2)
        await send(client, b"created", 0, topic="t2")

    async def script(world, east):
        await east.admin.create_topic("t", partitions=2)
        await send(east, b"old", 0, 1)
        async with member(east, pattern="t.*") as consumer:
            assert await values(consumer) == []
        if is_created_before:
            await create(east)
        other = World(world.seed, replace(world.options, cluster_id="west", node_prefix="west"), beside=world)
        await other.start()
        async with other.connect(world.driver) as west:
            if is_standby:
                await follow(west, ClusterSource(east), once=True)
                await promote(west, ClusterSource(east))
            else:
                await create_backup(east, store := MemoryStore())
                await restore_backup(west, store)
            if not is_created_before:
                await create(west)
            await asyncio.sleep(2)
            async with member(west, pattern="t.*") as consumer:
                await asyncio.sleep(1)
                assert await values(consumer) == [b"added", b"created"]

    backups.play(script)
