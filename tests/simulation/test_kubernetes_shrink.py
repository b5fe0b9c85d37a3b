"""`kubernetes prepare` and `kubernetes shrink`, against a simulated cluster of five brokers and a fake API server."""

from __future__ import annotations

import json
from contextlib import nullcontext

import pytest

from logcluster.apps.kubernetes.shrink import APPROVED, SHRINKING
from logcluster.cli.command import CommandFailed
from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.cli.kubernetes import commands, decommission
from logcluster.model.errors import RequestTimedOut
from logcluster_sim.world import World, WorldOptions
from tests.support.cluster.fake_kubernetes import STATEFUL_SET, in_pod

JSON = Settings(output=OutputFormat.JSON)
IMPATIENT = Settings(timeout_ms=2_000, has_timeout=True)
ON_LEAVING = [[3, 0], [4, 1], [3, 4], [4, 2]]


@pytest.fixture
def kubernetes(tmp_path, monkeypatch):
    with in_pod(tmp_path, monkeypatch) as fake:
        fake.add_stateful_set(5)
        yield fake


@pytest.fixture
def play(monkeypatch):
    """Run a script with topic `t`, whose partitions have the given replicas and 50 kB each."""

    def run(script, assignments=ON_LEAVING):
        world = World(1, WorldOptions(brokers=5, late_nodes=2, settings={"groups.partitions": 2}))

        async def main():
            await world.start()
            await world.wait(lambda: all(node.is_active for node in world.nodes.values()), timeout_ms=9_000, what="up")
            await world.sleep_ms(200)  # until the feature level is raised
            async with world.connect(world.driver) as client:
                monkeypatch.setattr(decommission, "open_client", lambda _settings: nullcontext(client))
                monkeypatch.setattr(decommission, "SystemClock", lambda: world.driver.clock)
                await client.admin.create_topic("t", assignments=assignments)
                async with client.producer(compression="none") as producer:
                    for index in range(10 * len(assignments)):
                        await producer.send("t", b"v" * 5_000, partition=index // 10)
                        await producer.flush()
                await script(world, client.admin)

        world.run(main)

    return run


async def staying(admin):
    return [one.broker_id for one in await admin.list_brokers() if not one.is_decommissioning]


async def begin_shrink(world):
    with pytest.raises(RequestTimedOut) as raised:
        await commands.kubernetes_prepare(IMPATIENT, "log", 3, throttle="1KiB/s")
    await world.sleep_ms(200)
    return raised.value


def test_a_shrink_outlasts_a_timeout_and_is_approved_only_when_complete(play, kubernetes, capsys):
    async def script(world, admin):
        assert "the moves continue" in (await begin_shrink(world)).hint
        assert "replicas left to move" in capsys.readouterr().err
        assert kubernetes.annotations == {SHRINKING: "3"}
        moves = await admin.list_moves()
        assert moves and all(set(move.target) <= {0, 1, 2} for move in moves)

        for removed in ([3, 4], []):
            await commands.kubernetes_prepare(JSON, "log", 3, throttle="0")
            assert json.loads(capsys.readouterr().out)["decommissioned"] == removed
            assert kubernetes.annotations == {APPROVED: "7:3"}
            assert [one.broker_id for one in await admin.list_brokers()] == [0, 1, 2]

    play(script)


@pytest.mark.parametrize(("target", "annotations"), [(4, {APPROVED: "7:4"}), (5, {}), (6, {})])
def test_brokers_of_an_abandoned_shrink_stay(play, kubernetes, target, annotations):
    async def script(world, admin):
        await begin_shrink(world)
        await commands.kubernetes_prepare(JSON, "log", target, throttle="0")
        await world.sleep_ms(200)
        assert await staying(admin) == list(range(min(target, 5)))
        assert kubernetes.annotations == annotations

    play(script)


def test_a_decommission_that_an_operator_started_is_left_alone(play, kubernetes):
    async def script(world, admin):
        await admin.decommission_broker(4, throttle_bytes_per_second=1024)
        await commands.kubernetes_prepare(JSON, "log", 5)
        await world.sleep_ms(200)
        assert await staying(admin) == [0, 1, 2, 3]

    play(script)


@pytest.mark.parametrize(
    ("target", "assignments", "down", "cause"),
    [
        (2, [[3]], None, "would lose a voter: broker 2"),
        (3, [[0, 1, 3, 4]], None, "3 brokers would remain, fewer than the replication factor of t"),
        (4, ON_LEAVING, 3, "broker 3 would remain, but is down"),
        (3, [[3], [4]], 4, "the only replica with all records is offline"),
    ],
)
def test_an_unsafe_shrink_changes_nothing(play, kubernetes, target, assignments, down, cause):
    async def script(world, admin):
        if down is not None:
            world.nodes[down].keep_down = True
            world.nodes[down].crash()
            await world.sleep_ms(5_000)
        with pytest.raises(CommandFailed, match=cause):
            await commands.kubernetes_prepare(JSON, "log", target)
        assert not (await admin.describe_balance()).decommissions
        assert kubernetes.annotations == {}
        assert "Nothing was changed" in kubernetes.termination_log.read_text()

    play(script, assignments)


def test_a_shrink_fails_early_if_the_only_replica_goes_offline(play, kubernetes):
    async def script(world, admin):
        await begin_shrink(world)
        world.nodes[4].keep_down = True
        world.nodes[4].crash()
        with pytest.raises(CommandFailed, match="cannot move off broker 4"):
            await commands.kubernetes_prepare(Settings(timeout_ms=120_000, has_timeout=True), "log", 3, throttle="0")
        assert 4 in (await admin.describe_topic("t")).partitions[0].replicas
        assert APPROVED not in kubernetes.annotations

    play(script, [[4]])


def test_a_canceled_or_paused_decommission_ends_the_wait(play, kubernetes):
    async def script(world, admin):
        await begin_shrink(world)
        async with world.connect(world.driver) as client:
            departure = decommission.Departure(client, range(3, 5))
            await admin.cancel_moves([("t", 0)])
            with pytest.raises(CommandFailed, match="paused"):
                await departure.poll()
            await admin.cancel_decommission(4)
            with pytest.raises(CommandFailed, match="broker 4 was canceled"):
                await departure.poll()

    play(script)


def test_a_stateful_set_that_grew_meanwhile_gets_no_approval(play, kubernetes):
    def grow(method, _path):
        if method == "PATCH":
            kubernetes.resources[STATEFUL_SET]["spec"]["replicas"] = 6

    async def script(_world, _admin):
        kubernetes.interfere = grow
        with pytest.raises(CommandFailed, match="was scaled"):
            await commands.kubernetes_prepare(JSON, "log", 3)
        assert APPROVED not in kubernetes.annotations

    play(script)


def test_shrink_needs_no_api(play, capsys):
    async def script(_world, admin):
        await commands.kubernetes_shrink(JSON, 3)
        assert json.loads(capsys.readouterr().out) == {"decommissioned": [3, 4]}
        assert await staying(admin) == [0, 1, 2]

    play(script)
