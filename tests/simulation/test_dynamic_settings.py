"""Dynamic settings change the behavior of running nodes."""

import logging
from contextlib import AsyncExitStack
from random import Random

import pytest

from logcluster.config.dynamic import with_values
from logcluster.model.errors import DiskFull, InvalidConfig, LogClusterError, NotFound
from logcluster_sim.world import World, WorldOptions

DAY_MS = 86_400_000


def play(script, *, brokers=1, own=None, **options):
    """Run `script(world, client)`. `own` has the static settings of single nodes."""
    world = World(1, WorldOptions(brokers=brokers, **options))
    for node_id, values in (own or {}).items():
        config = with_values(world.nodes[node_id]._config(), values)
        world.nodes[node_id]._config = lambda config=config: config

    async def main():
        for machine in world.nodes.values():
            machine.start()
        await until(world, lambda: all(is_ready(machine) for machine in world.nodes.values()))
        await world.sleep_ms(500)
        async with world.connect(world.driver) as client:
            await script(world, client)

    world.run(main)


def is_ready(machine):
    return machine.state == "running" and not machine.node.observer.facts().reasons


async def until(world, condition, timeout_ms=20_000):
    await world.wait(condition, timeout_ms=timeout_ms, what="the condition")


def levels(world):
    return [machine.node.settings.current.log.level for machine in world.nodes.values()]


async def send(client, topic, count=1, **record):
    async with client.producer() as producer:
        for _ in range(count):
            await producer.send(topic, Random(1).randbytes(1_000), **record)


def test_values_reach_brokers_and_dedicated_controllers_and_survive_restarts():
    async def script(world, client):
        await client.admin.alter_settings({"log.level": "debug"})
        assert levels(world) == ["debug"] * 3
        found = await client.admin.alter_settings({"log.level": "error"}, broker_id=2)
        assert levels(world) == ["debug", "debug", "error"]
        assert found.settings["log.level"].nodes[2].source == "broker"
        for machine in world.nodes.values():
            machine.crash(power_loss=True)
            machine.start()
        await until(world, lambda: all(is_ready(machine) for machine in world.nodes.values()))
        await until(world, lambda: levels(world) == ["debug", "debug", "error"])
        await client.admin.alter_settings(unset=["log.level"])
        assert levels(world) == ["info", "info", "error"]
        with pytest.raises(NotFound):
            await client.admin.alter_settings({"log.level": "error"}, broker_id=9)

    play(script, brokers=3, own={2: {"node.roles": ("controller",)}})


def test_a_starting_node_does_not_apply_withdrawn_values(caplog):
    async def script(world, client):
        await client.admin.alter_settings({"groups.offsets_retention_ms": 1})
        # The restarted node begins with a snapshot that has the value.
        for number in range(10):
            await client.admin.create_topic(f"topic-{number}", partitions=1)
        await client.admin.alter_settings(unset=["groups.offsets_retention_ms"])
        caplog.set_level(logging.INFO, logger="logcluster.node")
        caplog.clear()
        for machine in world.nodes.values():
            machine.crash()
            machine.keep_down = True
        for machine in world.nodes.values():
            machine.start()
            await world.sleep_ms(200)
        await until(world, lambda: all(is_ready(machine) for machine in world.nodes.values()))
        assert "node_started" in caplog.text
        assert "setting_changed" not in caplog.text

    play(script, brokers=3, settings={"quorum.snapshot_interval_entries": 10})


def test_a_stopped_broker_is_reported_catches_up_and_loses_its_overrides_when_removed():
    async def script(world, client):
        machine = world.nodes[2]
        await client.admin.alter_settings({"data.reserve_bytes": 1}, broker_id=2)
        for is_removed in (False, True):
            machine.crash()
            machine.keep_down = True
            found = await client.admin.alter_settings({"log.level": "debug"})
            assert (list(found.unreachable), list(found.settings["log.level"].nodes)) == ([2], [0, 1])
            if is_removed:
                await world.sleep_ms(3_000)
                await client.admin.unregister_broker(2)
                await world.sleep_ms(100)
            else:
                machine.start()
                await until(world, lambda: is_ready(machine))
                assert levels(world) == ["debug"] * 3
            assert bool((await client.admin.describe_settings()).overrides) is not is_removed

    play(script, brokers=3)


def test_a_value_that_conflicts_with_one_nodes_file_is_ignored_there():
    async def script(world, client):
        name, machine = "transactions.timeout_max_ms", world.nodes[1]
        found = await client.admin.alter_settings({name: 70_000, "log.level": "debug"})
        machine.crash()
        machine.start()
        await until(world, lambda: is_ready(machine))
        for report in (found, await client.admin.describe_settings()):
            assert "timeout_default_ms=80000" in report.ignored[1][name]
            assert [one.value for one in report.settings[name].nodes.values()] == ["70000", "900000"]
        assert levels(world) == ["debug"] * 2
        assert not (await client.admin.alter_settings(unset=[name])).ignored

    alone = {"quorum.voters": ("0@node-0:7071",)}
    play(
        script,
        brokers=2,
        own={0: alone, 1: {**alone, "node.roles": ("broker",), "transactions.timeout_default_ms": 80_000}},
    )


def test_a_refused_change_stores_nothing_and_its_audit_event_has_no_secret(caplog):
    async def script(world, client):
        caplog.set_level(logging.INFO, logger="logcluster.audit")
        await client.admin.alter_settings({"log.level": "debug"}, validate_only=True)
        with pytest.raises(InvalidConfig):
            await client.admin.alter_settings({"log.level": "debug", "security.password": "hunter2"})
        assert not (await client.admin.describe_settings()).cluster
        (event,) = (record.getMessage() for record in caplog.records if record.name == "logcluster.audit")
        assert "alter_settings" in event and "refused" in event and "hunter2" not in event

    play(script)


def test_shorter_intervals_start_retention_and_compaction_without_waiting_for_the_old_ones():
    async def script(world, client):
        small = {"segment.bytes": 1 << 20}
        await client.admin.create_topic("old", partitions=1, config={**small, "retention.ms": 1})
        await client.admin.create_topic("keyed", partitions=1, config={**small, "cleanup.policy": "compact"})
        await send(client, "old", 5)
        await send(client, "keyed", 10, key=b"k")
        replicas = world.nodes[0].node.replicas
        (old,) = (partition for partition in replicas.partitions if partition.topic == "old")
        await world.sleep_ms(3_000)
        assert (old.log.log_start_offset, replicas.compactor.pass_count) == (0, 0)
        await client.admin.alter_settings(dict.fromkeys(intervals, 500))
        await until(world, lambda: old.log.log_start_offset and replicas.compactor.removed_record_count, 2_000)

    intervals = (
        "broker.retention_check_interval_ms",
        "broker.compaction_check_interval_ms",
        "data.checkpoint_interval_ms",
    )
    play(script, settings={**dict.fromkeys(intervals, DAY_MS), "data.segment_bytes_max": 1_024})


def test_a_reserve_as_large_as_the_disk_stops_writes_until_it_is_unset():
    async def script(world, client):
        await client.admin.create_topic("orders", partitions=1)
        await client.admin.alter_settings({"data.reserve_bytes": 2**60})
        world.nodes[0].crash()
        world.nodes[0].start()
        await until(world, lambda: world.nodes[0].is_active)
        with pytest.raises(DiskFull):
            await send(client, "orders")
        await client.admin.alter_settings(unset=["data.reserve_bytes"])
        await send(client, "orders")

    play(script)


def test_a_connection_limit_refuses_clients_but_not_the_operator():
    async def script(world, client):
        await client.admin.create_topic("orders", partitions=1)
        await client.admin.alter_settings({"listeners.connections_max": 1})
        async with world.connect(world.process("application")) as other:
            with pytest.raises(LogClusterError, match="connection limit of 1 "):
                await other.admin.describe_group_config("jobs")
        async with world.connect(world.process("operator")) as operator:
            await operator.admin.alter_settings(unset=["listeners.connections_max"])
            await send(operator, "orders")

    play(script)


def test_a_shorter_replica_lag_time_applies_to_existing_leaders():
    async def script(world, client):
        controller_id = (await client.admin.describe_quorum()).leader_id
        leader_id, follower_id = (node_id for node_id in world.nodes if node_id != controller_id)
        await client.admin.create_topic("orders", assignments=[[leader_id, follower_id, controller_id]])
        await send(client, "orders")
        await client.admin.alter_settings({"broker.replica_lag_time_max_ms": 500}, broker_id=leader_id)
        world.cut(f"node-{leader_id}", f"node-{follower_id}")
        started_ms = world.now_ms
        await send(client, "orders")
        assert world.now_ms - started_ms < 2_000

    play(script, brokers=3)


def test_a_shorter_leader_rebalance_interval_applies_at_once():
    async def script(world, client):
        await client.admin.create_topic("orders", partitions=3, replication_factor=3)

        def partitions():
            return list(world.nodes[0].node.loader.image.topic_by_name("orders").partitions.values())

        await world.sleep_ms(500)
        world.nodes[2].crash()
        world.nodes[2].keep_down = True
        await until(world, lambda: all(one.leader_id != 2 for one in partitions()))
        world.nodes[2].start()
        await until(world, lambda: all(len(one.in_sync_replicas) == 3 for one in partitions()))
        await world.sleep_ms(3_000)
        assert all(one.leader_id != 2 for one in partitions())
        await client.admin.alter_settings({"broker.leader_rebalance_interval_ms": 500})
        await until(world, lambda: any(one.leader_id == 2 for one in partitions()), 2_000)

    play(script, brokers=3, settings={"broker.leader_rebalance_interval_ms": DAY_MS})


def test_group_and_transaction_limits_and_offset_retention_change():
    async def script(world, client):
        await client.admin.create_topic("orders", partitions=1)
        await send(client, "orders")
        await client.admin.groups.alter_offsets("idle", {("orders", 0): 1})
        await client.admin.alter_settings({"transactions.timeout_max_ms": 60_000, "groups.members_max": 1})
        with pytest.raises(LogClusterError, match="between 0 and 60000 ms"):
            async with client.producer(transactional_id="billing", transaction_timeout_ms=61_000):
                pass
        async with AsyncExitStack() as members:
            first = await members.enter_async_context(client.consumer("orders", group="billing"))
            await first.read(1, timeout_ms=2_000)
            with pytest.raises(LogClusterError, match="maximum"):
                second = await members.enter_async_context(client.consumer("orders", group="billing"))
                await second.read(1, timeout_ms=2_000)
        assert "idle" in [one.group for one in await client.admin.groups.list()]
        retention = {"groups.offsets_retention_ms": 1, "groups.offsets_retention_check_interval_ms": 200}
        await client.admin.alter_settings(retention)
        await world.sleep_ms(1_000)
        assert "idle" not in [one.group for one in await client.admin.groups.list()]

    play(script, settings={"groups.partitions": 1, "transactions.partitions": 1})


def test_a_standby_is_ready_and_can_become_the_only_voter():
    async def script(world, client):
        assert [voter.node_id for voter in (await client.admin.describe_quorum()).voters] == [0]
        assert await client.admin.add_voter(1)
        await client.admin.remove_voter(0)
        await client.admin.create_topic("orders", partitions=1)
        assert (await client.admin.describe_quorum()).leader_id == 1
        # Only its own copy of the log can tell node 0 where the new controller listens.
        await world.sleep_ms(3_000)
        assert is_ready(world.nodes[0])

    alone = {"quorum.voters": ("0@node-0:7071",)}
    play(script, brokers=2, own={0: alone, 1: {"quorum.standby": True}})
