"""Scripts for `play_tiered` in which a cluster starts from a copy of its disks. Ablations use them too."""

from support.sim.backups import log_of
from support.sim.tiered_cluster import values


async def write(cluster, records):
    await cluster.send(records)
    await cluster.wait(lambda: cluster.leader.remote.end_offset >= cluster.leader.high_watermark - 3, "the uploads")
    await cluster.world.sleep_ms(2_000)


async def readable(cluster):
    await cluster.world.sleep_ms(2_000)
    return [record[3] for record in (await log_of(cluster.client, "t"))[2]]


async def delete_below(cluster, offset):
    await cluster.client.admin.delete_records({("t", 0): offset})
    await cluster.world.sleep_ms(2_000)


async def keeps_what_only_its_disks_have(cluster):
    """The original deletes some records, and the copy is restored after its local retention has expired."""
    await cluster.create({"local.retention.bytes": -1, "local.retention.ms": 15_000})
    await write(cluster, values(28))
    copy = await cluster.copy_disks()
    await delete_below(cluster, 6)
    await cluster.world.sleep_ms(15_000)
    await cluster.restore_disks(copy)
    await cluster.wait(lambda: cluster.leader.log.log_start_offset >= 27)
    return await readable(cluster) == values(28)


async def keeps_a_single_later_upload(cluster):
    """The copy has no manifest. Its cluster uploads, sweeps, and deletes the topic."""
    await cluster.create()
    await write(cluster, values(4))
    await delete_below(cluster, 4)
    copy = await cluster.copy_disks()
    await write(cluster, values(4, 4))
    objects = set(cluster.objects())
    await cluster.restore_disks(copy)
    await write(cluster, values(6, 100))
    await cluster.world.sleep_ms(10_000)
    await cluster.client.admin.delete_topic("t")
    await cluster.world.sleep_ms(2_000)
    return bool(objects) and set(cluster.objects()) == objects | set(cluster.objects("kept"))
