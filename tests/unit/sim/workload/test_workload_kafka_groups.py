"""Members of classic groups on simulated clusters: they share the work, take turns with ours, and notice zombies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
from support.sim import backups

from logcluster.core.coordinators.groups import offsets
from logcluster_sim.check.history import Recorder
from logcluster_sim.scenarios.power import LOSSES
from logcluster_sim.workload import Workload, WorkloadOptions
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.group_turns import Generations, GroupTurns
from logcluster_sim.workload.kafka.grouping import KafkaGroupActor
from logcluster_sim.workload.kafka.member import Member
from logcluster_sim.workload.kafka.options import KafkaMemberOptions, KafkaOptions, KafkaProducerOptions
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.options import TopicOptions
from logcluster_sim.world import World, WorldOptions

TOPIC = TopicOptions(name="topic-0", partitions=3, is_read_by_group=True, config={"segment.ms": "100"})
PRODUCER = KafkaProducerOptions(name="kafka-producer-0", interval_ms=40)
MEMBERS = tuple(KafkaMemberOptions(name=f"kafka-member-{number}", session_timeout_ms=1_000) for number in range(2))

Step = Callable[[World, Workload], Awaitable[None]]


def run(
    options: KafkaOptions,
    *,
    seed: int = 1,
    duration_ms: int = 2_000,
    then: Step | None = None,
    topics: tuple[TopicOptions, ...] = (TOPIC,),
) -> Workload:
    """A run without faults but those of `then`, after which the group goes on to its end."""
    world = World(seed, WorldOptions(serves_kafka=True))
    recorder = Recorder(lambda: int(world.loop.time() * 1e9))
    workload = Workload(world, WorkloadOptions(topics=topics, producers=(), consumers=(), kafka=options), recorder)

    async def main() -> None:
        await world.start()
        await workload.prepare()
        await workload.start()
        await world.sleep_ms(duration_ms)
        if then is not None:
            await then(world, workload)
        workload.ledger.findings += await workload.catch_up_groups()
        await workload.stop()

    world.run(main)
    return workload


def names(workload: Workload) -> set[str]:
    return {finding.name for finding in workload.findings}


async def pause_members(world: World, workload: Workload) -> None:
    """Each stands still until the others have gone on without it."""
    for _ in range(2):
        for member in MEMBERS:
            process = workload.client_process(member.name)
            assert process is not None
            process.pause()
            await world.sleep_ms(2_500)
            process.resume()
            await world.sleep_ms(700)


def test_members_share_the_work_and_leave_nothing_out() -> None:
    workload = run(KafkaOptions(producers=(PRODUCER,), members=MEMBERS))
    assert workload.findings == []
    assert workload.statistics["kafka-commit.ok"] > 10
    assert workload.statistics["kafka-group-read.ok"] > 10


@pytest.mark.parametrize(("age", "is_replaced"), [("new", False), ("new", True), ("old", True)])
def test_the_leader_rejoins_when_partitions_are_added(age: str, is_replaced: bool) -> None:
    """The successor of a static leader joins without a rebalance, and an old version does not learn that it leads."""

    async def script(world: World, client) -> None:
        async def join() -> Member:
            bootstrap, rng = [world.nodes[0].kafka_endpoint], world.stream("kafka")
            cluster = Cluster(world.driver, bootstrap, client_id="kafka", age=age, rng=rng, on_fault=pytest.fail)
            timeouts = {"session_timeout_ms": 30_000, "rebalance_timeout_ms": 1_000}
            member = Member(cluster, "g", ["t"], instance_id="static", protocols=["range"], **timeouts)
            await member.join(lambda: True)
            return member

        await client.admin.create_topic("t", partitions=1)
        member = await join()
        await client.admin.create_partitions("t", 2)
        if is_replaced:
            member = await join()
        assert member.assignment == [("t", 0)]
        world.driver.spawn(member.watch_partitions(), name="metadata")
        await world.wait(lambda: member.must_join, timeout_ms=2_000, what="the leader wants to rejoin")
        await member.join(lambda: True)
        await world.sleep_ms(2_000)
        assert (member.assignment, member.must_join) == ([("t", 0), ("t", 1)], False)

    backups.play(script, serves_kafka=True)


def test_members_of_both_kinds_take_turns_in_one_group() -> None:
    workload = run(
        KafkaOptions(producers=(PRODUCER,), members=MEMBERS, own_members=2, turn_ms=1_500), duration_ms=6_000
    )
    assert workload.findings == []
    assert workload.statistics["kafka-commit.ok"] > 0
    assert workload.statistics["group-read.ok"] > 0


@pytest.mark.long
def test_a_commit_of_somebody_who_stood_still_is_noticed_if_it_is_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    options = KafkaOptions(producers=(PRODUCER,), members=MEMBERS)
    assert names(run(options, then=pause_members)) == set()
    monkeypatch.setattr(offsets, "check_committer", lambda *_args: None)
    assert "commit-went-back" in names(run(options, then=pause_members))


@pytest.mark.medium
def test_a_member_resets_its_offset_in_a_topic_that_has_lost_records(monkeypatch: pytest.MonkeyPatch) -> None:
    async def lose_power(world: World, workload: Workload) -> None:
        for node in world.nodes.values():
            with monkeypatch.context() as during:
                during.setattr(node, "_disk_rng", LOSSES["all"]())
                node.crash(power_loss=True)
        workload.excuse(power_loss=True, disk_damage=False)
        ledger = workload.ledger
        keys = [key for key in ledger.usable_keys() if key.topic.name == TOPIC.name]
        monkeypatch.setattr(ledger, "usable_keys", lambda: keys)  # the other logs stay shorter than the offsets
        await world.sleep_ms(5_000)

    lazy = TopicOptions(
        name="topic-1", partitions=3, is_read_by_group=True, is_durable=False, config={"flush.mode": "async"}
    )
    workload = run(KafkaOptions(producers=(PRODUCER,), members=MEMBERS[:1]), then=lose_power, topics=(TOPIC, lazy))
    assert workload.findings == []


def test_one_of_those_with_the_same_instance_id_goes_on_to_the_end() -> None:
    """They would drive each other out for ever, and the group would never have read everything."""
    rivals = tuple(KafkaMemberOptions(name=f"kafka-member-{number}", instance_id="desk-1") for number in range(3))
    workload = run(KafkaOptions(producers=(PRODUCER,), members=rivals))
    assert workload.findings == []
    actors = workload._actors.values()
    assert [actor.name for actor in actors if isinstance(actor, KafkaGroupActor) and actor.is_hurrying] == [
        "kafka-member-0"
    ]


def test_two_readers_of_one_generation_are_a_finding() -> None:
    ledger = Ledger(Recorder(lambda: 0))
    generations = Generations("orders", ledger)
    generations.note(1, "a", [("topic-0", 0)])
    generations.note(2, "b", [("topic-0", 0)])
    assert ledger.findings == []
    generations.note(2, "c", [("topic-0", 1), ("topic-0", 0)])
    assert [finding.name for finding in ledger.findings] == ["double-ownership"]


def test_whoever_has_the_group_at_the_end_keeps_it() -> None:
    now_ms = 0
    turns = GroupTurns(lambda: now_ms, 100, is_shared=True)
    assert turns.is_kafkas()
    assert not turns.is_ours()
    now_ms = 150
    assert turns.is_ours()
    turns.end()
    now_ms = 250
    assert turns.is_ours()
