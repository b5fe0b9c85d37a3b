"""After all replicas were down, a partition does without one of them only if that cannot lose records."""

from __future__ import annotations

import pytest

from logcluster.apps.overview.text import election_obstacle
from logcluster_sim.world import World, WorldOptions

WAIT_MS = 30_000


async def send(client, count: int) -> None:
    async with client.producer() as producer:
        for _ in range(count):
            await producer.send("t", b"v")


async def partition(client):
    return (await client.admin.describe_topic("t")).partitions[0]


async def record_count(client) -> int:
    async with client.consumer("t", start="earliest", until="end") as consumer:
        return len([record async for record in consumer])


@pytest.mark.parametrize("destroyed", range(3))
def test_a_power_loss_that_destroys_a_machine_needs_no_operator(destroyed):
    world = World(
        destroyed, WorldOptions(brokers=3, restart_delay_ms=600_000, settings={"broker.torn_log_wait_ms": WAIT_MS})
    )

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("t", partitions=1)
            await send(client, 5)
            for node in world.nodes.values():
                node.crash(power_loss=True)
            for node_id in {0, 1, 2} - {destroyed}:
                world.nodes[node_id].start()
            await world.sleep_ms(WAIT_MS + 15_000)
            await send(client, 1)
            assert await record_count(client) == 6

    world.run(main)


def test_an_old_copy_beside_a_replica_that_was_out_of_sync_waits_for_the_intact_one():
    world = World(1, WorldOptions(brokers=3, restart_delay_ms=600_000, settings={"broker.torn_log_wait_ms": WAIT_MS}))
    old, intact, behind = world.nodes.values()

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("t", assignments=[[0, 1, 2]])
            await send(client, 3)
            copy = old.copy_disk()
            behind.crash()
            await send(client, 3)
            old.crash()
            intact.crash()
            old.restore_disk(copy)
            old.start()
            behind.start()
            await world.sleep_ms(3 * WAIT_MS)
            assert election_obstacle(await partition(client)).startswith("waits for broker 1:")
            intact.start()
            await world.sleep_ms(5_000)
            assert await record_count(client) == 6

    world.run(main)
