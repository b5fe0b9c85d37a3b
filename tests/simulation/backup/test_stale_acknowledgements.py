"""A cluster that starts from a cold copy reuses offsets, which surviving consumers may still acknowledge."""

from contextlib import suppress

from support.sim.backups import play, send

from logcluster.model.errors import LogClusterError
from logcluster.model.header_names import NOT_BEFORE_HEADER


async def restart(world, copy=None):
    """Return a cold copy of the disk, after starting from the given one if there is any."""
    node = world.nodes[0]
    await node.stop()
    if copy is not None:
        node.restore_disk(copy, with_quorum=True)
    copy = node.copy_disk()
    node.start()
    await world.sleep_ms(2_000)
    return copy


def test_a_receipt_cannot_delete_a_message_that_was_never_received():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        leases = client.leases("t", group="g")
        await send(client, "t", [b"first"])
        await leases.delete((await leases.receive(1, wait_ms=2_000))[0].receipt)
        copy = await restart(world)
        await send(client, "t", [b"old"])
        (old,) = await leases.receive(1, wait_ms=2_000)
        await restart(world, copy)
        await send(client, "t", [b"new"], headers={NOT_BEFORE_HEADER: b"%d" % (world.driver.clock.now_ms() + 5_000)})
        assert not await leases.receive(1, wait_ms=1_000)
        with suppress(LogClusterError):
            await leases.delete(old.receipt)
        assert [one.value for one in await leases.receive(1, wait_ms=10_000)] == [b"new"]

    play(script)
