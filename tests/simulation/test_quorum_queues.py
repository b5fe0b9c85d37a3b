"""What the queue type `quorum` means for priorities and for exclusive queues."""

from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Queue
from pamqp.header import ContentHeader
from support.sim.amqp_teams import with_pools

from logcluster.model.routing.entries import Policy

QUORUM = {"x-queue-type": "quorum"}


async def next_priority(client, name):
    await client.call(Basic.GetOk, Basic.Get(queue=name, no_ack=True))
    header, _ = await client.call(ContentHeader), await client.call(ContentBody)
    return header.properties.priority


def highest_priority(scene, name):
    return scene.nodes[0].node.context.image().group_config(f"amqp.{name}").get("queue.priority.max", "0")


@with_pools(brokers=3)
async def test_priorities_apply_from_the_first_message_that_has_one(scene):
    ann = await scene.connect("ann")
    for name, arguments in (("quorum", QUORUM), ("classic", {})):
        await ann.declare(name, durable=True, arguments=arguments)
        for _ in range(3):
            assert await ann.is_stored(name)
        assert await next_priority(ann, name) is None
        assert highest_priority(scene, name) == "0"
        for priority in (5, 9):
            assert await ann.is_stored(name, priority=priority)
    await scene.root.admin.routing.set_policy(Policy(name="limit", pattern="", definition={"max-length": 100}))
    assert [await next_priority(ann, "quorum") for _ in range(4)] == [9, 5, None, None]
    assert [await next_priority(ann, "classic") for _ in range(4)] == [None, None, 5, 9]


@with_pools()
async def test_an_exclusive_queue_cannot_be_a_quorum_queue(scene):
    ann = await scene.connect("ann")
    closed = await ann.call(Channel.Close, Queue.Declare(queue="mine", exclusive=True, arguments=QUORUM))
    assert closed.reply_code == 406
