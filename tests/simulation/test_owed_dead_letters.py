"""Dead letters that wait for a full queue reach it, whatever becomes of their route and of their source's leader."""

from dataclasses import replace

import pytest
from support.sim import standby_pair
from support.sim.backup_scene import MemoryStore

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Policy

QUEUES = [NamedQueue(name="jobs"), NamedQueue(name="dead")]
BINDING = Binding(source="letters", destination="dead")
FULL = Policy(name="full", pattern="dead", definition={"max-length": 1, "overflow": "reject-publish"})
MOVE = Policy(name="move", pattern="jobs", definition={"max-length": 0, "dead-letter-exchange": "letters"})
CHANGES = {
    "unbind": lambda routing: routing.unbind(BINDING),
    "delete-exchange": lambda routing: routing.delete_exchange("letters"),
    "redirect": lambda routing: routing.set_policy(
        replace(MOVE, definition={"max-length": 0, "dead-letter-exchange": "amq.direct"})
    ),
}


async def depths(side, after_ms):
    await side.world.sleep_ms(after_ms)
    return [one.ready_count for one in await side.admin.routing.count(QUEUES)]


async def restart(east, west):
    east.world.nodes[0].crash()
    east.world.nodes[0].start()
    return east


async def restore(east, west):
    await create_backup(east.client, store := MemoryStore())
    await restore_backup(west.client, store)
    return west


async def promote(east, west):
    await west.follow_once(east)
    await west.promote(east)
    return west


@pytest.mark.parametrize("take_over", [restart, restore, promote])
@pytest.mark.parametrize("change", CHANGES)
def test_owed_letters_outlast_their_route(change, take_over):
    async def script(east, west):
        routing = east.admin.routing
        await routing.declare_exchange(Exchange(name="letters", type="fanout"))
        for queue in QUEUES:
            await routing.declare_queue(queue)
        await routing.bind(BINDING)
        for _ in range(5):
            await routing.publish("", "jobs", b"x")
        for policy in (FULL, MOVE):
            await routing.set_policy(policy)
        assert await depths(east, 1_000) == [0, 1]
        await CHANGES[change](routing)
        side = await take_over(east, west)
        assert await depths(side, 2_000) == [0, 1]
        await side.admin.routing.delete_policy(FULL.name)
        assert await depths(side, 6_000) == [0, 5]

    standby_pair.play(script)
