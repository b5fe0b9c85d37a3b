"""What each kind of client may still store when the reserve runs low, and what it is told otherwise (P10)."""

import asyncio

import pytest
from support.sim.mqtt_sessions import MqttCluster

from logcluster.model import errors
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.routing.entries import Exchange, NamedQueue
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.run import RunOptions, run_seed
from logcluster_sim.world import World, WorldOptions

RESERVE_BYTES = 1 << 20
SETTINGS = {"data.reserve_bytes": RESERVE_BYTES, "groups.partitions": 1, "data.checkpoint_interval_ms": 200}
CRITICAL_BYTES = RESERVE_BYTES * 2 // 5
EXHAUSTED_BYTES = RESERVE_BYTES // 5


async def leave(world, free_bytes, *node_ids):
    for machine in [world.nodes[node_id] for node_id in node_ids or world.nodes]:
        machine.disk.capacity_bytes = None if free_bytes is None else machine.disk.used_bytes() + free_bytes
    await world.sleep_ms(2_000)


def play(script):
    world = World(1, WorldOptions(settings=SETTINGS))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("orders", partitions=1)
            await client.admin.groups.alter_offsets("billing", {("orders", 0): 0})
            await world.sleep_ms(500)  # for the ballast
            await script(world, client)
        assert [machine.last_failure for machine in world.nodes.values()] == [None] * 3

    world.run(main)


async def refused(work, match="full"):
    with pytest.raises(errors.LogClusterError, match=match) as caught:
        await work
    assert caught.value.retriable


def coordinator(world):
    return world.nodes[0].node.context.image().topic_by_name(GROUP_TOPIC).partitions[0]


def test_one_exhausted_disk_takes_no_commits_and_stops_none():
    async def script(world, client):
        full_id = coordinator(world).leader_id
        await leave(world, EXHAUSTED_BYTES, full_id)
        used_bytes = world.nodes[full_id].disk.used_bytes()
        for number in range(200):
            await client.admin.groups.alter_offsets(f"group-{number}", {("orders", 0): 0})
        assert full_id not in coordinator(world).in_sync_replicas
        assert world.nodes[full_id].disk.used_bytes() < used_bytes + 2_000
        await leave(world, None)
        assert full_id in coordinator(world).in_sync_replicas

    play(script)


def test_critical_followers_stop_commits_but_not_queries_and_deletions():
    async def script(world, client):
        groups, shard = client.admin.groups, coordinator(world)
        await leave(world, CRITICAL_BYTES, *(one for one in shard.replicas if one != shard.leader_id))
        await refused(groups.alter_offsets("other", {("orders", 0): 0}), "disks of brokers ., . are full")
        assert len(await groups.offsets("billing")) == 1
        await groups.delete("billing")

    play(script)


@pytest.mark.medium
def test_transactions_schedules_and_definitions_are_refused_and_queues_can_be_deleted():
    async def script(world, client):
        routing = client.admin.routing
        await routing.declare_queue(NamedQueue(name="jobs"))

        async def begin_transactions():
            async with client.producer(transactional_id="payments") as producer, producer.transaction() as transaction:
                await transaction.send("orders", b"paid")

        async def schedule():
            await client.admin.schedules.create("report", cron="0 * * * *", topic="orders")

        await leave(world, CRITICAL_BYTES)
        for work in (begin_transactions(), schedule(), routing.declare_exchange(Exchange(name="x", type="topic"))):
            await refused(work)
        await routing.delete_queue("jobs")
        assert list(await client.admin.list_topics()) == ["orders"]
        await leave(world, None)
        await begin_transactions()
        await schedule()

    play(script)


@pytest.mark.parametrize("is_controller", [True, False])
def test_a_voter_without_room_gets_only_the_metadata_that_frees_space(is_controller):
    async def script(world, client):
        admin = client.admin
        node_id = next(
            one for one, machine in world.nodes.items() if machine.node.controller.is_active is is_controller
        )
        await leave(world, CRITICAL_BYTES, node_id)
        message = f"the disk of broker {node_id} is full"
        await refused(admin.create_topic("more"), message)
        await refused(admin.create_topic("many", partitions=300), message)
        await refused(admin.create_partitions("orders", 2), message)
        await refused(admin.alter_topic("orders", {"segment.ms": "100000"}), message)
        await admin.alter_topic("orders", {"retention.ms": "100000"})
        await refused(admin.alter_topic("orders", {"retention.ms": "200000"}), message)
        with pytest.raises(errors.TopicAlreadyExists):
            await admin.create_topic("orders")
        await admin.delete_topic("orders")
        await leave(world, None)
        await admin.create_topic("more")

    play(script)


def test_mqtt_sessions_wait_for_room():
    async def script(cluster):
        world = cluster.world
        device = await cluster.connect("device")
        await world.sleep_ms(500)  # for the ballast
        await leave(world, CRITICAL_BYTES)
        subscribing = asyncio.ensure_future(device.subscribe("alerts/#"))
        await world.sleep_ms(1_000)
        assert not subscribing.done()
        assert {machine.node.logs.space.room for machine in world.nodes.values()} == {DiskSpaceLevel.CRITICAL}
        await leave(world, None)
        assert await subscribing == 1

    MqttCluster(**SETTINGS).run(script)


@pytest.mark.medium
@pytest.mark.parametrize(("seed", "free_bytes"), [(1, 100_000), (2, 30_000)])
def test_all_workloads_on_disks_that_fill_and_stay_full(seed, free_bytes):
    fault = Fault(
        at_ms=500, kind=FaultKind.DISK_FULL, targets=("all",), arguments={"free_bytes": free_bytes}, duration_ms=7_000
    )
    options = RunOptions(
        seed=seed, plan=Plan(faults=(fault,)), transactions=True, queues=True, schedules=True, mqtt=True
    )
    result = run_seed(options)
    assert result.findings == ()
    assert result.probes["produce.refused_by_full_disk"]
