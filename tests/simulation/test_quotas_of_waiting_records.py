"""Scheduled and prepared records count against the quotas of their topic and their producer."""

import random

import pytest

from logcluster.model.errors import LogClusterError, StorageQuotaExceeded
from logcluster.model.rights import PRODUCER_BYTE_RATE, STORAGE_BYTES, QuotaKey
from logcluster_sim.world import World, WorldOptions

VALUE = random.Random(1).randbytes(50_000)
ROOM = {QuotaKey(topic_prefix="app."): {STORAGE_BYTES: 2.5 * len(VALUE)}}
DELAY_MS = 120_000
REPORTED_MS = 3_000
"""Several heartbeats."""


def play(script, quotas):
    world = World(1, WorldOptions(brokers=1))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            for topic in ("app.t", "other"):
                await client.admin.create_topic(topic, partitions=1)
            await schedule(client, "other")  # waits for the feature level
            await client.admin.set_quotas(quotas)
            await script(world, client)

    world.run(main)


async def produce(client, topic, **options):
    async with client.producer(delivery_timeout_ms=3_000) as producer:
        return await producer.send(topic, VALUE, **options)


async def schedule(client, topic):
    return await produce(client, topic, delay_ms=DELAY_MS)


async def prepare(client, topic):
    async with client.producer(transactional_id="shop") as producer, producer.transaction(prepare=True) as txn:
        await txn.send(topic, VALUE)
        return await txn.prepare("shop")


async def assert_no_room(client, write):
    with pytest.raises(LogClusterError, match="storage quota is exhausted") as caught:
        await write(client, "app.t")
    assert isinstance(caught.value, StorageQuotaExceeded) or isinstance(caught.value.__cause__, StorageQuotaExceeded)


@pytest.mark.parametrize("write", [schedule, prepare])
def test_nothing_can_wait_for_a_topic_without_room(write):
    async def script(world, client):
        for _ in range(3):
            await produce(client, "app.t")
        await world.sleep_ms(REPORTED_MS)
        await assert_no_room(client, write)
        await write(client, "other")

    play(script, ROOM)


def test_scheduled_records_fill_a_quota_and_are_still_delivered():
    async def script(world, client):
        for _ in range(3):
            await schedule(client, "app.t")
        await world.nodes[0].stop()
        world.nodes[0].start()
        await world.wait(lambda: world.nodes[0].is_active, timeout_ms=30_000, what="the restart")
        await world.sleep_ms(REPORTED_MS)
        await assert_no_room(client, schedule)
        await assert_no_room(client, produce)
        async with client.consumer("app.t", start="earliest") as consumer:
            assert len(await consumer.read(3, timeout_ms=2 * DELAY_MS)) == 3

    play(script, ROOM)


def test_delivered_records_are_counted_once():
    async def script(world, client):
        await produce(client, "app.t", delay_ms=100 * DELAY_MS)
        await schedule(client, "app.t")
        await world.sleep_ms(DELAY_MS + REPORTED_MS)
        await produce(client, "app.t")

    play(script, ROOM)


def test_prepared_records_fill_a_quota_and_can_still_be_decided():
    async def script(world, client):
        tokens = [await prepare(client, "app.t") for _ in range(3)]
        await world.nodes[0].stop()
        world.nodes[0].start()
        await world.wait(lambda: world.nodes[0].is_active, timeout_ms=30_000, what="the restart")
        await world.sleep_ms(REPORTED_MS)
        await assert_no_room(client, produce)
        await client.resume(tokens[0]).commit()
        await client.resume(tokens[1]).abort()
        await world.sleep_ms(REPORTED_MS)
        await produce(client, "app.t")

    play(script, ROOM)


@pytest.mark.parametrize("write", [schedule, prepare])
def test_they_count_against_the_byte_rate(write):
    async def script(world, client):
        began_ms = world.now_ms
        for _ in range(10):
            await write(client, "app.t")
        assert world.now_ms - began_ms >= 8_000

    play(script, {QuotaKey(user=""): {PRODUCER_BYTE_RATE: len(VALUE)}})
