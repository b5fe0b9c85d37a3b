"""Messages that consumers held did not count against a length limit. A restore does not let the limit drop them."""

import asyncio

import pytest
from support.sim.backups import folder, play, send

from logcluster.apps.backup import create_backup, restore_backup


async def letters(client):
    return [(one.record.value, one.history.reason) async for one in client.dead_letters.read("g")]


@pytest.mark.parametrize("limit", [{"queue.length.max": 2}, {"queue.bytes.max": 2}])
def test_the_excess_is_parked_once(tmp_path, limit):
    async def source(_world, client):
        await client.admin.alter_group_config("g", {"queue.end.action": "drop"})
        await client.admin.create_topic("t", partitions=1, config={"queue.group": "g", **limit})
        async with client.queue("t", group="g", prefetch=2) as queue:
            await send(client, "t", [b"a", b"b"])
            assert len(await queue.read(2, timeout_ms=2_000)) == 2
            await client.admin.alter_group_config("g", {"queue.paused": True})
            await send(client, "t", [b"c", b"d"])
            await create_backup(client, folder(tmp_path))

    async def target(world, client):
        await restore_backup(client, folder(tmp_path))
        await asyncio.sleep(5)
        assert await letters(client) == [(b"a", "overflow"), (b"b", "overflow")]
        world.nodes[0].crash()
        world.nodes[0].start()
        await asyncio.sleep(15)
        await send(client, "t", [b"e"])  # from now on, the limit drops as the user has chosen
        await asyncio.sleep(5)
        assert len(await letters(client)) == 2
        assert (await client.admin.queues.describe("g")).depth == 2

    play(source)
    play(target, seed=2)
