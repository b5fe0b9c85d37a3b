"""Named queues while operators restart, drain, move and reconfigure the cluster."""

import asyncio
import gc
import re
from collections import Counter

import pytest
from support.sim.consuming_scene import play
from support.sim.relays import message

from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import Exchange
from logcluster.node.components.relay import RelayComponent


async def restart(scene, node_id):
    node = scene.world.nodes[node_id]
    await node.stop()
    node.start()
    await scene.world.wait(lambda: node.is_active, timeout_ms=20_000, what="the restart")


async def store(scene, node_id, numbers):
    """Publish through a broker's relay, and return when all messages are confirmed."""
    relay = scene.part(node_id, RelayComponent).relay

    async def publish():
        confirmations = {relay.publish(scene.queue, message(number)) for number in numbers}
        assert [await one for one in confirmations] == [None] * len(confirmations)

    await scene.on(node_id, publish)


def numbers_of(worker):
    return [int(one.message.value) for one in worker.deliveries]


@pytest.mark.parametrize("brokers", [1, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("is_graceful", [True, False])
def test_messages_survive_a_restart_of_all_brokers(brokers, is_graceful):
    async def script(scene):
        await scene.declare(x_max_priority=3 if is_graceful else 0)
        await store(scene, 0, range(50))
        worker = await scene.consume(0, 5)
        await worker.settle((await worker.expect(5))[1:3])
        nodes = scene.world.nodes.values()
        if is_graceful:
            await asyncio.gather(*(node.stop() for node in nodes))
        else:
            for node in nodes:
                node.crash()
        for node in nodes:
            node.start()
        await scene.world.wait(lambda: all(node.is_active for node in nodes), timeout_ms=30_000, what="the restart")
        await scene.on(0, scene.catalog(0).ready)
        assert await scene.count(0) == (48, 0, 0)
        await store(scene, 0, [50])
        worker = await scene.consume(0, 100)
        deliveries = await worker.expect(49)
        assert numbers_of(worker) == [0, *range(3, 51)]
        assert all(one.is_redelivered for one in deliveries[:3])

    play(script, brokers=brokers)


@pytest.mark.long
@pytest.mark.parametrize("has_catalog", [True, False])
def test_a_queue_is_declared_while_a_broker_is_down(has_catalog):
    async def script(scene):
        if has_catalog:
            await scene.declare("first")
        await scene.world.nodes[2].stop()
        await scene.declare()
        await store(scene, 1, range(3))
        await (await scene.consume(0, 3)).expect(3)
        assert len(scene.catalog(0)._metadata.image.partition(scene.queue.topic_id, 0).replicas) == 3

    play(script)


@pytest.mark.long
def test_clients_notice_no_restart_drain_or_move_of_other_brokers():
    async def script(scene):
        world, admin, count = scene.world, scene.client.admin, 0
        await scene.declare()
        worker = await scene.consume(0, 10)

        async def operate():
            for node_id in (1, 2, 3):
                replicas = [node_id, *(other for other in (1, 2, 3) if other != node_id)]
                moves = {(topic, 0): replicas for topic in (CATALOG_TOPIC, scene.queue.topic)}
                await admin.wait_for_moves(await admin.move_partitions(moves))
                await admin.elect_leaders()
                await restart(scene, node_id)
            drained = scene.leader
            await admin.drain_broker(drained)
            await world.sleep_ms(300)
            await admin.drain_broker(drained, drain=False)
            await admin.rebalance_cluster()
            await world.sleep_ms(2_000)
            await admin.decommission_broker(scene.leader or 1)
            await world.sleep_ms(3_000)

        operating, settled = asyncio.ensure_future(operate()), 0
        while not operating.done() or settled < count:
            if not operating.done():
                await store(scene, 0, range(count, count + 3))
                count += 3
                exchange = Exchange(name=f"x{count}")
                await scene.on(0, lambda exchange=exchange: scene.catalog(0).declare_exchange(exchange))
            arrived = worker.deliveries[settled:]
            settled += len(arrived)
            await worker.settle(arrived)
            await worker.do("grant", len(arrived))
            await world.sleep_ms(40)
        await operating
        assert numbers_of(worker) == list(range(count))
        assert await scene.count(0) == (0, 0, 1)

    play(script, brokers=4)


def census():
    """Count the live objects of the catalog, the relay and the queues."""
    gc.collect()
    names = (f"{type(one).__module__}.{type(one).__name__}" for one in gc.get_objects())
    return Counter(name for name in names if re.match(r"logcluster\.(core|broker)\.(catalog|relay|queues)\.", name))


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", ["leaders", "queues"])
def test_memory_stays_flat(kind):
    async def script(scene):
        admin = scene.client.admin
        await scene.declare()
        worker = await scene.consume(0, 1_000)

        async def cycle(number):
            nonlocal worker
            if kind == "leaders":
                replicas = [(number + step) % 3 for step in range(3)]
                await admin.move_partitions({(topic, 0): replicas for topic in (CATALOG_TOPIC, scene.queue.topic)})
                await admin.elect_leaders()
            else:
                await scene.declare(f"q{number}", x_expires=600_000)
                worker = await scene.consume(number % 3, 1)
            await store(scene, 1, [number])
            await worker.settle(await worker.expect(1))
            worker.deliveries.clear()
            if kind == "queues":
                await worker.close()
                await scene.on(0, lambda: scene.catalog(0).delete_queue(scene.queue, None))

        counts = []
        for numbers in (range(6), range(6, 106)):
            for number in numbers:
                await cycle(number)
            await scene.world.sleep_ms(65_000)
            counts.append(census())
        growth = counts[1] - counts[0]
        del growth["logcluster.core.catalog.records.Record"]  # the feed's history has its own limit
        del growth["logcluster.core.queues.counts.QueueCounts"]  # part of the stored state, which is swept later
        assert max(growth.values(), default=0) < 20, growth

    play(script)
