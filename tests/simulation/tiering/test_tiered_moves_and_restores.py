"""A tiered partition gets new replicas: by a move, after the loss of a disk, and by a restore without a store."""

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import log_of, play
from support.sim.tiered_cluster import TIERED, play_tiered, values

from logcluster.apps.backup import create_backup, restore_backup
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


def test_an_emptied_broker_copies_only_the_local_tail():
    async def script(cluster):
        await uploaded(cluster, [0, 3], 0)
        emptied = cluster.world.nodes[3]
        emptied.crash()
        emptied.wipe()
        emptied.start()
        await cluster.wait(
            lambda: emptied.is_active and cluster.partition_on(emptied).log.log_end_offset == COUNT, "the copy"
        )
        await cluster.wait(lambda: len(cluster.partition_on(cluster.leader_node()).leader.in_sync_replicas) == 2)
        await cluster.client.admin.wait_for_moves(await cluster.client.admin.move_partitions({("t", 0): [3]}))
        await check_tail_and_reads(cluster, 3)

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
