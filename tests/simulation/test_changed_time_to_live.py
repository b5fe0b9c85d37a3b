"""A queue expires no job by a time to live that has changed, or that has not started yet."""

import asyncio

import pytest
from support.sim import backups

from logcluster.broker.queues.log_reader import LogReader
from logcluster.client.transactions.instance import Instance


@pytest.mark.parametrize("reading_s", [0, 10])
def test_the_next_leader_applies_a_longer_time_to_live(monkeypatch, reading_s):
    retime = LogReader._retime

    async def retime_slowly(*args):
        await asyncio.sleep(reading_s)
        await retime(*args)

    monkeypatch.setattr(LogReader, "_retime", retime_slowly)

    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "g", "queue.message.ttl.ms": 8_000})
        await backups.send(client, "t", [b"kept"])
        async with client.queue("t", group="g") as queue:
            await queue.nack(await queue.read(1, timeout_ms=2_000), delay_ms=5_000)
        with monkeypatch.context() as patch:
            patch.setattr(LogReader, "follow_queue", lambda _: None)
            await client.admin.alter_topic("t", {"queue.message.ttl.ms": 3_600_000})
            world.nodes[0].crash()
        world.nodes[0].start()
        await asyncio.sleep(10)
        async with client.queue("t", group="g") as queue:
            assert [job.value for job in await queue.read(1, timeout_ms=2_000)] == [b"kept"]

    backups.play(script)


def test_a_longer_time_to_live_does_not_expire_a_redriven_job():
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "g", "queue.message.ttl.ms": 1_000})
        await backups.send(client, "t", [b"kept"])
        await asyncio.sleep(4)
        await client.dead_letters.redrive("g", only_group=True)
        await client.admin.alter_topic("t", {"queue.message.ttl.ms": 2_000})
        await asyncio.sleep(3)
        async with client.queue("t", group="g") as queue:
            assert [job.value for job in await queue.read(1, timeout_ms=2_000)] == [b"kept"]

    backups.play(script)


def test_the_time_to_live_of_a_delayed_job_starts_when_its_queue_has_room():
    async def script(_world, client):
        limit = {"queue.length.max": 0, "queue.overflow": "reject-publish"}
        config = {"queue.group": "g", "queue.message.ttl.ms": 12_000, **limit}
        await client.admin.create_topic("t", partitions=1, config=config)
        await backups.send(client, "t", [b"kept"], delay_ms=100)
        await asyncio.sleep(15)
        await client.admin.alter_topic("t", {"queue.length.max": 1})
        async with client.queue("t", group="g") as queue:
            assert [job.value for job in await queue.read(1, timeout_ms=20_000)] == [b"kept"]

    backups.play(script)


@pytest.mark.fails_without("ttl-by-append-time")
@pytest.mark.parametrize("topic", ["amqp.q", "sqs.q", "t"])
def test_the_time_to_live_of_a_backfilled_job_counts_from_its_append(topic):
    async def script(_world, client):
        config = {"queue.group": topic, "queue.message.ttl.ms": 10_000}
        await client.admin.create_topic(topic, partitions=1, config=config)
        async with client.producer() as producer:
            await asyncio.gather(producer.send(topic, b"new"), producer.send(topic, b"old", timestamp_ms=1_000))
        await asyncio.sleep(5)
        async with client.queue(topic, group=topic) as queue:
            jobs = await queue.read(2, timeout_ms=2_000)
            assert [job.value for job in jobs] == [b"new", b"old"]
            assert jobs[1].timestamp_ms == 1_000
            await queue.nack(jobs, delay_ms=6_000)
            assert not await queue.read(1, timeout_ms=10_000)

    backups.play(script)


def test_a_delivery_time_in_the_past_does_not_shorten_the_time_to_live():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        await backups.send(client, "t", [b"kept"], deliver_at_ms=world.driver.clock.now_ms() - 60_000, ttl_ms=30_000)
        async with client.queue("t", group="g") as queue:
            assert [job.value for job in await queue.read(1, timeout_ms=3_000)] == [b"kept"]

    backups.play(script)


@pytest.mark.parametrize("between", [[], [b"plain"]])
def test_the_retention_of_prepared_records_counts_from_their_commit(monkeypatch, between):
    commit = Instance.commit

    async def script(world, client):
        async def send_and_commit(*args, **kwargs):
            await backups.send(client, "t", between)
            return await commit(*args, **kwargs)

        monkeypatch.setattr(Instance, "commit", send_and_commit)
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": 15_000, "segment.ms": 15_000})
        async with client.producer(transactional_id="x") as producer, producer.transaction(prepare=True) as txn:
            txn.send_nowait("t", b"late")
            token = await txn.prepare("shop")
        await world.sleep_ms(20_000)
        await client.resume(token).commit()
        await world.sleep_ms(10_000)
        assert await backups.start_of(client, "t") == 0
        await world.sleep_ms(10_000)
        assert await backups.start_of(client, "t") > 0

    backups.play(script, settings=backups.EAGER)


def test_overlapping_transactions_with_old_records_age_from_their_commits():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": 15_000, "segment.ms": 15_000})
        now_ms = world.driver.clock.now_ms()
        async with (
            client.producer(transactional_id="a") as one,
            client.producer(transactional_id="b") as other,
            one.transaction() as first,
            other.transaction() as second,
        ):
            await first.send("t", b"older", timestamp_ms=now_ms - 40_000)
            await second.send("t", b"old", timestamp_ms=now_ms - 20_000)
        await world.sleep_ms(10_000)
        assert await backups.start_of(client, "t") == 0

    backups.play(script, settings=backups.EAGER)
