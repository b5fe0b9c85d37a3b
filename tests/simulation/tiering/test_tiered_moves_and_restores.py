"""A tiered partition gets new replicas: by a move, after the loss of a disk, and by a restore without a store."""

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import log_of, play
from support.sim.tiered_cluster import TIERED, play_tiered, values

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.broker.tiering.led_partition import CONFIRMATION_WAIT_MS
from logcluster.model.errors import BackupRefused, InvalidConfig

COUNT = 61
TAIL_BYTES = 4_096
"""One segment. The partition has 21."""


async def uploaded(cluster, replicas, local_retention_bytes):
    config = {**TIERED, "local.retention.bytes": local_retention_bytes}
    await cluster.client.admin.create_topic("t", assignments=[replicas], config=config)
    await cluster.send(values(COUNT))
    await cluster.wait(lambda: cluster.leader.remote.end_offset == COUNT - 1, "the uploads")
    await cluster.world.sleep_ms(2_000)


async def check_tail_and_reads(cluster, node_id):
    """The broker has copied only the tail, and serves every record as the leader."""
    await cluster.wait(lambda: cluster.leader_node().node_id == node_id, "the election")
    assert 0 < cluster.leader.replicated_size_bytes <= TAIL_BYTES
    assert cluster.leader.log.log_start_offset == COUNT - 1
    await cluster.send(values(1, COUNT))
    start, _, records = await log_of(cluster.client, "t")
    assert (start, [record[3] for record in records]) == (0, values(COUNT + 1))


@pytest.mark.parametrize("local_retention_bytes", [0, -1])
def test_a_move_copies_only_what_is_not_uploaded(local_retention_bytes):
    async def script(cluster):
        admin = cluster.client.admin
        await uploaded(cluster, [0], local_retention_bytes)
        await admin.wait_for_moves(await admin.move_partitions({("t", 0): [1]}))
        await check_tail_and_reads(cluster, 1)

    play_tiered(script, brokers=2)


async def copy_after_wipe(cluster, node_id, end_offset=COUNT):
    """Empty a broker. Return its new log, and how long the copy took after it became active."""
    emptied = cluster.world.nodes[node_id]
    emptied.crash()
    emptied.wipe()
    emptied.start()
    await cluster.wait(lambda: emptied.is_active, "the start")
    clock = cluster.leader.clock
    active_ms = clock.monotonic_ms()
    await cluster.wait(lambda: cluster.partition_on(emptied).log.log_end_offset == end_offset, "the copy")
    return cluster.partition_on(emptied).log, clock.monotonic_ms() - active_ms


@pytest.mark.parametrize("local_retention_bytes", [0, -1])
def test_an_emptied_broker_copies_only_what_is_not_uploaded(local_retention_bytes):
    async def script(cluster):
        await uploaded(cluster, [0, 3], local_retention_bytes)
        for _ in range(2):  # each process is waited for
            log, _ = await copy_after_wipe(cluster, 3)
            assert log.log_start_offset == COUNT - 1
            await cluster.world.sleep_ms(CONFIRMATION_WAIT_MS)
        await cluster.wait(lambda: len(cluster.partition_on(cluster.leader_node()).leader.in_sync_replicas) == 2)
        await cluster.client.admin.wait_for_moves(await cluster.client.admin.move_partitions({("t", 0): [3]}))
        await check_tail_and_reads(cluster, 3)

    play_tiered(script, brokers=4)


def test_an_emptied_broker_that_cannot_reach_the_store_soon_copies_the_whole_local_log():
    async def script(cluster):
        await uploaded(cluster, [0, 3], -1)
        with cluster.outage("down", 3):
            log, duration_ms = await copy_after_wipe(cluster, 3)
        assert log.log_start_offset == 0
        assert duration_ms < CONFIRMATION_WAIT_MS + 1_000

    play_tiered(script, brokers=4)


def test_an_emptied_broker_does_not_wait_while_the_uploads_fail():
    async def script(cluster):
        await uploaded(cluster, [0, 3], -1)
        with cluster.outage("down"):
            await cluster.send(values(4, COUNT))
            await cluster.wait(lambda: cluster.partition_on(cluster.leader_node()).leadership.tier._is_failing)
            log, duration_ms = await copy_after_wipe(cluster, 3, COUNT + 4)
        assert log.log_start_offset == 0
        assert duration_ms < CONFIRMATION_WAIT_MS / 2

    play_tiered(script, brokers=4)


def test_a_decommission_plans_with_the_local_size():
    async def script(cluster):
        await uploaded(cluster, [3], 0)
        plan = await cluster.client.admin.decommission_broker(3, dry_run=True)
        assert plan.moves == 1
        assert 0 < plan.bytes_to_move <= TAIL_BYTES < cluster.leader.remote.size_bytes

    play_tiered(script, brokers=4)


def test_a_cluster_without_a_store_restores_a_tiered_topic_only_untiered():
    backups = MemoryStore()

    async def back_up(cluster):
        await uploaded(cluster, [0], 0)
        await create_backup(cluster.client, backups)

    async def restore(_world, client):
        with pytest.raises(InvalidConfig, match="no broker has the setting"):
            await client.admin.create_topic("new", config=TIERED)
        with pytest.raises(BackupRefused, match="'t' uses tiered storage") as refusal:
            await restore_backup(client, backups)
        assert "-c remote.storage.enable=false" in refusal.value.hint
        assert not await client.admin.list_topics()
        await restore_backup(client, backups, config={"remote.storage.enable": "false"})
        assert [record[3] for record in (await log_of(client, "t"))[2]] == values(COUNT)

    play_tiered(back_up)
    play(restore)
