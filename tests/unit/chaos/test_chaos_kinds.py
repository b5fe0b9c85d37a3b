"""Kinds of faults, on a target that only writes down what it is asked: each strikes whom it should, and is undone."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from chaos.interfaces import CLIENTS, FaultFailed, Target
from chaos.kinds import KINDS, ActiveFault
from chaos.object_store.run_store import RunStore
from chaos.processes import ClientProcesses
from chaos.roles import ROLES, ClusterState


class FakeTarget:
    """Three brokers; every call is noted."""

    def __init__(self) -> None:
        self.broker_ids: Sequence[int] = [0, 1, 2]
        self.down: set[int] = set()
        self.paused: set[int] = set()
        self.cuts: set[tuple[Any, Any]] = set()
        self.calls: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []

    def is_running(self, broker_id: int) -> bool:
        return broker_id not in self.down

    def __getattr__(self, name: str) -> Any:
        async def call(*arguments: Any, **options: Any) -> str:
            self.calls.append((name, arguments, options))
            if name in ("kill", "terminate"):
                self.down.add(arguments[0])
            elif name == "power_loss":
                self.down |= set(arguments[0])
            elif name == "start_broker":
                self.down.discard(arguments[0])
            elif name in ("pause", "resume"):
                (self.paused.add if name == "pause" else self.paused.discard)(arguments[0])
            elif name == "cut":
                self.cuts.add(arguments)
            elif name == "heal_links":
                self.cuts.clear()
            return "a bit was flipped"

        return call

    def named(self, name: str) -> list[tuple[Any, ...]]:
        return [arguments for called, arguments, _ in self.calls if called == name]


class FakeClients:
    def __init__(self) -> None:
        self.commands: list[tuple[str, ...]] = []

    async def kill(self, rng: random.Random, count: int) -> list[str]:
        return ["append-0"] * count

    def pause(self, rng: random.Random, count: int) -> list[str]:
        return ["append-0"]

    async def resume(self, names: Sequence[str]) -> None:
        assert names == ["append-0"]

    async def run_command(self, *words: str, timeout_s: float) -> None:
        self.commands.append(words)


class FakeStandby:
    """Its follower counts as a broker of the target, so that a fault must start it again."""

    def __init__(self, target: FakeTarget) -> None:
        self.target = target

    async def catch_up(self) -> None: ...

    async def kill_follower(self) -> None:
        await self.target.kill(-1)

    async def start_follower(self) -> None:
        await self.target.start_broker(-1)


async def strike(kind: str, brokers: Sequence[int], target: FakeTarget, **options: Any) -> ActiveFault:
    made = ActiveFault(
        cast("Target", target),
        cast("ClientProcesses", FakeClients()),
        brokers,
        {**KINDS[kind].options, "pause_s": 0.0, **options},
        random.Random(1),
        cast("Any", FakeStandby(target)),
        RunStore(cast("Any", Mock(failed_count=0))),
    )
    assert await KINDS[kind].begin(made)
    return made


@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"move"}))  # moved partitions stay where they are
async def test_every_kind_is_undone(kind: str) -> None:
    target = FakeTarget()
    made = await strike(kind, [1], target)
    for undo in made.undo:
        await undo()
    assert not target.down and not target.paused and not target.cuts
    slowed = [options["delay_ms"] for name, _, options in target.calls if name == "slow_disk"]
    assert not slowed or slowed[-1] == 0
    jumps = [options["by_ms"] for name, _, options in target.calls if name == "jump_clock"]
    assert sum(jumps) == 0


async def test_a_cut_link_between_non_controllers_spares_the_controller() -> None:
    target = FakeTarget()
    state = ClusterState(broker_ids=[0, 1, 2], running=[0, 1, 2], controller_id=1)
    await strike("cut-link", ROLES["not-controller-pair"](state, random.Random(1)), target)
    assert target.cuts == {(0, 2), (2, 0)}


@pytest.mark.parametrize(("lane_only", "outbound"), [(True, []), (False, [(1, 0), (1, 2)])])
async def test_only_a_port_firewall_spares_outbound_links(lane_only: bool, outbound: list[tuple[int, int]]) -> None:
    target = FakeTarget()
    await strike("firewall", [1], target, lane_only=lane_only)
    assert target.named("add_filter")[0][0].links == [(0, 1), (2, 1), *outbound]


async def test_a_firewall_that_stopped_no_packet_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    target = FakeTarget()
    monkeypatch.setattr(target, "remove_filter", AsyncMock(return_value=0))
    made = await strike("firewall", [1], target)
    with pytest.raises(FaultFailed, match="no effect"):
        await made.undo[0]()


async def test_a_wiped_broker_is_only_started_again() -> None:
    target = FakeTarget()
    made = await strike("wipe", [2], target)
    assert target.named("wipe") == [(2,)]
    assert target.down == {2}
    for undo in made.undo:
        await undo()
    assert not target.down


async def test_an_old_disk_is_copied_during_a_pause_and_restored_while_all_brokers_are_down() -> None:
    target = FakeTarget()
    await strike("old-disk", [2], target)
    assert [(name, *arguments) for name, arguments, _ in target.calls] == [
        ("pause", 2), ("copy_disk", 2), ("resume", 2), ("kill", 0), ("kill", 1), ("kill", 2), ("restore_disk", 2),
    ]  # fmt: skip


@pytest.mark.parametrize("kind", ["restart-storm", "rolling-restart"])
async def test_what_fails_halfway_leaves_nobody_down(kind: str) -> None:
    """A broker that is down at the end counts as one that ended by itself."""

    class Failing(FakeTarget):
        async def start_broker(self, broker_id: int, *, wait: bool = True) -> None:
            if not self.named("start_broker"):
                self.calls.append(("start_broker", (broker_id,), {}))
                raise FaultFailed("not this time")
            self.down.discard(broker_id)

    target = Failing()
    made = ActiveFault(
        cast("Target", target), cast("ClientProcesses", FakeClients()), [1], KINDS[kind].options, random.Random(1)
    )
    with pytest.raises(FaultFailed):
        await KINDS[kind].begin(made)
    assert target.down
    for undo in made.undo:
        await undo()
    assert not target.down


async def test_who_is_isolated_hears_nobody_and_is_heard_by_nobody() -> None:
    target = FakeTarget()
    await strike("isolate", [1], target)
    assert target.cuts == {(1, 0), (0, 1), (1, 2), (2, 1)}
    for direction, expected in (("out", {(1, 0), (1, 2)}), ("in", {(0, 1), (2, 1)})):
        target = FakeTarget()
        await strike("isolate", [1], target, direction=direction)
        assert target.cuts == expected
    target = FakeTarget()
    await strike("isolate", [1], target, clients=True)
    assert {(1, CLIENTS), (CLIENTS, 1)} <= target.cuts


async def test_in_a_majority_ring_everybody_sees_a_majority_and_no_two_the_same() -> None:
    target = FakeTarget()
    target.broker_ids = [0, 1, 2, 3, 4]
    await strike("majority-ring", [], target)
    views = {
        broker_id: frozenset(
            other
            for other in target.broker_ids
            if other == broker_id or ((broker_id, other) not in target.cuts and (other, broker_id) not in target.cuts)
        )
        for broker_id in target.broker_ids
    }
    assert all(len(view) >= 3 for view in views.values())
    assert len(set(views.values())) > 1


async def test_a_replaced_disk_is_that_of_a_broker_which_was_killed() -> None:
    target = FakeTarget()
    await strike("wipe", [2], target)
    assert [name for name, _, _ in target.calls] == ["kill", "wipe"]
    assert target.named("wipe") == [(2,)]


async def test_the_code_of_a_broker_changes_between_a_clean_end_and_the_next_start_once_all_are_ready() -> None:
    for kind, to_release in (("upgrade", False), ("downgrade", True)):
        target = FakeTarget()
        made = await strike(kind, [1], target)
        await made.undo[0]()
        assert target.calls == [
            ("wait_ready", ([0, 1, 2],), {}),
            ("terminate", (1,), {}),
            ("change_code", (1,), {"to_release": to_release}),
            ("start_broker", (1,), {"wait": False}),
        ]


STATE = ClusterState(
    broker_ids=[0, 1, 2],
    running=[0, 1, 2],
    leaders={"orders-0": 1, "orders-1": 1},
    in_sync={"orders-0": [0, 1], "orders-1": [1, 2]},
    controller_id=2,
    coordinators={"billing": 0},
    outdated=[0, 2],
    machines={0: "m0", 1: "m1", 2: "m0"},
    catalog_id=0,
    sessions_leaders=[1, 2, 2],
)


@pytest.mark.parametrize(
    ("role", "allowed"),
    [
        ("leader", [[1]]),
        ("follower", [[0], [2]]),
        ("controller", [[2]]),
        ("not-controller", [[0], [1]]),
        ("coordinator", [[0]]),
        ("catalog", [[0]]),
        ("amqp-leader", [[]]),
        ("sqs-leader", [[]]),
        ("sessions-leader", [[1], [2]]),
        ("all", [[0, 1, 2]]),
        ("majority", [[0, 1], [0, 2], [1, 2]]),
        ("random", [[0], [1], [2]]),
        ("outdated", [[0], [2]]),
        ("upgraded", [[1]]),
        ("machine", [[0, 2], [1]]),
        ("clients", [[]]),
    ],
)
def test_roles_are_bound_from_what_the_cluster_says(role: str, allowed: list[list[int]]) -> None:
    assert all(ROLES[role](STATE, random.Random(seed)) in allowed for seed in range(20))
    assert (
        role in ("all", "clients")
        or ROLES[role](ClusterState(broker_ids=[0, 1, 2], running=[]), random.Random(1)) == []
    )


def test_the_amqp_leader_leads_a_queue_that_has_consumers() -> None:
    leaders = {"orders-0": 0, "amqp.celery_delayed_9-0": 1, "amqp.chaos.red-0": 2}
    state = ClusterState(broker_ids=[0, 1, 2], running=[0, 1, 2], leaders=leaders)
    assert all(ROLES["amqp-leader"](state, random.Random(seed)) == [2] for seed in range(20))


def test_the_sqs_leader_leads_a_queue_of_the_workloads() -> None:
    state = ClusterState(broker_ids=[0, 1], running=[0, 1], leaders={"orders-0": 0, "sqs.chaos-dead-0": 1})
    assert all(ROLES["sqs-leader"](state, random.Random(seed)) == [1] for seed in range(20))


async def test_brokers_that_fell_together_are_started_without_waiting_for_one_another() -> None:
    """One alone is not ready before a majority is there."""
    target = FakeTarget()
    made = await strike("kill", [0, 1, 2], target)
    for undo in made.undo:
        await undo()
    started = [(arguments[0], options) for name, arguments, options in target.calls if name == "start_broker"]
    assert started == [(broker_id, {"wait": False}) for broker_id in (0, 1, 2)]
