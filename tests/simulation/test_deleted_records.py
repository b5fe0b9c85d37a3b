"""`delete_records` responds only when no replica that can lead or serve readers has the records any more."""

from __future__ import annotations

import asyncio

import pytest

from logcluster.model.errors import LogClusterError
from logcluster_sim.world import World, WorldOptions

SETTINGS = {"data.checkpoint_interval_ms": 600_000, "broker.leader_rebalance_interval_ms": 600_000}


def run(play, replicas: list[int], **settings) -> None:
    world = World(1, WorldOptions(brokers=3, restart_delay_ms=600_000, settings=SETTINGS | settings))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("t", assignments=[replicas])
            async with client.producer() as producer:
                for number in range(10):
                    await producer.send("t", b"%d" % number)
            await play(world, client)

    world.run(main)


def start_on(world: World, node_id: int) -> int:
    return world.nodes[node_id].node.context.replicas.partition("t", 0).replica.start_offset


async def first_offset(client) -> int:
    async with client.consumer("t", start="earliest", until="end") as consumer:
        return min([record.offset async for record in consumer])


@pytest.mark.parametrize("replicas", [[0], [0, 1, 2]])
def test_deleted_records_stay_deleted_after_a_power_loss(replicas):
    async def play(world, client):
        assert await client.admin.delete_records({("t", 0): 7}) == {("t", 0): 7}
        for node in world.nodes.values():
            node.crash(power_loss=True)
        for node in world.nodes.values():
            node.start()
        await world.sleep_ms(10_000)
        assert [start_on(world, node_id) for node_id in replicas] == [7] * len(replicas)

    run(play, replicas)


@pytest.mark.fails_without("deletion-is-replicated")
def test_the_response_waits_for_a_slow_follower():
    async def play(world, client):
        world.nodes[1].pause()
        deletion = asyncio.ensure_future(client.admin.delete_records({("t", 0): 7}))
        await world.sleep_ms(500)
        assert not deletion.done()
        world.nodes[1].resume()
        await deletion
        assert start_on(world, 1) == 7
        world.nodes[0].crash()
        assert await first_offset(client) == 7

    run(play, [0, 1, 2])


def test_a_follower_that_missed_a_deletion_rejoins_with_it_on_its_disk():
    async def play(world, client):
        world.nodes[1].crash()
        await client.admin.delete_records({("t", 0): 7})
        world.nodes[1].start()
        while len((await client.admin.describe_topic("t")).partitions[0].in_sync_replicas) < 3:
            await world.sleep_ms(10)
        for node in world.nodes.values():
            node.crash(power_loss=True)
        world.nodes[1].start()
        world.nodes[2].start()
        await world.sleep_ms(5_000)
        assert start_on(world, 1) == 7

    run(play, [0, 1, 2])


def test_a_deletion_is_not_confirmed_while_an_eligible_replica_is_away():
    async def play(world, client):
        await world.nodes[1].stop()
        with pytest.raises(LogClusterError) as raised:
            await client.admin.delete_records({("t", 0): 7})
        assert not raised.value.definite
        world.nodes[1].start()
        await client.admin.delete_records({("t", 0): 7})
        assert start_on(world, 1) == 7

    run(play, [0, 1])


def test_below_this_releases_feature_level_the_followers_are_not_asked():
    async def play(world, client):
        world.nodes[1].pause()
        started_ms = world.now_ms
        await client.admin.delete_records({("t", 0): 7})
        assert world.now_ms - started_ms < 500

    run(play, [0, 1, 2], **{"cluster.auto_upgrade": False})
