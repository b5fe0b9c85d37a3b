"""What a leader's retention deletes when its own disk or a follower's is short of space."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.sim import backups

from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.scenarios.stage import StageOptions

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


@pytest.mark.parametrize(("free_reserves", "is_full"), [(1.8, False), (1.1, True)])
def test_jobs_outlast_retention_until_there_is_room_for_their_dead_letters(free_reserves, is_full):
    reserve_bytes = 10 * RESERVE_BYTES

    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": 5_000})
        async with client.queue("t", group="g") as queue:
            await backups.send(client, "t", [b"done"])
            await queue.ack(await queue.read(1))
        await backups.send(client, "t", [b"job"])
        disk = world.nodes[0].disk
        disk.capacity_bytes = disk.used_bytes() + int(reserve_bytes * free_reserves)
        await world.sleep_ms(15_000)
        if is_full:
            assert await backups.start_of(client, "t") < 2
            disk.capacity_bytes += 10 * reserve_bytes
            await world.sleep_ms(15_000)
        assert await backups.start_of(client, "t") == 2
        assert [one.undecided_count for one in await client.dead_letters.groups()] == [1]

    backups.play(script, settings={**backups.EAGER, "data.reserve_bytes": reserve_bytes})


def test_a_queue_that_drops_expired_jobs_lets_retention_free_a_full_disk():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": 5_000, "queue.group": "g"})
        await backups.send(client, "t", [b"job"])
        await world.sleep_ms(1_000)
        disk = world.nodes[0].disk
        disk.capacity_bytes = disk.used_bytes() + 11 * RESERVE_BYTES
        await world.sleep_ms(15_000)
        assert await backups.start_of(client, "t") == 0
        await client.admin.alter_group_config("g", {"queue.expired.action": "drop"})
        await world.sleep_ms(5_000)
        assert await backups.start_of(client, "t") == 1

    backups.play(script, settings={**backups.EAGER, "data.reserve_bytes": 10 * RESERVE_BYTES})
