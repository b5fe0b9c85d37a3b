"""Whole nodes: voters are added and removed by command, and one that lost its disk returns by itself."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from logcluster.client.client import Client
from logcluster.core.raft.messages import NO_DIRECTORY
from logcluster.model.errors import InvalidRequest, NotFound
from logcluster.storage.checkpoints import IDENTITY_FILES
from logcluster.storage.raft_store import RaftStore
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.findings import Finding
from logcluster_sim.invariants import Invariants
from logcluster_sim.log_capture import captured
from logcluster_sim.simulated_node import DiskCopy, SimulatedNode
from logcluster_sim.world import World, WorldOptions

Main = Callable[[World], Coroutine[Any, Any, None]]


def run(main: Main, *, seed: int = 1, **options: Any) -> None:
    world = World(seed, WorldOptions(**options))
    findings: list[Finding] = []
    world.observers.append(Invariants(world, on_finding=findings.append))
    world.run(lambda: main(world))
    assert not findings


async def ask(world: World, question: Callable[[Client], Awaitable[Any]], *, timeout_ms: int = 60_000) -> Any:
    """Have a client of its own ask the cluster."""
    process = world.process("client")

    async def connect_and_ask() -> Any:
        async with world.connect(process) as client:
            return await question(client)

    task = process.spawn(connect_and_ask(), name="ask")
    await world.wait(task.done, timeout_ms=timeout_ms, what="an answer")
    return task.result()


async def can_change_metadata(world: World, topic: str) -> None:
    await ask(world, lambda client: client.admin.create_topic(topic, partitions=1, replication_factor=1))


def down(world: World, node_id: int) -> None:
    world.nodes[node_id].keep_down = True
    world.nodes[node_id].crash(power_loss=True)
    world.nodes[node_id].keep_down = True


def lose_disk(world: World, node_id: int) -> None:
    down(world, node_id)
    world.nodes[node_id].wipe()
    world.nodes[node_id].start()


async def until_whole(world: World) -> None:
    """Wait until every node is ready and votes with the disk that it has."""

    def is_whole() -> bool:
        is_ready = all(machine.is_active and not reasons(world, node_id) for node_id, machine in world.nodes.items())
        return is_ready and not ClusterView(world).voters_without_vote()

    await world.wait(is_whole, timeout_ms=30_000, what="every node is ready")


async def write(world: World, topic: str, replicas: list[int]) -> None:
    async def create_and_send(client: Client) -> None:
        await client.admin.create_topic(topic, assignments=[replicas])
        async with client.producer() as producer:
            await producer.send(topic, b"kept")

    await ask(world, create_and_send)


async def assert_kept(world: World, *topics: str) -> None:
    async def read(client: Client) -> None:
        for topic in topics:
            async with client.consumer(topic, start="earliest", until="end") as consumer:
                assert [record.value async for record in consumer] == [b"kept"]

    await ask(world, read)


async def started_with_records(world: World) -> None:
    await world.start()
    await write(world, "orders", [0, 1, 2])
    await write(world, "single", [1])


def exchange_volume(world: World, node_id: int, volume: DiskCopy | None = None) -> DiskCopy:
    """Restart a node on another volume, by default an empty one, and return the one that it had."""
    machine = world.nodes[node_id]
    down(world, node_id)
    former = machine.copy_disk()
    if volume is None:
        machine.wipe()
    else:
        machine.restore_disk(volume, with_quorum=True)
    machine.start()
    return former


def damage_identity(machine: SimulatedNode) -> None:
    for name in IDENTITY_FILES:
        machine.disk.flip_bit(f"/data/{name}", 200)


def reasons(world: World, node_id: int) -> str:
    node = world.nodes[node_id].node
    return "" if node is None or not node.is_started else "; ".join(node.observer.facts().reasons)


def leader_of(world: World) -> int:
    return next(
        node_id
        for node_id, machine in world.nodes.items()
        if machine.node is not None and machine.node.raft is not None and machine.node.raft.is_leader
    )


@pytest.mark.parametrize("seed", range(3))
def test_a_voter_without_its_disk_is_replaced_and_another_may_fail(seed: int) -> None:
    async def main(world: World) -> None:
        await world.start()
        lost = (leader_of(world) + seed) % 3  # With seed 0 it is the leader.
        lose_disk(world, lost)
        await until_whole(world)
        assert await ask(world, lambda client: client.admin.replace_voter(lost)), "there is nothing to do"
        down(world, (lost + 1) % 3)
        await can_change_metadata(world, "orders")
        world.nodes[lost].crash()
        await world.wait(lambda: world.nodes[lost].is_active, timeout_ms=20_000, what="it starts as voter")
        await can_change_metadata(world, "payments")

    run(main, seed=seed)


@pytest.mark.parametrize("seed", range(3))
def test_the_command_waits_for_the_replacement(seed: int) -> None:
    async def main(world: World) -> None:
        await world.start()
        lose_disk(world, seed)
        await world.wait(lambda: world.nodes[seed].state == "running", timeout_ms=5_000, what="it runs", poll_ms=1)
        assert await ask(world, lambda client: client.admin.replace_voter(seed))
        assert not ClusterView(world).voters_without_vote()

    run(main, seed=seed)


@pytest.mark.parametrize("seed", range(4))
def test_the_next_controller_finishes_a_replacement(seed: int) -> None:
    async def main(world: World) -> None:
        await world.start()
        leader = world.nodes[leader_of(world)]
        raft = leader.node.raft
        lose_disk(world, (leader.node_id + 1) % 3)

        def is_half_done() -> bool:
            return any(voter.directory_id == NO_DIRECTORY for voter in raft.voters)

        await world.wait(is_half_done, timeout_ms=20_000, what="the lost disk is out", poll_ms=1)
        leader.crash(power_loss=True)
        await until_whole(world)

    run(main, seed=seed)


def test_a_removed_voter_does_not_return_with_an_empty_disk() -> None:
    async def main(world: World) -> None:
        await world.start()
        await ask(world, lambda client: client.admin.remove_voter(2))
        lose_disk(world, 2)
        await world.sleep_ms(10_000)
        assert [voter.node_id for voter in world.nodes[leader_of(world)].node.raft.voters] == [0, 1]
        assert "cluster quorum add 2" in reasons(world, 2)

    run(main)


@pytest.mark.parametrize(
    ("damage", "kept"),
    [
        (lambda machine: machine.damage_store("quorum"), "quorum.damaged-0"),
        (lambda machine: machine.stores.pop("quorum"), None),
        (lambda machine: (damage_identity(machine), machine.damage_store("quorum")), "identity.json.damaged-0"),
    ],
    ids=["damaged store", "removed store", "damaged identity"],
)
def test_a_damaged_node_returns_as_a_new_voter_with_its_logs(damage, kept: str | None) -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        machine = world.nodes[1]
        former_id = machine.node.context.quorum.directory_id
        down(world, 1)
        damage(machine)
        machine.start()
        await until_whole(world)
        assert machine.node.context.quorum.directory_id != former_id, "it has forgotten its votes"
        assert kept is None or machine.disk.exists(f"/data/{kept}")
        down(world, 0)
        await can_change_metadata(world, "payments")
        await assert_kept(world, "orders", "single")

    run(main)


def test_a_damaged_majority_changes_nothing_and_says_what_to_do() -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        stores = {node_id: world.nodes[node_id].store for node_id in (0, 1)}
        for node_id in stores:
            down(world, node_id)
            world.nodes[node_id].damage_store("quorum")
        await world.sleep_ms(2_000)
        with captured(world) as log:
            for node_id in stores:
                world.nodes[node_id].start()
            await world.sleep_ms(20_000)
        assert sum("damaged_node_waits" in line and "docs/recovery.md" in line for line in log.lines) == 2
        assert not any(".damaged-" in name for machine in world.nodes.values() for name in machine.disk.list("/data"))
        # One of the faults passes, and that is enough for both nodes.
        world.nodes[0].stores["quorum"] = stores[0]
        world.nodes[0].disk.remove_tree("/data/quorum")
        await until_whole(world)
        await assert_kept(world, "orders", "single")

    run(main)


@pytest.mark.parametrize("wiped", [(), (0, 2)])
def test_nodes_with_logs_but_no_metadata_found_no_new_cluster(wiped: tuple[int, ...]) -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        for node_id, machine in world.nodes.items():
            down(world, node_id)
            machine.wipe() if node_id in wiped else machine.stores.pop("quorum")
        for machine in world.nodes.values():
            machine.start()
        await world.sleep_ms(10_000)
        for node_id, machine in world.nodes.items():
            assert (machine.node.raft.term, machine.node.raft.voters) == (0, ())
            assert "docs/recovery.md" in reasons(world, node_id)

    run(main)


def test_an_only_voter_without_its_store_does_not_start() -> None:
    async def main(world: World) -> None:
        await world.start()
        await write(world, "orders", [0])
        machine = world.nodes[0]
        down(world, 0)
        machine.stores.pop("quorum")
        machine.start()
        await world.wait(lambda: machine.last_failure is not None, timeout_ms=5_000, what="it stops", poll_ms=1)
        assert "whose only voter was this node" in machine.last_failure.message

    run(main, brokers=1)


def test_an_empty_volume_that_is_mounted_by_mistake_costs_nothing() -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        right = exchange_volume(world, 1)
        await until_whole(world)
        await write(world, "payments", [1, 2, 0])
        exchange_volume(world, 1, right)
        await until_whole(world)
        down(world, 0)
        await assert_kept(world, "orders", "single", "payments")

    run(main)


async def restart_brokers_on_empty_volumes(world: World) -> dict[int, DiskCopy]:
    """Broker 1 falls behind, and then those with the last record start on empty volumes. Returns their own."""
    await world.start()

    async def send(client: Client) -> None:
        await client.admin.create_topic("orders", assignments=[[1, 2, 3]])
        async with client.producer() as producer:
            await producer.send("orders", b"first")
            down(world, 1)
            await producer.send("orders", b"last")

    await ask(world, send)
    for node_id in (2, 3):
        down(world, node_id)
    right = {node_id: exchange_volume(world, node_id) for node_id in (2, 3)}
    world.nodes[1].start()
    await world.sleep_ms(40_000)
    assert ClusterView(world).image().topic_by_name("orders").partitions[0].leader_id is None
    return right


async def read_orders(client: Client) -> list[bytes]:
    async with client.consumer("orders", start="earliest", until="end") as consumer:
        return [record.value async for record in consumer]


def test_outdated_volumes_are_not_elected_although_every_replica_has_records() -> None:
    async def send(client: Client, value: bytes) -> None:
        async with client.producer() as producer:
            await producer.send("orders", value)

    def exchange_both(world: World, volumes: dict[int, DiskCopy]) -> dict[int, DiskCopy]:
        for node_id in volumes:
            down(world, node_id)
        return {node_id: exchange_volume(world, node_id, volume) for node_id, volume in volumes.items()}

    async def main(world: World) -> None:
        await world.start()
        await write(world, "orders", [1, 2, 3])
        outdated = {}
        for node_id in (2, 3):
            outdated[node_id] = exchange_volume(world, node_id)
            await world.sleep_ms(10_000)
        down(world, 1)
        await ask(world, lambda client: send(client, b"last"))
        complete = exchange_both(world, outdated)
        world.nodes[1].start()
        await world.sleep_ms(40_000)
        assert ClusterView(world).image().topic_by_name("orders").partitions[0].leader_id is None
        exchange_both(world, complete)
        await world.sleep_ms(5_000)
        await ask(world, lambda client: client.admin.elect_leaders([("orders", 0)], unclean=True))
        assert await ask(world, read_orders) == [b"kept", b"last"]

    run(main, brokers=4, voters=1)


def test_an_unclean_election_takes_the_best_log() -> None:
    async def main(world: World) -> None:
        exchange_volume(world, 3, (await restart_brokers_on_empty_volumes(world))[3])
        await world.sleep_ms(5_000)
        await ask(world, lambda client: client.admin.elect_leaders([("orders", 0)], unclean=True))
        assert await ask(world, read_orders) == [b"first", b"last"]

    run(main, brokers=4, voters=1)


def test_voters_that_return_to_replaced_disks_together_say_what_to_do() -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        right = {}
        for node_id in (0, 1):
            right[node_id] = exchange_volume(world, node_id)
            await until_whole(world)
        down(world, 0)
        down(world, 1)
        newer = {node_id: exchange_volume(world, node_id, right[node_id]) for node_id in (0, 1)}
        await world.sleep_ms(5_000)
        assert "the disks that they last voted with" in reasons(world, 2)
        own = exchange_volume(world, 0, newer[0])
        await until_whole(world)
        exchange_volume(world, 0, own)
        await until_whole(world)
        await assert_kept(world, "orders", "single")

    run(main)


def test_a_cluster_on_wrong_volumes_does_not_overwrite_a_right_one() -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        right = [exchange_volume(world, node_id) for node_id in range(3)]
        await until_whole(world)
        await write(world, "other", [0, 1, 2])
        stored = RaftStore(right[0].stores["quorum"]).load()
        exchange_volume(world, 0, right[0])
        await world.sleep_ms(10_000)
        assert RaftStore(world.nodes[0].store).load() == stored
        with pytest.raises(InvalidRequest, match="may be another cluster's"):
            await ask(world, lambda client: client.admin.replace_voter(0))
        assert not world.nodes[0].node.loader.image.is_loaded
        for node_id in (1, 2):
            exchange_volume(world, node_id, right[node_id])
            await world.sleep_ms(5_000)
        await until_whole(world)
        await assert_kept(world, "orders", "single")
        assert not any(machine.last_failure for machine in world.nodes.values())

    world = World(1)  # without the invariants, which follow one history
    world.run(lambda: main(world))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_broker_waits_for_its_own_cluster_while_the_voter_is_on_a_wrong_volume(is_restarted: bool) -> None:
    async def main(world: World) -> None:
        await started_with_records(world)
        if is_restarted:
            down(world, 1)
        with captured(world) as log:
            right = exchange_volume(world, 0)
            if is_restarted:
                world.nodes[1].start()
            await world.sleep_ms(25_000)
        assert list(world.nodes[0].node.loader.image.brokers) == [0]
        assert any("bootstrapped separately" in line for line in log.lines)
        exchange_volume(world, 0, right)
        await until_whole(world)
        await assert_kept(world, "orders", "single")
        assert not any(machine.last_failure for machine in world.nodes.values())

    world = World(1, WorldOptions(brokers=3, voters=1))
    world.run(lambda: main(world))


def test_a_new_node_is_added_and_an_old_one_removed() -> None:
    """Only the new one knows of itself: the others learn its address, and keep it over restarts."""

    async def main(world: World) -> None:
        for node_id in range(3):
            world.nodes[node_id].start()
        await world.wait(
            lambda: all(world.nodes[node_id].is_active for node_id in range(3)), timeout_ms=20_000, what="a cluster"
        )
        world.nodes[3].start()
        await world.wait(lambda: "cluster quorum add 3" in reasons(world, 3), timeout_ms=10_000, what="it waits")
        assert await ask(world, lambda client: client.admin.add_voter(3))
        leaving = leader_of(world)
        await ask(world, lambda client: client.admin.remove_voter(leaving))
        with pytest.raises(NotFound, match="is not a voter"):
            await ask(world, lambda client: client.admin.remove_voter(leaving))
        for node_id in range(4):
            world.nodes[node_id].crash(power_loss=True)
        await world.wait(
            lambda: all(machine.is_active for machine in world.nodes.values()), timeout_ms=60_000, what="all are back"
        )
        await world.wait(lambda: not reasons(world, leaving), timeout_ms=10_000, what="it is a good broker")
        described = await ask(world, lambda client: client.admin.describe_quorum())
        assert [voter.node_id for voter in described.voters] == [node_id for node_id in range(4) if node_id != leaving]
        stayed = next(node_id for node_id in range(3) if node_id != leaving)
        down(world, stayed)
        await can_change_metadata(world, "orders")
        term = described.term
        await world.sleep_ms(10_000)
        after = await ask(world, lambda client: client.admin.describe_quorum())
        assert after.term <= term + 1, "whoever was removed begins no elections"

    run(main, brokers=4, late_nodes=1)


def test_what_makes_no_sense_is_refused_with_the_next_step() -> None:
    async def main(world: World) -> None:
        await world.start()
        for change, error, words in (
            (lambda client: client.admin.remove_voter(7), NotFound, "node 7 is not a voter"),
            (lambda client: client.admin.replace_voter(7), NotFound, "node 7 is not a voter"),
            (lambda client: client.admin.add_voter(7), NotFound, "address of node 7 is unknown"),
            (lambda client: client.admin.add_voter(7, address="node-2:7071"), InvalidRequest, "is node 2"),
            (lambda client: client.admin.replace_voter(2, address="node-1:7071"), InvalidRequest, "`quorum.voters`"),
            (lambda client: client.admin.add_voter(7, address="nowhere"), InvalidRequest, "not HOST:PORT"),
            (lambda client: client.admin.add_voter(-1), InvalidRequest, "the node id must be from 0 to"),
        ):
            with pytest.raises(error, match=words) as caught:
                await ask(world, change)
            assert caught.value.hint or words.startswith("the node id")
        down(world, 2)
        await world.sleep_ms(2_000)
        with pytest.raises(InvalidRequest, match="a majority of the voters would not be reachable"):
            await ask(world, lambda client: client.admin.remove_voter(1))
        with pytest.raises(InvalidRequest, match="node 2 does not respond"):
            await ask(world, lambda client: client.admin.replace_voter(2))
        await ask(world, lambda client: client.admin.remove_voter(2))

    run(main)
