"""After the faults, the workload removes whatever its own operator has put in the way of the moves."""

import asyncio
import random

from support.sim.relays import Relays

from logcluster_sim.check.history import Recorder
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.moving import UnthrottlingActor


def test_a_decommission_that_a_canceled_move_has_paused_is_resumed():
    async def main(cluster):
        world, image = cluster.world, cluster.nodes[0].node.context.image
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("t", assignments=[[3, 0, 1]])
            async with client.producer() as producer:
                await producer.send_many("t", [random.Random(n).randbytes(10_000) for n in range(50)])
            await client.admin.decommission_broker(3, throttle_bytes_per_second=2_000)
            await cluster.wait(lambda: image().topic_by_name("t").partitions[0].move is not None)
            await client.admin.cancel_moves([("t", 0)])
        await asyncio.sleep(1)
        assert image().balance.paused
        actor = UnthrottlingActor(world, Ledger(Recorder(lambda: world.now_ms)), random.Random(1), "lifter")
        actor.start()
        await cluster.wait(lambda: 3 not in image().topic_by_name("t").partitions[0].replicas)
        actor.kill("the test has ended")

    Relays(brokers=4).run(main)
