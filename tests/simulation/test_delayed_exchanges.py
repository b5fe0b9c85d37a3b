"""The delayed-message exchange, through AMQP frames."""

from dataclasses import replace

import pytest
from pamqp.body import ContentBody
from pamqp.commands import Basic, Exchange, Queue, Tx
from pamqp.header import ContentHeader
from support.sim.amqp_teams import with_pools
from support.sim.backup_scene import MemoryStore

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.broker.coordinators.schedules.host import LocalScheduleHost
from logcluster.model.errors import (
    BackupRefused,
    CoordinatorNotAvailable,
    PreconditionFailed,
    ReservedName,
    TopicAuthorizationFailed,
)
from logcluster.model.rights import AclOperation, QuotaKey
from logcluster.model.routing import entries

TOPIC = "amqp.later.__logcluster_delayed"


def delayed(name="later", kind="direct"):
    return entries.Exchange(name=name, type="x-delayed-message", arguments={"x-delayed-type": kind})


async def bind(client, name, key="k", source="later", **options):
    await client.declare(name, **options)
    await client.call(Queue.BindOk, Queue.Bind(queue=name, exchange=source, routing_key=key))


async def start(scene, **options):
    await scene.bob.admin.routing.declare_exchange(delayed())
    await bind(await scene.connect("bob"), "q")
    return await scene.connect("ann", **options)


async def send(client, delay, size=1, exchange="later", **properties):
    assert await client.is_stored("k", size, exchange, headers={"x-delay": delay}, **properties)


async def get(client, name, **options):
    method = await client.call(Basic.GetOk, Basic.Get(queue=name, **options))
    header, _ = await client.call(ContentHeader), await client.call(ContentBody)
    return method, header.properties


async def sizes(scene, name="q", after_ms=0):
    return [len(value) for value in await scene.values(f"amqp.{name}", after_ms)]


async def waiting(scene):
    return (await scene.root.admin.schedules.count(TOPIC))[0]


@with_pools()
async def test_a_message_is_routed_when_due_by_the_bindings_of_that_time(scene):
    ann = await start(scene)
    properties = Basic.Properties(headers={"x-delay": 3_000, "BCC": ["blind"]}, expiration="1500", user_id="ann")
    publish = Basic.Publish(exchange="later", routing_key="k", mandatory=True)
    await ann.call(Basic.Ack, publish, ContentHeader(0, 1, properties), ContentBody(b"x"))
    await ann.call(Queue.UnbindOk, Queue.Unbind(queue="q", exchange="later", routing_key="k"))
    await bind(ann, "later", exclusive=True)
    await bind(ann, "blind", "blind")
    await scene.world.sleep_ms(2_000)
    assert (await ann.declare("blind"), await waiting(scene)) == (0, 1)
    assert (await sizes(scene, after_ms=1_200), await ann.declare("blind"), await waiting(scene)) == ([], 1, 0)
    method, received = await get(ann, "later")
    assert (method.exchange, method.routing_key, method.redelivered) == ("later", "k", False)
    assert (received.headers, received.expiration, received.user_id) == ({"x-delay": -3_000}, "1500", "ann")
    await scene.world.sleep_ms(2_000)
    assert await ann.declare("blind") == 0


@with_pools()
async def test_delays_of_every_type_keep_their_order_and_invalid_messages_are_refused(scene):
    ann = await start(scene)
    for size, delay in enumerate([2**32, "2000", 1_500.5, bytearray(b"1000"), 0, -5, True, None], 1):
        await send(ann, delay, size)
    assert await sizes(scene) == [5, 6, 7, 8]
    for size in range(10, 40):
        ann.publish("k", size, "later", headers={"x-delay": 2_000})
    assert await sizes(scene, after_ms=2_500) == [5, 6, 7, 8, 4, 3, 2, *range(10, 40)]
    for delay, size in (("soon", 1), (float("nan"), 1), (2**40, 1), (1, 950_000)):
        with pytest.raises(ConnectionError, match=r"PRECONDITION_FAILED.*was not stored"):
            await send(await scene.connect("ann"), delay, size)
    assert await waiting(scene) == 1


@with_pools()
async def test_bindings_dead_letters_and_commits_lead_to_one_delay(scene):
    ann, routing = await start(scene), scene.bob.admin.routing
    await routing.declare_exchange(delayed("second", "x-consistent-hash"))
    await bind(ann, "shard", "1", "second")
    for source, destination in (("amq.direct", "later"), ("later", "second")):
        await ann.call(Exchange.BindOk, Exchange.Bind(source=source, destination=destination, routing_key="k"))
    await bind(ann, "source", source="amq.topic", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "later"})
    transaction = await scene.connect("ann", confirms=False)
    await transaction.call(Tx.SelectOk, Tx.Select())
    transaction.publish("k", 1, "later", headers={"x-delay": 2_000})
    await scene.world.sleep_ms(2_500)
    await transaction.call(Tx.CommitOk, Tx.Commit())
    await send(ann, 2_000, 2, "amq.direct")
    await send(ann, 2_000, 3, "amq.topic")
    assert await sizes(scene, after_ms=1_200) == []
    assert await sizes(scene, after_ms=1_500) == await sizes(scene, "shard") == [1, 2, 3]


@with_pools()
async def test_a_full_queue_catches_up_without_delaying_others(scene):
    ann = await start(scene)
    await bind(ann, "full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for size in (1, 2, 3):
        await send(ann, 400 * size, size)
    assert (await sizes(scene, after_ms=2_500), await sizes(scene, "full")) == ([1, 2, 3], [1])
    await get(ann, "full", no_ack=True)
    assert await sizes(scene, "full", 5_000) == [1, 2]


@with_pools()
async def test_a_long_backlog_of_a_full_queue_leaves_the_holding_queue(scene):
    scene.patch("logcluster.core.queues.routes.COPIES_MAX", 8)
    scene.patch("logcluster.broker.queues.routing.OWED_COPIES_MAX", 4)
    ann, sent = await start(scene), list(range(1, 16))
    await bind(ann, "full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for size in sent:
        await send(ann, 150 * size, size)
    assert (await sizes(scene, after_ms=4_000), await sizes(scene, "full")) == (sent, [1])
    await ann.call(Basic.ConsumeOk, Basic.Consume(queue="full", no_ack=True))
    assert sorted(await sizes(scene, "full", 10_000)) == sent


@with_pools(replicas=2)
async def test_the_holding_queue_is_hidden_and_exists_only_with_its_exchange(scene):
    ann, routing = await start(scene), scene.bob.admin.routing
    assert [queue.name for queue in (await routing.definitions()).queues] == ["q"]
    with pytest.raises(ReservedName):
        await routing.declare_queue(entries.NamedQueue(name="later.__logcluster_delayed"))
    with pytest.raises(TopicAuthorizationFailed):
        await routing.bind(entries.Binding(source="amq.direct", destination="later.__logcluster_delayed"))
    with pytest.raises(Exception, match="replicas_per_user_max"):
        await routing.declare_exchange(delayed("third"))
    await send(ann, 1_000)
    await routing.delete_exchange("later")
    await start(scene)
    assert await sizes(scene, after_ms=2_000) == []
    await scene.root.admin.delete_topic(TOPIC)
    await scene.root.admin.create_topic(TOPIC, partitions=1)
    for invalid in (delayed(), delayed("x" * 240), delayed("x", "x-delayed-message")):
        with pytest.raises(PreconditionFailed):
            await routing.declare_exchange(invalid)
    assert (await routing.definitions()).exchanges == ()


@with_pools(brokers=2)
async def test_the_permissions_of_the_exchange_apply_and_no_other_protocol_can_write(scene):
    ann = await start(scene)
    await scene.bob.admin.routing.bind(
        entries.Binding(source="amq.fanout", destination="later", destination_type="exchange")
    )
    for client in (ann, await scene.connect("ann", 1)):
        await send(client, 2_000)
    async with scene.denied("amqp.later"):
        await send(ann, 100, 2, "amq.fanout")
        assert await sizes(scene, after_ms=3_000) == [2]
    assert await sizes(scene, after_ms=2_000) == [2, 1, 1]
    await send(ann, 60_000)
    async with scene.denied("amqp.later", AclOperation.READ):
        with pytest.raises(TopicAuthorizationFailed):
            await scene.ann.admin.schedules.count(TOPIC)
    async for one in scene.bob.admin.schedules.list(TOPIC):
        await scene.bob.admin.schedules.cancel(one.schedule_id)
    for options in ({}, {"delay_ms": 60_000}):
        with pytest.raises(TopicAuthorizationFailed, match="only brokers"):
            async with scene.root.producer() as producer:
                await producer.send(TOPIC, b"forged", **options)
    await bind(ann, "own")
    async with scene.denied("amqp.own"):
        with pytest.raises(ConnectionError, match="ACCESS_REFUSED"):
            await send(ann, 60_000)
    assert await waiting(scene) == 0


@with_pools(unconfirmed_messages=64 << 20)
async def test_publishers_wait_for_an_unavailable_coordinator_and_are_not_confirmed(scene):
    async def refuse(*_, **__):
        raise CoordinatorNotAvailable("no leader")

    ann, schedule = await start(scene), LocalScheduleHost.schedule
    scene.patch(LocalScheduleHost, "schedule", refuse)
    for _ in range(8):
        ann.publish("k", 300_000, "later", headers={"x-delay": 60_000})
    await scene.world.sleep_ms(2_000)
    assert 1_200_000 < scene.pool("unconfirmed_messages").held_by("ann") < 1_500_000
    assert not ann.arrived(object)
    scene.patch(LocalScheduleHost, "schedule", schedule)
    await scene.world.sleep_ms(2_000)
    assert (ann.arrived(Basic.Ack)[-1].delivery_tag, await waiting(scene)) == (8, 8)
    await scene.root.admin.set_quotas({QuotaKey(topic_prefix="amqp.later"): {"storage_bytes": 1_000_000}})
    await scene.world.sleep_ms(12_000)
    assert not await ann.is_stored("k", 1, "later", headers={"x-delay": 1})


@with_pools()
async def test_a_restore_delivers_overdue_and_waiting_messages(scene):
    ann, store, root = await start(scene), MemoryStore(), scene.root
    for size, delay_ms in enumerate((1, 5_000, 15_000), 1):
        await send(ann, delay_ms, size)
    await scene.world.sleep_ms(500)
    await create_backup(root, store, topics=["amqp.q", TOPIC])
    assert TOPIC in str((await create_backup(root, MemoryStore(), topics=["amqp.q"])).warnings)
    await root.admin.routing.delete_exchange("later")
    await root.admin.delete_topic("amqp.q")
    await scene.world.sleep_ms(5_000)
    with pytest.raises(BackupRefused, match="cannot route its delayed messages"):
        await restore_backup(root, store, topics=[TOPIC])
    assert TOPIC not in str((await restore_backup(root, store)).warnings)
    assert await sizes(scene, after_ms=2_000) == [1, 2]
    assert await sizes(scene, after_ms=9_000) == [1, 2, 3]


@with_pools()
async def test_only_an_unconditional_deletion_deletes_waiting_messages(scene):
    routing, ann = scene.bob.admin.routing, await scene.connect("ann")
    await routing.declare_exchange(replace(delayed(), is_auto_delete=True))
    await bind(ann, "q")
    await send(ann, 3_000)
    await ann.call(Queue.UnbindOk, Queue.Unbind(queue="q", exchange="later", routing_key="k"))
    with pytest.raises(PreconditionFailed, match="delayed messages"):
        await routing.delete_exchange("later", if_unused=True)
    await bind(ann, "q")
    assert await sizes(scene, after_ms=4_000) == [1]


@with_pools()
async def test_a_user_redrives_a_parked_message_through_its_exchange(scene):
    ann = await start(scene)
    assert await ann.is_stored("unbound", 3, "later", headers={"x-delay": 100, "BCC": ["blind"]}, user_id="ann")
    assert await sizes(scene, after_ms=3_000) == []
    receipt = await scene.root.dead_letters.redrive(TOPIC)
    assert (receipt.count, list(receipt.left)) == (0, ["exchange 'later' still has no route for the message"])
    await bind(await scene.connect("bob"), "q", "blind")
    assert (await scene.root.dead_letters.redrive(TOPIC)).count == 1
    assert await sizes(scene, after_ms=10) == [3]
    assert [letter async for letter in scene.root.dead_letters.read(TOPIC)] == []
