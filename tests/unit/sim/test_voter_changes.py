"""Whole nodes: the command replaces a voter that lost its disk, and the quorum can do without another one again."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from logcluster.client.client import Client
from logcluster.model.errors import InvalidRequest, NotFound
from logcluster.sim.findings import Finding
from logcluster.sim.invariants import Invariants
from logcluster.sim.world import World, WorldOptions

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


async def lose_disk(world: World, node_id: int) -> None:
    """The node comes back on an empty disk, and says that it waits."""
    down(world, node_id)
    world.nodes[node_id].wipe()
    world.nodes[node_id].start()
    command = f"`logcluster cluster quorum replace {node_id}`"
    await world.wait(lambda: command in reasons(world, node_id), timeout_ms=10_000, what="it says what it waits for")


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
        await lose_disk(world, lost)
        described = await ask(world, lambda client: client.admin.describe_quorum())
        assert [voter.node_id for voter in described.voters if voter.disk_lost] == [lost]
        assert await ask(world, lambda client: client.admin.replace_voter(lost))
        await world.wait(lambda: not reasons(world, lost), timeout_ms=20_000, what="it is ready")
        assert await ask(world, lambda client: client.admin.replace_voter(lost)), "again: there is nothing to do"
        down(world, (lost + 1) % 3)
        await can_change_metadata(world, "orders")
        world.nodes[lost].crash()
        await world.wait(lambda: world.nodes[lost].is_active, timeout_ms=20_000, what="it starts as voter")
        await can_change_metadata(world, "payments")

    run(main, seed=seed)


@pytest.mark.parametrize("seed", range(4))
def test_the_same_command_finishes_what_a_fallen_controller_began(seed: int) -> None:
    async def main(world: World) -> None:
        await world.start()
        lost = (leader_of(world) + 1) % 3
        await lose_disk(world, lost)
        begun = world.driver.spawn(ask(world, lambda client: client.admin.replace_voter(lost)), name="replace")
        leading = world.nodes[leader_of(world)].node
        assert leading is not None
        assert leading.raft is not None
        raft = leading.raft
        await world.wait(lambda: len(raft.voters) == 2, timeout_ms=20_000, what="the lost disk is out", poll_ms=1)
        world.nodes[leader_of(world)].crash(power_loss=True)
        await world.wait(begun.done, timeout_ms=60_000, what="the client goes on by itself")
        assert begun.result()
        described = await ask(world, lambda client: client.admin.describe_quorum())
        assert [voter.node_id for voter in described.voters] == [0, 1, 2]
        assert not any(voter.disk_lost for voter in described.voters)

    run(main, seed=seed)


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
