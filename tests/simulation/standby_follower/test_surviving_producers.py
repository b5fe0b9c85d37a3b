"""A producer that stays open while its topic is replaced by a copy restarts its sequences without losing records."""

import pytest
from support.sim import backups, standby_pair

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.errors import UnknownTopicId


async def write(producer, value):
    """Send a record, and send it again if it was certainly refused because the topic has been replaced."""
    try:
        return (await producer.send("t", value)).offset
    except UnknownTopicId as error:
        if not error.definite:
            raise
    return (await producer.send("t", value)).offset


def test_a_producer_continues_in_a_restored_topic(tmp_path):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        async with world.connect(world.driver) as other, other.producer() as producer:
            await write(producer, b"before")
            await create_backup(client, backups.folder(tmp_path))
            await client.admin.delete_topic("t")
            await restore_backup(client, backups.folder(tmp_path))
            assert await write(producer, b"after") == 1
        assert await backups.values_of(client, "t") == [b"before", b"after"]

    backups.play(script)


@pytest.mark.parametrize("is_planned", [True, False])
def test_a_producer_follows_its_address_to_a_promoted_standby_and_back(is_planned):
    async def script(east, west):
        await east.admin.create_topic("t", partitions=1)
        async with east.world.connect(east.world.driver) as client, client.producer() as producer:

            async def point_at(side):
                """Let every address lead to that cluster, as after a change in DNS."""
                context = client._open()
                (node_id,) = side.world.nodes
                context.connections._stubs_at = lambda *_: side.client._open().connections.stubs(node_id)
                await context.metadata.refresh()

            await write(producer, b"1 east")
            await west.follow_once(east)
            await west.promote(east if is_planned else None)
            await point_at(west)
            assert await write(producer, b"2 west") == 1
            await east.follow_once(west, recopy=() if is_planned else ["t"])
            await east.promote(west)
            await point_at(east)
            assert await write(producer, b"3 east") == 2
        assert await east.committed("t") == [b"1 east", b"2 west", b"3 east"]

    standby_pair.play(script)
