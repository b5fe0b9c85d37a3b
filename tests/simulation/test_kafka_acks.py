"""The Kafka port treats `acks=1` as `acks=all`, unless `leader.acks.enable` is set."""

from __future__ import annotations

import pytest

from logcluster.model.errors import NotEnoughReplicas, RequestTimedOut, UnsupportedVersion
from logcluster_sim.world import World, WorldOptions
from tests.support.kafka.simulated_client import batch_of, produce

OPT_OUT = {"leader.acks.enable": "true"}


async def send(world: World, *topics: str) -> list[int]:
    batch = batch_of(b"v", timestamp_ms=world.driver.clock.now_ms())
    return await produce(world, 0, dict.fromkeys(topics, batch), acks=1, timeout_ms=300)


def test_acks_1_waits_for_the_followers_unless_the_topic_opts_out():
    world = World(1, WorldOptions(brokers=3, serves_kafka=True))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("safe", assignments=[[0, 1]])
            await client.admin.create_topic("fast", assignments=[[0, 1]], config=OPT_OUT)
            await world.sleep_ms(500)
            assert await send(world, "safe", "fast") == [0, 0]
            world.nodes[1].pause()
            assert await send(world, "safe", "fast") == [RequestTimedOut.code, 0]
            await world.sleep_ms(15_000)
            assert await send(world, "safe", "fast") == [NotEnoughReplicas.code, 0]

    world.run(main)


def test_the_cluster_can_opt_out_for_all_topics_but_queues():
    world = World(1, WorldOptions(brokers=3, serves_kafka=True))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("events", assignments=[[0, 1]])
            await client.admin.create_topic("jobs", assignments=[[0, 1]], config={"queue.group": "workers"})
            await client.admin.alter_settings(OPT_OUT)
            await world.sleep_ms(500)
            world.nodes[1].pause()
            assert await send(world, "events", "jobs") == [0, RequestTimedOut.code]

    world.run(main)


def test_opting_out_needs_the_feature_level_of_this_release():
    world = World(1, WorldOptions(brokers=1, settings={"cluster.auto_upgrade": False}))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("events")
            with pytest.raises(UnsupportedVersion, match="feature level 5"):
                await client.admin.create_topic("fast", config=OPT_OUT)
            with pytest.raises(UnsupportedVersion, match="feature level 5"):
                await client.admin.alter_topic("events", OPT_OUT)
            with pytest.raises(UnsupportedVersion, match="feature level 5"):
                await client.admin.alter_settings(OPT_OUT)

    world.run(main)
