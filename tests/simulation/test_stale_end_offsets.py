"""A leader that has been replaced never reports the end of its log, and one that has not reports it quickly."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from logcluster.broker.requests.offsets import Position
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import NotLeaderOrFollower
from logcluster_sim.world import World, WorldOptions

PARTITION = SimpleNamespace(topic="t", partition=0, topic_id=b"")


async def end_on(node, wanted=Position.LATEST) -> int:
    offsets = node.node.context.offsets
    return (await node.process.spawn(offsets.find(THIS_NODE, PARTITION, wanted), name="find")).offset


def run(play, replicas=(0, 1, 2)) -> None:
    world = World(1, WorldOptions(brokers=3, restart_delay_ms=600_000))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client, client.producer() as producer:
            await client.admin.create_topic("t", assignments=[list(replicas)])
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


@pytest.mark.parametrize("wanted", [Position.LATEST, Position.MAX_TIMESTAMP, 2**60])
@pytest.mark.parametrize("replicas", [(0, 1, 2), (0, 1)])
def test_a_leader_that_has_just_been_cut_off_refuses(wanted, replicas):
    async def play(world, _producer):
        for other in ("node-1", "node-2"):
            world.cut(other, "node-0")
            world.cut("node-0", other)
        with pytest.raises(NotLeaderOrFollower, match="may no longer be the leader"):
            await end_on(world.nodes[0], wanted)

    run(play, replicas)


@pytest.mark.parametrize("fault", ["pause", "crash"])
@pytest.mark.parametrize(("replicas", "follower"), [((0, 1, 2), 1), ((0, 1, 2), 2), ((0, 1), 1), ((0, 2), 2)])
def test_a_failed_follower_delays_no_lookup(fault, replicas, follower):
    async def play(world, _producer):
        await world.sleep_ms(1_000)
        getattr(world.nodes[follower], fault)()
        for _ in range(50):
            started_ms = world.now_ms
            assert await end_on(world.nodes[0]) == 1
            assert world.now_ms - started_ms < 100
            await world.sleep_ms(130)

    run(play, replicas)


def test_a_leader_that_has_not_heard_of_its_successor_refuses():
    async def play(world, producer):
        loader = world.nodes[0].node.context.loader
        loader.applying = lambda _entries: iter(())
        async with world.connect(world.driver) as client:
            await client.admin.drain_broker(0)
        await producer.send("t", b"second")
        with pytest.raises(NotLeaderOrFollower, match="may no longer be the leader"):
            await end_on(world.nodes[0])

    run(play)
