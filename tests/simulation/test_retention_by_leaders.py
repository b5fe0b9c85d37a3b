"""A follower frees disk space only when its leader applies retention."""

from __future__ import annotations

from dataclasses import replace

from logcluster.sim.scenarios import SCENARIOS
from logcluster.sim.scenarios.stage import StageOptions

RESERVE_BYTES = 1_000_000


def test_a_leader_applies_retention_early_for_a_follower_that_is_short_of_space():
    async def script(stage):
        await stage.create_topic("orders", [0, 1, 2], retention_ms=100)
        await stage.send(await stage.writer(), "orders", 3)
        await stage.sleep(1_500)
        log = stage.replica(1, "orders").log
        assert log.size_bytes, "the regular check is not due yet"
        disk = stage.machine(1).disk
        disk.capacity_bytes = disk.used_bytes() + RESERVE_BYTES * 3 // 2
        await stage.wait_until(lambda: not log.size_bytes, "the follower has deleted the expired records")

    options = StageOptions(
        settings={"data.reserve_bytes": RESERVE_BYTES, "broker.retention_check_interval_ms": 600_000}
    )
    assert replace(SCENARIOS["follower-expires-first"], play=script, options=options).run(ablated=False) == []
