"""A leader that may have been replaced during a pause does not report the end of its log."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from logcluster.broker.requests.offsets import Position
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import NotLeaderOrFollower
from logcluster.sim.world import World, WorldOptions

PARTITION = SimpleNamespace(topic="t", partition=0, topic_id=b"")


async def end_on(node) -> int:
    offsets = node.node.context.offsets
    return (await node.process.spawn(offsets.find(THIS_NODE, PARTITION, Position.LATEST), name="find")).offset


def run(play) -> None:
    world = World(1, WorldOptions(brokers=3, restart_delay_ms=600_000))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client, client.producer() as producer:
            await client.admin.create_topic("t", assignments=[[0, 1, 2]])
            await producer.send("t", b"first")
            await play(world, producer)

    world.run(main)


def test_a_leader_that_wakes_from_a_pause_refuses_until_it_has_reached_the_controller():
    async def play(world, producer):
        world.nodes[0].pause()
        await producer.send("t", b"second")
        for other in (1, 2):
            world.cut(f"node-{other}", "node-0")
        world.nodes[0].resume()
        with pytest.raises(NotLeaderOrFollower, match="may no longer be the leader"):
            await end_on(world.nodes[0])

    run(play)


def test_a_leader_that_has_only_lost_the_controller_still_responds():
    async def play(world, _producer):
        world.nodes[1].crash()
        world.nodes[2].crash()
        await world.sleep_ms(10_000)
        assert await end_on(world.nodes[0]) == 1

    run(play)
