"""A record is kept for `retention.ms` from its append, whatever its timestamp, and wherever its partition goes."""

import pytest
from support.sim import backups, standby_pair
from support.sim.backup_scene import MemoryStore
from support.sim.tiered_cluster import play_tiered

from logcluster.apps.backup import create_backup, restore_backup

RETENTION_MS = 60_000
CONFIG = {"retention.ms": RETENTION_MS, "segment.ms": 5_000}
MONTH_MS = 30 * 86_400_000


async def backfill(world, client, skew_ms=-MONTH_MS):
    """Write three records, and return the time."""
    await backups.send(client, "t", [b"a", b"b", b"c"], timestamp_ms=world.driver.clock.now_ms() + skew_ms)
    return world.now_ms


async def expect_deletion(world, client, stored_ms, *, below=3):
    await world.sleep_ms(stored_ms + RETENTION_MS - 1_000 - world.now_ms)
    assert await backups.start_of(client, "t") == below - 3
    await world.sleep_ms(3_000)
    assert await backups.start_of(client, "t") == below


@pytest.mark.parametrize("skew_ms", [-MONTH_MS, 30_000, MONTH_MS])
@pytest.mark.parametrize("power_loss", [False, True])
def test_a_crash_of_all_replicas_does_not_change_the_age(skew_ms, power_loss):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config=CONFIG)
        stored_ms = await backfill(world, client, skew_ms)
        await world.sleep_ms(20_000)
        world.nodes[0].crash(power_loss=power_loss)
        world.nodes[0].start()
        await expect_deletion(world, client, stored_ms)

    backups.play(script, settings=backups.EAGER)


@pytest.mark.fails_without("append-times-replicated")
def test_a_move_does_not_change_the_age():
    async def script(world, client):
        await client.admin.create_topic("t", assignments=[[0]], config={**CONFIG, "min.insync.replicas": 1})
        first_ms = await backfill(world, client)
        await world.sleep_ms(15_000)
        second_ms = await backfill(world, client)
        for target in (1, 2):
            await world.sleep_ms(10_000)
            await client.admin.move_partitions({("t", 0): [target]})
        await expect_deletion(world, client, first_ms)
        assert (await client.admin.describe_topic("t")).partitions[0].leader_id == 2
        await expect_deletion(world, client, second_ms, below=6)

    backups.play(script, brokers=3, settings=backups.EAGER)


@pytest.mark.fails_without("append-times-replicated")
def test_a_follower_that_catches_up_and_takes_over_keeps_the_age():
    async def script(world, client):
        await client.admin.create_topic("t", assignments=[[0, 1, 2]], config=CONFIG)
        await world.nodes[1].stop()
        stored_ms = await backfill(world, client)
        await world.sleep_ms(20_000)
        world.nodes[1].start()
        await world.sleep_ms(15_000)
        await client.admin.move_partitions({("t", 0): [1, 2]})
        await expect_deletion(world, client, stored_ms)
        assert (await client.admin.describe_topic("t")).partitions[0].leader_id == 1

    backups.play(script, brokers=3, settings=backups.EAGER)


def test_the_compaction_lag_counts_from_the_append():
    async def script(world, client):
        config = {"cleanup.policy": "compact", "min.compaction.lag.ms": 30_000, "segment.ms": 1_000}
        await client.admin.create_topic("t", partitions=1, config=config)
        for number in range(4):
            await backups.send(client, "t", [b"%d" % number], key=b"k", timestamp_ms=MONTH_MS * 100 + number * 2_000)
            await world.sleep_ms(2_000)
        await world.sleep_ms(20_000)
        assert await backups.values_of(client, "t") == [b"0", b"1", b"2", b"3"]
        await backups.until_removed(world, client, "t", 0)

    backups.play(script, settings=backups.EAGER)


def test_a_backup_that_is_older_than_the_retention_is_kept():
    store = MemoryStore()

    async def source(world, client):
        await client.admin.create_topic("t", partitions=1, config=CONFIG)
        await backfill(world, client, 0)
        await create_backup(client, store)

    async def target(world, client):
        await world.sleep_ms(2 * RETENTION_MS)
        assert not (await restore_backup(client, store)).warnings
        await expect_deletion(world, client, world.now_ms)

    backups.play(source)
    backups.play(target, settings=backups.EAGER)


def test_a_backfill_stays_in_the_object_store():
    async def script(cluster):
        world, client = cluster.world, cluster.client
        await cluster.create({"retention.ms": RETENTION_MS, "local.retention.ms": 5_000})
        stored_ms = await backfill(world, client)
        await world.sleep_ms(30_000)
        assert cluster.leader.remote.end_offset == cluster.leader.log.log_start_offset == 3
        await expect_deletion(world, client, stored_ms)

    play_tiered(script, settings=backups.EAGER)


@pytest.mark.fails_without("retention-start")
@pytest.mark.parametrize(("outage_ms", "kept_ms"), [(45_000, 45_000), (2 * RETENTION_MS, RETENTION_MS)])
def test_a_late_promotion_leaves_time_to_read(outage_ms, kept_ms):
    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1, config=CONFIG)
        await backfill(primary.world, primary.client)
        await standby.follow_once(primary)
        await standby.world.sleep_ms(outage_ms)
        await standby.promote()
        await expect_deletion(standby.world, standby.client, standby.world.now_ms + kept_ms - RETENTION_MS)

    standby_pair.play(script, settings=backups.EAGER)
