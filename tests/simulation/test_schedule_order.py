"""Scheduled records of one producer with the same time arrive in the order in which they were sent."""

import pytest

from logcluster.client.schedules.calls import ScheduleCoordinators
from logcluster_sim.world import World, WorldOptions


@pytest.mark.parametrize("option", ["deliver_at_ms", "delay_ms"])
def test_the_order_survives_a_failover_of_the_coordinator(option):
    world = World(1, WorldOptions(brokers=3))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("steps", partitions=1)
            context = client._open()
            timing = {option: 20_000 + (context.clock.now_ms() if option == "deliver_at_ms" else 0)}
            async with client.producer() as producer:
                for number in range(60):
                    if number == 30:
                        await producer.flush()
                        coordinators = ScheduleCoordinators(context)
                        await coordinators.stub("steps-0", timeout_ms=10_000)
                        world.nodes[coordinators._broker_ids["steps-0"]].crash()
                    producer.send_nowait("steps", b"%d" % number, key=b"alice", **timing)
            async with client.consumer("steps", start="earliest") as consumer:
                return [int(record.value) for record in await consumer.read(60, timeout_ms=60_000)]

    assert world.run(main) == list(range(60))
