"""Process and clock faults: crashes, power losses, restarts, pauses and wrong clocks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from logcluster.broker.raft.driver import RaftDriver
from logcluster.model.errors import LogClusterError
from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.failpoint_arms import Arm
from logcluster_sim.faults.kinds import FaultKind

TORN_PROBABILITY: Final = 0.9
POLL_MS: Final = 20


async def _down(active: ActiveFault, *, power_loss: bool, tear_probability: float | None = None) -> None:
    try:
        for node_id in active.node_ids:
            active.take_down(node_id, power_loss=power_loss, tear_probability=tear_probability)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.let_up(node_id)


async def crash(active: ActiveFault) -> None:
    await _down(active, power_loss=False)


async def power_loss(active: ActiveFault) -> None:
    tear_probability = TORN_PROBABILITY if active.fault.flag("torn") else None
    await _down(active, power_loss=True, tear_probability=tear_probability)


async def quick_restart(active: ActiveFault) -> None:
    await _down(active, power_loss=active.fault.flag("power_loss"))


async def shutdown(active: ActiveFault) -> None:
    try:
        for node_id in active.node_ids:
            await stop(active, node_id)
        await active.last()
    finally:
        for node_id in active.node_ids:
            active.take_down(node_id)  # What has not stopped by now is killed.
            active.let_up(node_id)


async def stop(active: ActiveFault, node_id: int) -> None:
    """Controlled shutdown, for as long as the fault lasts."""
    active.tools.holds[node_id].down.hold(active.number, None)
    try:
        async with asyncio.timeout(active.left_ms / 1000):
            await active.tools.world.nodes[node_id].stop()
    except TimeoutError:
        active.note("stop_took_too_long", node=node_id)


async def rolling_restart(active: ActiveFault) -> None:
    node_ids = sorted(active.tools.world.nodes)
    active.rng.shuffle(node_ids)
    down_ms = active.fault.integer("down_ms")
    for node_id in node_ids:
        try:
            if active.fault.flag("controlled"):
                await stop(active, node_id)
            active.take_down(node_id)
            await active.sleep(down_ms)
        finally:
            active.let_up(node_id)
        while active.left_ms > 0:
            await active.sleep(POLL_MS)
            if active.tools.view.is_fully_in_sync():
                break
        if active.left_ms == 0:
            active.note("rolling_restart_cut_short", after=node_id)
            return


async def restart_storm(active: ActiveFault) -> None:
    restarts = active.fault.integer("restarts")
    interval_ms = max(2, active.fault.duration_ms // restarts)
    node_ids = sorted(active.tools.world.nodes)
    for _ in range(restarts):
        node_id = active.rng.choice(node_ids)
        down_ms = active.rng.randint(1, interval_ms - 1)
        try:
            active.take_down(node_id, power_loss=active.fault.flag("power_loss"))
            await active.sleep(down_ms)
        finally:
            active.let_up(node_id)
        await active.sleep(interval_ms - down_ms)


async def pause(active: ActiveFault) -> None:
    holds = active.tools.holds
    try:
        for node_id in active.node_ids:
            holds[node_id].paused.hold(active.number, None)
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].paused.release(active.number)


async def slow_node(active: ActiveFault) -> None:
    holds = active.tools.holds
    try:
        for node_id in active.node_ids:
            holds[node_id].slowness.hold(active.number, active.fault.number_of("factor"))
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].slowness.release(active.number)


async def failpoint(active: ActiveFault) -> None:
    """Arm every target; one that strikes keeps its node down for `down_ms`, or until the fault is over."""
    name, lost_power = active.fault.text("name"), active.fault.flag("power_loss")
    arms: dict[int, Arm] = {}
    struck: list[int] = []

    def arm(node_id: int) -> None:
        def hit() -> None:
            struck.append(node_id)
            active.note("failpoint_struck", node=node_id, name=name)
            active.take_down(node_id, power_loss=lost_power)

        armed = Arm(active.tools.world.nodes[node_id].name, name, active.fault.integer("hit"), hit)
        arms[node_id] = armed
        active.tools.failpoints.arm(armed)

    try:
        for node_id in active.node_ids:
            arm(node_id)
        while active.left_ms > 0 and len(struck) < len(arms):
            await active.sleep(POLL_MS)
        for armed in arms.values():
            active.tools.failpoints.disarm(armed)
        if struck:
            await active.sleep(active.fault.integer("down_ms"))
        else:
            active.note("failpoint_not_hit", name=name)
    finally:
        for node_id, armed in arms.items():
            active.tools.failpoints.disarm(armed)
            active.let_up(node_id)


async def leadership_transfer(active: ActiveFault) -> None:
    """Ask the leader of the quorum to let the target lead; if it leads already, anybody else."""
    leader_id = active.tools.view.controller_id()
    if leader_id is None:
        raise Skipped("no controller is active")
    node = active.tools.view.running(leader_id)
    process = active.tools.world.nodes[leader_id].process
    if node is None or node.raft is None or process is None or active.tools.world.nodes[leader_id].is_paused:
        raise Skipped("the leader of the quorum does not run")
    to = None if active.node_ids[0] == leader_id else active.node_ids[0]
    process.spawn(_transfer(node.raft, to), name="transfer-leadership")


async def _transfer(raft: RaftDriver, to: int | None) -> None:
    try:
        await raft.transfer_leadership(to)
    except LogClusterError:
        return  # A refusal is as good an answer; what the quorum makes of it is what is looked at.


async def clock_skew(active: ActiveFault) -> None:
    holds = active.tools.holds
    try:
        for node_id in active.node_ids:
            holds[node_id].skew_ms.hold(active.number, active.fault.integer("skew_ms"))
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].skew_ms.release(active.number)


async def clock_jump(active: ActiveFault) -> None:
    for node_id in active.node_ids:
        active.tools.holds[node_id].skew_ms.hold(active.number, active.fault.integer("jump_ms"))


async def clock_drift(active: ActiveFault) -> None:
    holds = active.tools.holds
    try:
        for node_id in active.node_ids:
            holds[node_id].drift.hold(active.number, active.fault.number_of("drift"))
        await active.last()
    finally:
        for node_id in active.node_ids:
            holds[node_id].drift.release(active.number)


ACTIONS: Final[Mapping[FaultKind, Action]] = {
    FaultKind.CRASH: crash,
    FaultKind.POWER_LOSS: power_loss,
    FaultKind.QUICK_RESTART: quick_restart,
    FaultKind.SHUTDOWN: shutdown,
    FaultKind.PAUSE: pause,
    FaultKind.SLOW_NODE: slow_node,
    FaultKind.FAILPOINT: failpoint,
    FaultKind.ROLLING_RESTART: rolling_restart,
    FaultKind.RESTART_STORM: restart_storm,
    FaultKind.LEADERSHIP_TRANSFER: leadership_transfer,
    FaultKind.CLOCK_SKEW: clock_skew,
    FaultKind.CLOCK_JUMP: clock_jump,
    FaultKind.CLOCK_DRIFT: clock_drift,
}
