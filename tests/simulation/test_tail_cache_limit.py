"""`data.tail_cache_bytes_max` limits every log, including those that a broker finds on its disk."""

from logcluster_sim.world import World, WorldOptions

LIMIT_BYTES = 4_096


def test_the_limit_holds_after_a_restart():
    world = World(1, WorldOptions(brokers=1, settings={"data.tail_cache_bytes_max": LIMIT_BYTES}))

    async def cached_after_writes(node):
        async with world.connect(world.driver) as client, client.producer() as producer:
            for _ in range(20):
                await producer.send("orders", bytes(1_000))
        return node.node.context.replicas.partition("orders", 0).log._tail.size_bytes

    async def main():
        await world.start()
        node = world.nodes[0]
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("orders", partitions=1)
        assert 0 < await cached_after_writes(node) <= LIMIT_BYTES
        await node.stop()
        node.start()
        await world.wait(lambda: node.is_active, timeout_ms=20_000, what="the restart")
        assert 0 < await cached_after_writes(node) <= LIMIT_BYTES

    world.run(main)
