"""`broker decommission` and `cluster rebalance`, against a simulated cluster of four brokers."""

from __future__ import annotations

import json
from contextlib import nullcontext
from dataclasses import replace

import pytest

from logcluster.cli.admin import balance as commands
from logcluster.cli.command import CommandFailed, exit_code_of, report_error
from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.model.errors import RequestTimedOut
from logcluster_sim.world import World, WorldOptions

JSON = Settings(output=OutputFormat.JSON)
IMPATIENT = Settings(timeout_ms=1_000, has_timeout=True)


@pytest.fixture
def play(monkeypatch):
    """Run a script with topic `t`, whose partitions have the given replicas and 50 kB each."""

    def run(script, assignments):
        world = World(1, WorldOptions(brokers=4, settings={"groups.partitions": 2}))

        async def main():
            await world.start()
            await world.wait(lambda: all(node.is_active for node in world.nodes.values()), timeout_ms=9_000, what="up")
            await world.sleep_ms(200)  # until the feature level is raised
            async with world.connect(world.driver) as client:
                monkeypatch.setattr(commands, "open_client", lambda _settings: nullcontext(client))
                await client.admin.create_topic("t", assignments=assignments)
                async with client.producer(compression="none") as producer:
                    for index in range(10 * len(assignments)):
                        await producer.send("t", b"v" * 5_000, partition=index // 10)
                        await producer.flush()
                await script(world, client.admin)

        world.run(main)

    return run


async def replicas(admin):
    return [list(one.replicas) for one in (await admin.describe_topic("t")).partitions]


async def printed_timeout(command, capsys):
    with pytest.raises(RequestTimedOut) as raised:
        await command
    assert exit_code_of(raised.value) == 7
    capsys.readouterr()
    report_error(Settings(), raised.value)
    return capsys.readouterr().err


def test_a_decommission_is_planned_outlasts_a_timeout_and_can_be_repeated(play, capsys):
    async def script(world, admin):
        await commands.broker_decommission(JSON, 3, dry_run=True)
        plan = json.loads(capsys.readouterr().out)
        assert (plan["state"], plan["dry_run"], plan["moves"], plan["blocked"]) == ("planned", True, 2, [])
        assert [(one["broker_id"], one["replicas"]) for one in plan["before"]][-1] == (3, 2)
        await world.sleep_ms(1_000)
        assert not (await admin.describe_balance()).decommissions
        assert await replicas(admin) == [[3], [3]]

        text = await printed_timeout(commands.broker_decommission(IMPATIENT, 3, wait=True, throttle="1KiB/s"), capsys)
        assert "the decommission continues in the background" in text
        assert "not known whether" not in text

        await commands.broker_decommission(JSON, 3, wait=True, throttle="0")
        assert json.loads(capsys.readouterr().out)["state"] == "completed"
        assert [one.broker_id for one in await admin.list_brokers()] == [0, 1, 2]
        await commands.broker_decommission(Settings(), 3, wait=True)
        assert "broker 3 is already decommissioned" in "".join(capsys.readouterr())

    play(script, [[3], [3]])


def test_a_decommission_with_too_few_brokers_exits_with_1_and_changes_nothing(play, capsys):
    async def script(_world, admin):
        with pytest.raises(CommandFailed, match="1 partition cannot move off broker 3") as raised:
            await commands.broker_decommission(JSON, 3, wait=True)
        assert exit_code_of(raised.value) == 1
        assert "Nothing was changed" in raised.value.hint
        plan = json.loads(capsys.readouterr().out)
        assert (plan["state"], [one["cause"] for one in plan["blocked"]]) == ("refused", ["too_few_brokers"])
        assert not (await admin.describe_balance()).decommissions

    play(script, [[0, 1, 2, 3]])


def test_giving_up_data_warns_that_groups_must_be_reset(play, capsys):
    async def script(world, admin):
        world.nodes[3].keep_down = True
        world.nodes[3].crash()
        await world.sleep_ms(3_000)
        await commands.broker_decommission(Settings(), 3, dry_run=True, allow_data_loss=True)
        out, err = capsys.readouterr()
        assert ["3", "1", "1", "unknown"] in [line.split() for line in out.splitlines()]
        assert "would give up" in err
        assert "logcluster group reset GROUP --topic TOPIC:PARTITION --to +0" in err
        assert await replicas(admin) == [[3]]

        await commands.broker_decommission(JSON, 3, wait=True, allow_data_loss=True)
        out, err = capsys.readouterr()
        assert json.loads(out)["state"] == "completed"
        assert "logcluster group reset GROUP --topic TOPIC:PARTITION --to +0" in err

    play(script, [[3]])


def test_a_rebalance_is_planned_outlasts_a_timeout_and_then_has_nothing_to_do(play, capsys):
    async def script(world, admin):
        await commands.cluster_rebalance(JSON, dry_run=True)
        plan = json.loads(capsys.readouterr().out)
        assert (plan["state"], plan["moves"]) == ("planned", 3)
        await world.sleep_ms(1_000)
        assert not (await admin.describe_balance()).is_rebalancing
        assert await replicas(admin) == [[0]] * 4

        text = await printed_timeout(commands.cluster_rebalance(IMPATIENT, wait=True, throttle="1KiB/s"), capsys)
        assert "the rebalance continues in the background" in text
        assert "not known whether" not in text

        await commands.cluster_rebalance(replace(JSON, has_timeout=True), wait=True, throttle="0")
        assert json.loads(capsys.readouterr().out)["state"] == "completed"
        assert sorted(await replicas(admin)) == [[0], [1], [2], [3]]
        await commands.cluster_rebalance(Settings())
        assert "the cluster is balanced" in "".join(capsys.readouterr())

    play(script, [[0]] * 4)
