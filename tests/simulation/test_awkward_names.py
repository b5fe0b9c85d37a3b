"""No legal name changes what a restart, a backup, tiering or a standby does with its data."""

import asyncio

import pytest
from support.sim import backups, standby_pair
from support.sim.backups import folder, send, values_of
from support.sim.tiered_cluster import play_tiered, values

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.routing.entries import NamedQueue
from logcluster.storage import set_aside
from logcluster_sim import run
from logcluster_sim.awkward_names import AWKWARD_NAMES
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.run import RunOptions, run_seed

QUEUES = [NamedQueue(name=name, virtual_host=host) for name in AWKWARD_NAMES[::4] for host in ("/", name)]


async def for_each(work, items=AWKWARD_NAMES):
    return await asyncio.gather(*map(work, items))


async def fill(client):
    """Give each name a topic with a committed record, a group with an offset, and a transactional ID."""

    async def fill_topic(name):
        await client.admin.create_topic(name, partitions=1)
        async with client.producer(transactional_id=name) as producer, producer.transaction() as transaction:
            await transaction.send(name, name.encode())
        await client.admin.groups.alter_offsets(name, {(name, 0): 1})

    async def fill_queue(queue):
        await client.admin.routing.declare_queue(queue)
        await client.admin.routing.publish("", queue.name, queue.topic.encode(), virtual_host=queue.virtual_host)

    await for_each(fill_topic)
    await for_each(fill_queue, QUEUES)


async def check(client, names=AWKWARD_NAMES):
    async def check_topic(name):
        assert (await values_of(client, name))[0] == name.encode()
        offsets = await client.admin.groups.offsets(name)
        assert {tuple(partition): found.offset for partition, found in offsets.items()} == {(name, 0): 1}

    async def check_queue(queue):
        assert await values_of(client, queue.topic) == [queue.topic.encode()]

    await for_each(check_topic, names)
    await for_each(check_queue, QUEUES)
    assert len((await client.admin.routing.definitions()).queues) == len(QUEUES)


async def restart(world, how, *, meanwhile=lambda node: None):
    nodes = world.nodes.values()
    if how == "stop":
        await for_each(lambda node: node.stop(), nodes)
    else:
        for node in nodes:
            node.crash(power_loss=how == "power loss")
    for node in nodes:
        meanwhile(node)
        node.start()
    await world.wait(lambda: all(node.is_active for node in nodes), timeout_ms=60_000, what="the start")


def test_restarts_keep_every_topic_and_remove_only_the_deleted_ones():
    deleted, kept = AWKWARD_NAMES[::2], AWKWARD_NAMES[1::2]

    async def script(world, client):
        await fill(client)
        for how in ("kill", "stop", "power loss"):
            await restart(world, how)
            await check(client)
        await for_each(client.admin.delete_topic, deleted)
        await restart(world, "stop")
        await check(client, kept)
        node = world.nodes[0]
        logs = node.node.logs
        directories = {name for name in node.disk.list(logs.directory) if node.disk.is_dir(f"{logs.directory}/{name}")}
        assert directories - {"journal"} == {log.directory_name for log in logs.logs() if log.segment_count}
        assert not {log.topic_partition.topic for log in logs.logs()} & set(deleted)

    backups.play(script)


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_brokers_start_and_serve_after_an_earlier_release_has_erased_a_log(how):
    async def script(world, client):
        def logs():
            return {node: node.node.replicas.partition("user.deleted", 0).log for node in world.nodes.values()}

        await client.admin.create_topic("user.deleted", partitions=1)
        await send(client, "user.deleted", [b"checkpointed"])
        await world.wait(
            lambda: all(node.node.logs.stored_recovery_point(log) for node, log in logs().items()),
            timeout_ms=120_000,
            what="the checkpoints",
        )
        await send(client, "user.deleted", [b"journaled"])
        directories = {node: log.directory for node, log in logs().items()}
        await restart(world, how, meanwhile=lambda node: node.disk.remove_tree(directories[node]))
        await send(client, "user.deleted", [b"new"])
        await restart(world, "power loss")
        await send(client, "user.deleted", [b"newer"])
        assert await values_of(client, "user.deleted") == [b"new", b"newer"]

    backups.play(script, brokers=3)


def test_a_backup_restores_every_name(tmp_path):
    async def source(_world, client):
        await fill(client)
        assert (await create_backup(client, folder(tmp_path))).warnings == ()

    async def target(_world, client):
        assert (await restore_backup(client, folder(tmp_path))).warnings == ()
        await check(client)

    backups.play(source)
    backups.play(target, seed=2)


def test_a_standby_takes_over_every_name():
    async def script(primary, standby):
        await fill(primary.client)
        await standby.follow_once(primary)
        assert (await standby.promote(primary)).warnings == ()
        await check(standby.client)

    standby_pair.play(script)


def test_tiered_topics_survive_a_restart_and_the_deletion_of_their_neighbors():
    deleted, kept = AWKWARD_NAMES[1::2], AWKWARD_NAMES[::2]

    def records(name):
        return [name.encode() + value for value in values(4)]

    async def script(cluster):
        async def fill_topic(name):
            await cluster.create(topic=name)
            await cluster.send(records(name), topic=name)
            await cluster.wait(lambda: cluster.partition_on(cluster.world.nodes[0], name).log.log_start_offset > 0)

        await for_each(fill_topic)
        await restart(cluster.world, "stop")
        await for_each(cluster.client.admin.delete_topic, deleted)
        await cluster.wait(lambda: len({path.split("/")[1] for path in cluster.objects("segment")}) == len(kept))
        for name in kept:
            assert await values_of(cluster.client, name) == records(name)

    play_tiered(script)


def test_a_seed_finds_a_start_that_takes_a_topic_for_a_deleted_one(monkeypatch):
    monkeypatch.setattr(run, "AWKWARD_NAMES_SHARE", 1)
    monkeypatch.setattr(run, "draw_names", lambda _: AWKWARD_NAMES)
    plan = Plan((Fault(600, FaultKind.SHUTDOWN, ("all",), duration_ms=100),), duration_ms=1_000)
    options = RunOptions(seed=1, plan=plan, duration_ms=plan.duration_ms)
    assert run_seed(options).findings == ()
    monkeypatch.setattr(set_aside, "is_deleted", lambda name: set_aside.DELETED_MARK in name)
    assert run_seed(options).findings[0].name == "restart-lost-records"
