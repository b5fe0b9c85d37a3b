"""Scenarios in which clients exhaust the connection slots of brokers."""

from __future__ import annotations

from typing import Final

from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.workload.crowding import INTERVAL_MS, Crowd

REJOIN_MS: Final = 5_000


async def _crowded_out(stage: Stage) -> None:
    first, second, last = stage.others()
    await stage.create_topic("orders", [first, second, last])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    process = stage.world.process("client-crowd")
    crowd = Crowd(process, [machine.lane_endpoint for machine in stage.world.nodes.values()])
    is_full = False

    async def press_in() -> None:
        nonlocal is_full
        while True:
            is_full = await crowd.press_in()
            await process.clock.sleep_ms(INTERVAL_MS)

    process.spawn(press_in(), name="crowd")
    await stage.wait_until(lambda: is_full, "all connection slots are in use")
    stage.crash(last)
    await stage.sleep(500)
    stage.start(last)
    deadline_ms = stage.world.now_ms + REJOIN_MS
    while not stage.machine(last).is_active and stage.world.now_ms < deadline_ms:
        await stage.sleep(10)
    stage.expect(
        stage.machine(last).is_active, "broker-locked-out", f"node-{last} has not rejoined after {REJOIN_MS} ms"
    )
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 3, "all replicas are in sync")
    await stage.send(writer, "orders", 3)
    process.kill()


SCENARIOS: Final = (
    Scenario(
        name="crowded-out",
        title="Clients use all connection slots of the brokers, and a restarted broker cannot rejoin",
        source="KIP-402",
        safeguard="connection slots are reserved for other nodes",
        ablation="places-of-nodes",
        expected=frozenset({"broker-locked-out"}),
        play=_crowded_out,
        options=StageOptions(settings={"listeners.connections_max": 5}),
    ),
)
