"""The admin calls and commands for partition moves, against a simulated cluster of four brokers in two racks."""

from __future__ import annotations

import asyncio
import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
import typer

from logcluster.apps.overview import cluster_checks
from logcluster.broker.metadata import move_watch
from logcluster.broker.requests.admin.moves import ALTER_REASSIGNMENTS, PARTITIONS_PER_MESSAGE_MAX
from logcluster.cli.admin import moves as commands
from logcluster.cli.admin.drain import drain_blockers
from logcluster.cli.command import CommandFailed, report_error
from logcluster.cli.connection import partition_row, topic_row
from logcluster.cli.global_options import Settings
from logcluster.client.admin import moves as move_calls
from logcluster.client.admin.moves import _updated
from logcluster.client.admin.replica_choice import choose_replicas
from logcluster.client.metadata_cache import BrokerFacts, PartitionFacts, TopicFacts
from logcluster.core.controller.move_requests import AlterReassignments
from logcluster.core.replication import move_progress
from logcluster.model.errors import (
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    NoReassignmentInProgress,
    RequestTimedOut,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.node.status.health import partitions_behind
from logcluster.protocols.kafka.admin.reassignments import _parts
from logcluster.wire.gen.logcluster.v1 import admin_pb2
from logcluster_sim.world import World, WorldOptions

VALUE = b"v" * 5_000
SLOW = "10KiB/s"


@pytest.fixture
def play(monkeypatch):
    """Run a script with topic `t`, whose one partition has 500 kB on brokers 0 and 1."""

    def run(script):
        world = World(1, WorldOptions(brokers=4, racks=2))

        async def main():
            await world.start()
            await world.wait(lambda: all(node.is_active for node in world.nodes.values()), timeout_ms=9_000, what="up")
            async with world.connect(world.driver) as client:
                monkeypatch.setattr(commands, "open_client", lambda _settings: nullcontext(client))
                await client.admin.create_topic("t", assignments=[[0, 1]])
                async with client.producer(compression="none") as producer:
                    for _ in range(100):
                        await producer.send("t", VALUE)
                await script(world, client)

        world.run(main)

    return run


def as_json():
    return Settings(output=type(Settings().output)("json"))


def test_a_move_shows_its_plan_and_progress_and_is_no_fault(play, capsys):
    async def script(world, client):
        await commands.partition_move(Settings(), "t", 0, "0,2", SLOW, dry_run=True)
        out, err = capsys.readouterr()
        assert "would move t-0 to 0,2" in out
        assert "KiB" in out
        assert "t-0 will be on fewer racks" in err
        assert await client.admin.list_moves() == []

        await commands.partition_move(Settings(), "t", 0, "0,2", SLOW)
        await world.sleep_ms(12_000)
        capsys.readouterr()
        await commands.partition_moves(as_json())
        (row,) = json.loads(capsys.readouterr().out)
        assert (row["adding"], row["removing"], row["state"], row["stall_reason"]) == ([2], [1], "moving", None)
        assert 50_000 < row["copied_bytes"] < 250_000 < 500_000 < row["total_bytes"] < 520_000
        assert 5_000 < row["rate_bytes_per_second"] < 20_000

        facts = await client.admin.describe_topic("t")
        assert (topic_row(facts)["replication_factor"], topic_row(facts)["under_replicated"]) == (2, 0)
        assert partition_row("t", facts.partitions[0])["moving_to"] == [0, 2]
        assert {check.status for check in cluster_checks.partitions([facts], {"t": 2})} == {cluster_checks.Status.OK}
        assert partitions_behind(world.nodes[2].node.loader.image, 2) == ()
        assert drain_blockers([facts], {"t": 2}, 1).is_free

        await commands.partition_moves(as_json(), "t", 0, throttle="0", wait=True)
        (row,) = json.loads(capsys.readouterr().out)
        assert (row["state"], row["throttle_bytes_per_second"]) == ("completed", 0)
        assert (await client.admin.describe_topic("t")).partitions[0].replicas == (0, 2)

    play(script)


def test_waiting_survives_the_loss_of_the_controller_and_of_the_leader(play, capsys):
    async def script(world, client):
        waiting = asyncio.ensure_future(commands.partition_move(Settings(), "t", 0, "2,3", "100KiB/s", wait=True))
        for victim in ((await client.admin.describe_quorum()).leader_id, 0):
            await world.sleep_ms(1_000)
            world.nodes[victim].keep_down = True
            world.nodes[victim].crash()
            await world.sleep_ms(2_000)
            assert not waiting.done()
            world.nodes[victim].start()
        await waiting
        assert "moved t-0 to 2,3" in capsys.readouterr().out

    play(script)


def test_waiting_tells_how_a_move_ended(play, capsys):
    async def script(world, client):
        admin = client.admin
        for end, text in (
            (lambda: commands.partition_moves(Settings(), cancel=True), "was canceled"),
            (lambda: admin.move_partitions({("t", 0): [3, 1]}), "was replaced"),
            (lambda: admin.delete_topic("t"), "the topic was deleted"),
        ):
            waiting = asyncio.ensure_future(commands.partition_move(Settings(), "t", 0, "2,1", SLOW, wait=True))
            await world.sleep_ms(500)
            await end()
            with pytest.raises(CommandFailed, match=text):
                await waiting
        assert "moved" not in capsys.readouterr().out

    play(script)


def test_an_interrupted_or_expired_wait_leaves_the_move_running(play, capsys):
    async def script(world, client):
        world.nodes[3].keep_down = True
        world.nodes[3].crash()
        await world.sleep_ms(2_000)
        with pytest.raises(RequestTimedOut, match="t-0: broker 3 is offline") as raised:
            await commands.partition_move(Settings(timeout_ms=2_000, has_timeout=True), "t", 0, "0,3", wait=True)
        assert capsys.readouterr().err.count("waiting: t-0: broker 3 is offline") == 1
        report_error(Settings(), raised.value)
        assert "not known whether" not in capsys.readouterr().err
        waiting = asyncio.ensure_future(commands.partition_moves(Settings(), wait=True))
        await world.sleep_ms(500)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert "the move continues in the background" in capsys.readouterr().err
        (move,) = await client.admin.list_moves()
        assert cluster_checks.moves([move]).status is cluster_checks.Status.WARNING
        with pytest.raises(RequestTimedOut, match="broker 3 is offline"):
            await client.admin.wait_for_moves([move], timeout_ms=300)

        # Metadata from before the move does not mean that it was canceled.
        stale = TopicFacts(
            name="t",
            topic_id=move.topic_id,
            partitions=(PartitionFacts(partition=0, leader_id=0, leader_epoch=0, replicas=(0, 1)),),
        )
        assert _updated(move, None, stale) == move

        world.nodes[3].start()
        assert [one.state for one in await client.admin.wait_for_moves([move])] == ["completed"]
        (result,) = await client.admin.cancel_moves([("t", 0)])
        assert isinstance(result.error, NoReassignmentInProgress)

    play(script)


def test_a_throttle_below_the_write_rate_is_reported_once(play, monkeypatch):
    events = []
    monkeypatch.setattr(move_watch, "STALL_REPORT_MS", 2_000)
    monkeypatch.setattr(move_watch, "log", type("Log", (), {"warning": staticmethod(lambda _, **f: events.append(f))}))

    async def script(world, client):
        await client.admin.move_partitions({("t", 0): [0, 3]}, throttle_bytes_per_second=5_120)
        async with client.producer(compression="none") as producer:
            for _ in range(48):
                await producer.send("t", VALUE)
                await world.sleep_ms(250)
        (move,) = await client.admin.list_moves(["t"])
        assert move.stall_reason.startswith("the throttle (5.0 KiB/s) is below the write rate (1")
        assert [event["first"] for event in events] == [["t-0"]]
        watch = world.nodes[0].node.context.hosted.moves
        assert watch.stalled_count == 1
        await client.admin.cancel_moves()
        await world.sleep_ms(2_500)
        assert (watch.stalled_count, watch.remaining_bytes, watch.partitions()) == (0, 0, [])

    play(script)


def test_a_move_without_room_or_with_bad_input_does_not_start(play):
    async def script(world, client):
        space = world.nodes[3].node.logs.space
        space.measure = lambda: None
        space.disk_bytes, space.free_bytes, space.reserve_bytes = 10**9, 400_000, 100_000
        with pytest.raises(CommandFailed, match=r"broker 3 needs 49\d\.\d KiB .* only 293.0 KiB"):
            await commands.partition_move(Settings(), "t", 0, "0,3")
        with pytest.raises(InvalidReplicaAssignment, match="unknown broker 9"):
            await commands.partition_move(Settings(), "t", 0, "0,9")
        with pytest.raises(InvalidRequest, match="broker ID"):
            await commands.partition_move(Settings(), "t", 0, "0,99999999999")
        for to, throttle in (("", None), ("0;2", None), ("0,2", "fast"), ("0,2", "50"), ("0,2", "0.1")):
            with pytest.raises(typer.BadParameter):
                await commands.partition_move(Settings(), "t", 0, to, throttle)
        assert (await client.admin.describe_topic("t")).partitions[0].partition_epoch == 0

    play(script)


def test_the_replication_factor_goes_down_and_up_with_notes_on_the_minimum(play, capsys):
    async def script(world, client):
        async def change(replicas):
            await commands.change_replication_factor(Settings(), "t", replicas, {}, rate=None, wait=True, dry_run=False)
            return capsys.readouterr(), (await client.admin.describe_topic("t")).partitions[0]

        output, partition = await change(1)
        assert "drops from 2 to 1" in output.err
        assert partition.replicas == (0,)
        output, partition = await change(3)
        assert "rises from 1 to 2" in output.err
        assert (partition.leader_id, len(partition.in_sync_replicas)) == (0, 3)
        assert "is already 3" in (await change(3))[0].out

    play(script)


def choose(factor, *partitions, racks="aabb", **changes):
    brokers = [
        replace(
            BrokerFacts(broker_id=number, host="h", grpc_port=1, lane_port=2, rack=rack),
            **changes.get(f"b{number}", {}),
        )
        for number, rack in enumerate(racks)
    ]
    facts = tuple(
        PartitionFacts(
            partition=index, leader_id=in_sync[0], leader_epoch=0, replicas=replicas, in_sync_replicas=in_sync
        )
        for index, (replicas, in_sync) in enumerate(partitions)
    )
    topic = TopicFacts(name="t", topic_id=b"t", partitions=facts)
    return list(choose_replicas(topic, factor, brokers=brokers, topics=[topic]).values())


def test_new_replicas_are_spread_over_racks_machines_and_brokers():
    alone = ((0,), (0,))
    assert choose(2, alone, alone) == [(0, 2), (0, 3)]
    assert choose(2, alone, racks="aaaa", b0={"machine": "m"}, b1={"machine": "m"}) == [(0, 2)]
    assert choose(2, alone, b2={"state": "fenced"}, b3={"is_disk_full": True}) == [(0, 1)]
    assert choose(2, alone, b2={"is_decommissioning": True}) == [(0, 3)]
    for factor in (0, 4):
        with pytest.raises(InvalidReplicationFactor):
            choose(factor, alone, b3={"is_disk_full": True})


def test_the_leader_and_the_in_sync_replicas_are_removed_last():
    assert choose(1, ((0, 1, 2), (2, 0, 1))) == [(2,)]
    assert choose(2, ((0, 1, 2), (0, 1))) == [(0, 1)]
    assert choose(2, ((0, 1, 2), (0, 1, 2))) == [(0, 2)]


def test_a_large_change_is_sent_in_parts_that_a_broker_accepts():
    count, sent = PARTITIONS_PER_MESSAGE_MAX + 1, []

    async def ask(_method, request):
        sent.extend(ALTER_REASSIGNMENTS.codec.read_request(request).partitions)
        return admin_pb2.AlterReassignmentsResponse()

    targets = {("t", index): [1] for index in range(count)}
    asyncio.run(move_calls.move(SimpleNamespace(ask=ask), targets, None, validate_only=False))
    assert [item.partition for item in sent] == list(range(count))
    whole = AlterReassignments(partitions=tuple(sent))
    assert [item for part in _parts(whole) for item in part.partitions] == sent
    assert max(len(part.partitions) for part in _parts(whole)) <= PARTITIONS_PER_MESSAGE_MAX
    with pytest.raises(InvalidRequest, match="at most 10000"):
        ALTER_REASSIGNMENTS.codec.read_request(ALTER_REASSIGNMENTS.codec.write_request(whole))


def test_a_wait_that_is_not_permitted_starts_nothing_or_says_that_the_move_continues(play, monkeypatch, capsys):
    async def refuse(*_arguments):
        raise TopicAuthorizationFailed()

    async def script(_world, client):
        with monkeypatch.context() as patch, pytest.raises(TopicAuthorizationFailed):
            patch.setattr(type(client.admin), "describe_topic", refuse)
            await commands.partition_move(Settings(), "t", 0, "0,2", SLOW, wait=True)
        assert await client.admin.list_moves() == []
        assert (await client.admin.describe_topic("t")).partitions[0].replicas == (0, 1)

        monkeypatch.setattr(type(client.admin), "describe_moves", refuse)
        with pytest.raises(TopicAuthorizationFailed):
            await commands.partition_move(Settings(), "t", 0, "0,2", SLOW, wait=True)
        assert "the move continues in the background" in capsys.readouterr().err

    play(script)


def test_canceling_a_move_of_the_balancer_says_how_to_resume(play, capsys):
    async def script(world, client):
        with pytest.raises(UnknownTopicOrPartition) as raised:
            await commands.partition_moves(Settings(), "typo", cancel=True)
        assert "topic ls" in raised.value.hint

        await client.admin.decommission_broker(1, throttle_bytes_per_second=1_024)
        await world.sleep_ms(1_000)
        await commands.partition_moves(Settings(), cancel=True)
        assert "paused; to resume, run `logcluster broker decommission ID`" in capsys.readouterr().err
        assert (await client.admin.describe_balance()).paused == ("decommission",)

    play(script)


def test_a_throttle_that_delays_a_large_batch_is_named(play, monkeypatch):
    monkeypatch.setattr(move_progress, "IDLE_MS_MAX", 1_000)
    monkeypatch.setattr(move_progress, "WARM_UP_MS", 1_000)

    async def script(world, client):
        await client.admin.create_topic("large", assignments=[[0]])
        async with client.producer(compression="none") as producer:
            await producer.send("large", VALUE * 20)
        await client.admin.move_partitions({("large", 0): [2]}, throttle_bytes_per_second=1_024)
        await world.sleep_ms(4_000)
        (move,) = await client.admin.list_moves()
        assert move.stall_reason.startswith("nothing was copied for ")
        assert "the throttle (1.0 KiB/s)" in move.stall_reason

    play(script)
