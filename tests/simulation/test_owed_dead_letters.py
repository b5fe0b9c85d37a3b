"""Dead letters that wait for a full queue reach it, whatever becomes of their route and of their source's leader."""

from dataclasses import replace

import pytest
from support.sim import standby_pair
from support.sim.backup_scene import MemoryStore

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.errors import BackupRefused, StandbyRefused
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Policy

QUEUES = [NamedQueue(name="jobs"), NamedQueue(name="dead")]
MIDDLE = NamedQueue(name="middle/50%2F")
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


def move_through(name):
    return replace(MOVE, definition={"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": name})


async def declare_middle(routing, exchange="letters"):
    """Declare a queue that passes everything on to an exchange."""
    await routing.declare_exchange(Exchange(name="letters", type="fanout"))
    await routing.declare_queue(MIDDLE)
    passing = {"max-length": 0, "overflow": "reject-publish-dlx", "dead-letter-exchange": exchange}
    await routing.set_policy(Policy(name="pass", pattern="middle", definition=passing))


async def owe(side, *, middle=None):
    """Leave one letter in `dead`, and four waiting for it. They pass through the queue `middle`, if there is one."""
    routing = side.admin.routing
    await routing.declare_exchange(Exchange(name="letters", type="fanout"))
    for queue in QUEUES:
        await routing.declare_queue(queue)
    await routing.bind(BINDING)
    for _ in range(5):
        await routing.publish("", "jobs", b"x")
    await routing.set_policy(FULL)
    await routing.set_policy(MOVE if middle is None else move_through(middle))
    assert await depths(side, 1_000) == [0, 1]


async def check_letters_arrive(side):
    assert await depths(side, 2_000) == [0, 1]
    await side.admin.routing.delete_policy(FULL.name)
    assert await depths(side, 6_000) == [0, 5]


@pytest.mark.parametrize("take_over", [restart, restore, promote])
@pytest.mark.parametrize("change", CHANGES)
def test_owed_letters_outlast_their_route(change, take_over):
    async def script(east, west):
        await owe(east)
        await CHANGES[change](east.admin.routing)
        await check_letters_arrive(await take_over(east, west))

    standby_pair.play(script)


@pytest.mark.parametrize("middle", [None, MIDDLE.name])
def test_a_restore_without_the_unbound_target_is_refused(middle):
    async def script(east, west):
        await declare_middle(east.admin.routing)
        await owe(east, middle=middle)
        await east.admin.routing.unbind(BINDING)
        await create_backup(east.client, store := MemoryStore())
        with pytest.raises(BackupRefused, match=r"nothing was restored.*owes dead letters to amqp\.dead") as refusal:
            await restore_backup(west.client, store, topics=["amqp.jobs", MIDDLE.topic])
        assert "--topic amqp.dead" in refusal.value.hint
        await restore_backup(west.client, store, topics=["amqp.jobs", MIDDLE.topic, "amqp.dead"])
        await check_letters_arrive(west)

    standby_pair.play(script)


def test_a_restore_warns_of_an_unbound_target_that_the_backup_lacks():
    async def script(east, west):
        await owe(east)
        await east.admin.routing.unbind(BINDING)
        await create_backup(east.client, store := MemoryStore(), topics=["amqp.jobs"])
        plan = await restore_backup(west.client, store, topics=["amqp.jobs"], dry_run=True)
        assert "owes dead letters to amqp.dead" in str(plan.warnings)
        await west.admin.routing.declare_queue(QUEUES[1])
        assert "owes" not in str((await restore_backup(west.client, store, topics=["amqp.jobs"])).warnings)
        assert await depths(west, 2_000) == [0, 4]

    standby_pair.play(script)


def test_a_promotion_without_the_unbound_target_is_refused():
    async def script(east, west):
        await owe(east)
        await east.admin.routing.unbind(BINDING)
        await west.follow_once(east, topics=("amqp.jobs",))
        with pytest.raises(StandbyRefused, match=r"amqp\.jobs to amqp\.dead"):
            await west.promote(east)
        await west.admin.routing.declare_queue(QUEUES[1])
        await west.promote(east)
        assert await depths(west, 2_000) == [0, 4]

    standby_pair.play(script)


@pytest.mark.parametrize("take_over", [None, restart, restore])
@pytest.mark.parametrize("change", ["unbind", "delete-middle", "remove-policy"])
def test_letters_that_a_full_queue_has_passed_on_reach_each_next_queue_once(change, take_over):
    async def script(east, west):
        routing, roomy = east.admin.routing, NamedQueue(name="roomy")
        await declare_middle(routing)
        await routing.declare_queue(roomy)
        await routing.bind(replace(BINDING, destination=roomy.name))
        await owe(east, middle=MIDDLE.name)
        await east.world.sleep_ms(2_000)
        if change == "unbind":
            await routing.unbind(BINDING)
        else:
            await (routing.delete_queue(MIDDLE.name) if change == "delete-middle" else routing.delete_policy("pass"))
        side = east if take_over is None else await take_over(east, west)
        await check_letters_arrive(side)
        assert (await side.admin.routing.count([roomy]))[0].ready_count == 5

    standby_pair.play(script)


def test_a_letter_that_a_full_queue_cannot_route_does_not_hold_up_later_ones():
    async def script(east, _):
        routing = east.admin.routing
        await declare_middle(routing, exchange="amq.direct")
        for queue in QUEUES:
            await routing.declare_queue(queue)
        await routing.bind(Binding(source="amq.direct", destination="dead", routing_key="good"))
        await routing.declare_exchange(Exchange(name="in", type="fanout"))
        await routing.bind(Binding(source="in", destination="jobs"))
        await routing.bind(replace(BINDING, destination=MIDDLE.name))
        await routing.set_policy(MOVE)
        for key in ("bad", "good", "good"):
            await routing.publish("in", key, b"x")
            await east.world.sleep_ms(500)
        assert await depths(east, 1_000) == [0, 2]

    standby_pair.play(script)
