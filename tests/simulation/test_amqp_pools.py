"""One AMQP user at each of its limits, beside a second user who must not notice."""

import gc
from unittest.mock import patch

import pytest
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Connection, Exchange, Queue, Tx
from pamqp.header import ContentHeader
from support.sim.amqp_teams import with_pools
from support.sim.teams import ANN, BOB, ROOT

from logcluster.broker.catalog import client as catalog_client, writer
from logcluster.broker.queues import bodies, log_reader
from logcluster.broker.relay.consuming.attachment import DurableHolder
from logcluster.model.cloud.messages import NewMessage
from logcluster.model.errors import LimitExceeded, Overloaded, QueueFull
from logcluster.model.rights import AclOperation
from logcluster.model.routing import entries
from logcluster.node.components.queues import Queues
from logcluster.node.components.routing import Routing
from logcluster.protocols.amqp.consumers import Consumers
from logcluster.protocols.sqs.queues.component import CloudMessaging


@with_pools(amqp_messages=800_000)
async def test_stalled_exclusive_queues_take_only_their_users_share(scene):
    ann, bob = await scene.connect("ann"), await scene.connect("bob")
    await ann.fan_out(5, exclusive=True)
    await ann.declare("own", exclusive=True)
    await bob.declare("replies", exclusive=True)
    # Five copies would exceed the share, but they have one body.
    assert [await ann.is_stored("", 65_000, "amq.fanout") for _ in range(3)] == [True, True, False]
    assert scene.refusals("amqp_messages") == 5
    while await ann.is_stored("site-0", 1_000):
        pass
    assert await ann.is_stored("own", 2_000)
    assert await ann.is_stored("replies", 100_000)
    ann.close()
    bob.close()
    await scene.wait(lambda: not scene.pool("amqp_messages").used_bytes and not scene.relay(0).users)


@with_pools(amqp_messages=400_000)
async def test_expired_messages_behind_a_lasting_one_make_room(scene):
    ann = await scene.connect("ann")
    first, second = await ann.fan_out(2, exclusive=True)
    assert await ann.is_stored(first) and await ann.is_stored(first, 80_000, expiration="500")
    assert not await ann.is_stored(second, 80_000)
    await scene.world.sleep_ms(2_000)
    assert await ann.is_stored(second, 80_000)
    assert await ann.declare(first, passive=True) == 1


@with_pools(amqp_messages=400_000)
async def test_the_transactions_of_a_users_connections_have_one_share(scene):
    clients = first, second, bob = [await scene.connect(user, confirms=False) for user in ("ann", "ann", "bob")]
    await first.declare("events", exclusive=True)
    for client in clients:
        await client.call(Tx.SelectOk, Tx.Select())
        client.publish("events", 60_000)
        await scene.world.sleep_ms(50)
    assert ((await second.call(Channel.Close)).reply_code, scene.refusals("amqp_messages")) == (406, 1)
    await bob.call(Tx.RollbackOk, Tx.Rollback())
    await first.call(Tx.CommitOk, Tx.Commit())
    assert (await first.call(Queue.PurgeOk, Queue.Purge(queue="events"))).message_count == 1
    assert scene.pool("amqp_messages").used_bytes == 0


@with_pools(unconfirmed_messages=2_000_000, amqp_commands=100_000)
async def test_a_large_fan_out_waits_within_its_share_and_reaches_every_queue(scene):
    ann, other, bob = [await scene.connect(user) for user in ("ann", "ann", "bob")]
    names, pool = await ann.fan_out(6), scene.pool("unconfirmed_messages")
    await bob.declare("jobs")
    unreachable = scene.cut_off("site")
    ann.publish("", 300_000, "amq.fanout")
    for _ in range(10):
        ann.publish("jobs", 10_000)
    await scene.world.sleep_ms(500)
    budget = scene.nodes[0].node.context.request_budget
    for size_bytes in (pool.held_by("ann"), scene.pool("amqp_commands").held_by("ann"), budget.size_bytes):
        assert 300_000 < size_bytes < 310_000
    assert scene.nodes[0].node.context.pools.refusals["pools.amqp_commands_bytes_max"] == 1
    assert await bob.is_stored("jobs", 300_000) and await other.is_stored("jobs")
    unreachable.clear()
    await scene.world.sleep_ms(1_000)
    assert not ann.arrived(Basic.Nack)
    assert [await ann.declare(name, passive=True) for name in ["jobs", *names]] == [12] + [1] * 6
    assert pool.used_bytes == budget.size_bytes == scene.pool("amqp_commands").used_bytes == 0


@with_pools(unconfirmed_messages=400_000)
async def test_dead_letters_wait_for_their_users_share_and_delay_nobody_elses(scene):
    ann, bob = await scene.connect("ann"), await scene.connect("bob")
    names = await ann.fan_out(4)
    await bob.declare("letters")
    unreachable, ending = scene.cut_off("site"), {"x-max-length": 0, "x-dead-letter-routing-key": "letters"}
    for client, name, exchange in ((ann, "a", "amq.fanout"), (bob, "b", "")):
        await client.declare(name, exclusive=True, arguments={**ending, "x-dead-letter-exchange": exchange})
        assert await client.is_stored(name, 80_000)
        await scene.world.sleep_ms(200)
    assert await bob.declare("letters") == 1
    unreachable.clear()
    await scene.world.sleep_ms(1_000)
    assert [await ann.declare(name) for name in names] == [1] * 4


@with_pools(unconfirmed_messages=200_000)
async def test_sqs_messages_beyond_the_share_are_refused(scene):
    queue, messages = await scene.create("jobs"), scene.nodes[0].node.components.require(CloudMessaging).messages
    unreachable, spawn = scene.cut_off("jobs"), scene.nodes[0].process.spawn
    sizes = {ANN: [10] * 3 + [60_000] * 2, BOB: [60_000, 10]}
    ann, bob = [
        spawn(messages.send(caller, queue, [NewMessage(bytes(size)) for size in sizes[caller]]), name="send")
        for caller in sizes
    ]
    await scene.world.sleep_ms(100)
    unreachable.clear()
    assert [isinstance(one, Overloaded) for one in await ann + await bob] == [False] * 4 + [True, False, False]
    assert (scene.refusals("unconfirmed_messages"), scene.pool("unconfirmed_messages").largest_user_bytes) == (1, 0)


@with_pools(amqp_channels=100_000)
async def test_channels_and_consumers_are_refused_beyond_the_share(scene):
    first, second = await scene.connect("ann"), await scene.connect("ann")
    await first.declare("events", exclusive=True)
    first.send(*[Basic.Consume(queue="events", nowait=True)] * 30)
    assert (await first.call(Channel.Close)).reply_code == 406
    for number in range(2, 20):
        second.send(Channel.Open(), channel=number)
    await scene.world.sleep_ms(50)
    assert ([one.reply_code for one in second.arrived(Connection.Close)], scene.refusals("amqp_channels") > 1) == (
        [530],
        True,
    )


@with_pools(amqp_channels=100_000)
async def test_too_many_unacknowledged_deliveries_lower_the_users_prefetch_to_one(scene):
    clients = hoarder, worker, bob = [await scene.connect(user, confirms=False) for user in ("ann", "ann", "bob")]
    for name, client in zip("abc", clients, strict=True):
        await client.declare(name, exclusive=True)
        await client.call(Basic.ConsumeOk, Basic.Consume(queue=name))
    for name, count in (("a", 100), ("b", 10), ("c", 10)):
        for _ in range(count):
            bob.publish(name)
            await scene.world.sleep_ms(3)
    await scene.world.sleep_ms(50)
    hoarded, *others = [len(client.arrived(Basic.Deliver)) for client in clients]
    assert hoarded < 80 and others == [1, 10] and scene.refusals("amqp_channels")
    await worker.call(Basic.Deliver, Basic.Ack(1))
    hoarder.close()
    await scene.world.sleep_ms(1_500)
    assert len(worker.arrived(Basic.Deliver)) == 8


@with_pools(amqp_channels=2_000_000)
async def test_a_consumer_that_holds_little_keeps_its_prefetch_beside_one_that_holds_the_share(scene):
    hoarder, worker = [await scene.connect("ann", confirms=False) for _ in range(2)]
    scene.pool("amqp_channels").add("ann", 715_000)
    for name, client, prefetch in (("a", hoarder, 0), ("b", worker, 15)):
        await client.declare(name, exclusive=True)
        await client.call(Basic.QosOk, Basic.Qos(prefetch_count=prefetch))
        await client.call(Basic.ConsumeOk, Basic.Consume(queue=name))
        for _ in range(100):
            client.publish(name)
            await scene.world.sleep_ms(3)
    scene.pool("amqp_channels").add("ann", -715_000)
    assert len(hoarder.arrived(Basic.Deliver)) < 80 and len(worker.arrived(Basic.Deliver)) == 15


@with_pools(amqp_channels=100_000)
async def test_messages_wait_in_their_queue_while_there_is_no_memory_to_send_them(scene):
    ann, buffers = await scene.connect("ann"), scene.pool("delivery_buffers")
    pushed, fetched = await ann.fan_out(2)
    assert await ann.is_stored("", 70_000, "amq.fanout")
    returned, give_back = [], DurableHolder.give_back
    scene.patch(DurableHolder, "give_back", lambda *arguments: returned.append(give_back(*arguments)))
    scene.pool("delivery_spool").add("ann", 1 << 40)
    buffers.add("ann", buffers.bytes_max)
    ann.send(Basic.Consume(queue=pushed, no_ack=True), Basic.Get(queue=fetched, no_ack=True))
    await scene.world.sleep_ms(1_000)
    assert (ann.arrived(ContentBody), len(returned)) == ([], 2)
    buffers.add("ann", -buffers.bytes_max)
    await scene.world.sleep_ms(500)
    assert [one.redelivered for one in ann.arrived(Basic.Deliver | Basic.GetOk)] == [False, False]


@with_pools(delivery_buffers=4_000_000)
async def test_a_busy_consumer_gets_a_small_buffer_while_its_user_is_short_of_memory(scene):
    ann, bob = await scene.connect("ann"), await scene.connect("bob")
    await ann.declare("jobs", exclusive=True)
    for _ in range(40):
        assert await bob.is_stored("jobs", 20_000)
    scene.pool("delivery_buffers").add("ann", 1_600_000)
    ann.transport.pause_reading()
    ann.send(Basic.Consume(queue="jobs", no_ack=True))
    await scene.world.sleep_ms(500)
    assert 0 < ann.transport.other.get_write_buffer_size() < 30_000


@with_pools()
async def test_the_queues_of_a_denied_reader_keep_their_messages(scene):
    ann, bob = await scene.connect("ann"), await scene.connect("bob")
    for name in ("exclusive", "durable"):
        await ann.declare(name, **{name: True})
        await ann.call(Queue.BindOk, Queue.Bind(queue=name, exchange="amq.fanout"))
    await bob.declare("expiring", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
    async with scene.denied("amqp.amq.fanout", AclOperation.READ):
        assert await bob.is_stored("", 1, "amq.fanout") and await bob.is_stored("expiring")
        await scene.world.sleep_ms(2_000)
    assert [await ann.declare(name, passive=True) for name in ("exclusive", "durable")] == [2, 2]


@with_pools()
async def test_large_records_of_many_queues_are_read_a_few_at_a_time_and_not_all_kept(scene):
    ann = await scene.connect("ann")
    names = await ann.fan_out(8)
    for number in range(2, 10):
        await ann.call(Channel.OpenOk, Channel.Open(), channel=number)
    memory = scene.nodes[0].node.components.require(Queues).host.environment.memory
    memory.resize(1_000_000)
    cut, cutting, samples = log_reader.LogReader._cut, set(), []

    async def cut_slowly(reader, stored):
        cutting.add(reader)
        samples.append((len(cutting), memory.size_bytes))
        await scene.nodes[0].process.clock.sleep_ms(50)
        cutting.discard(reader)
        return await cut(reader, stored)

    scene.patch(log_reader.LogReader, "_cut", cut_slowly)
    for _ in range(2):
        assert await ann.is_stored("", 300_000, "amq.fanout")
    for number, name in enumerate(names, 2):
        ann.send(Basic.Qos(prefetch_count=1), Basic.Consume(queue=name), channel=number)
    await scene.world.sleep_ms(2_000)
    assert len(ann.arrived(Basic.Deliver)) == 8
    assert max(samples)[0] == bodies.LARGE_READS_MAX - 1 and max(size for _, size in samples) <= 1_000_000


@with_pools(brokers=3, definitions=100_000)
async def test_the_share_of_definitions_holds_after_a_failover(scene):
    def declaration(name):
        return Exchange.Declare(exchange=name, arguments={"note": "x" * 6_000})

    await scene.ask("create", "jobs", {}, {}, caller=ANN)
    former_id = scene.coordinator_id()
    via = (former_id + 1) % 3
    ann, other, bob = [await scene.connect(user, via) for user in ("ann", "ann", "bob")]
    await ann.call(Exchange.DeclareOk, declaration("first"))
    held_bytes = scene.pool("definitions", former_id).held_by("ann")
    scene.nodes[former_id].crash()
    await scene.wait(lambda: scene.coordinator_id(via) not in (former_id, None))
    await bob.call(Exchange.DeclareOk, declaration("bob"))
    assert scene.pool("definitions", scene.coordinator_id(via)).held_by("ann") == held_bytes
    assert (await other.call(Channel.Close, declaration("second"))).reply_code == 406
    with pytest.raises(LimitExceeded):
        await scene.ask("tag", "jobs", {str(key): "x" * 250 for key in range(50)}, via=via, caller=ANN)
    assert scene.refusals("definitions", scene.coordinator_id(via)) == 2
    await bob.call(Exchange.DeleteOk, Exchange.Delete(exchange="first"))
    await ann.call(Exchange.DeclareOk, declaration("second"))
    restore = await scene.on(via, scene.nodes[via].node.components.require(Routing).requests.session(ROOT, "/"))
    await scene.on(via, restore.declare_exchange(entries.Exchange(name="large", arguments={"note": "x" * 15_000})))


@with_pools()
async def test_one_user_cannot_fill_the_coordinators_queue_of_changes(scene):
    scene.patch(writer, "COORDINATOR_QUEUE_LENGTH_MAX", 4)
    scene.patch(catalog_client, "USER_CHANGES_MAX", 3)
    await scene.on(0, scene.catalog(0).ready())
    changes = [
        scene.catalog(0).for_user(user).declare_exchange(entries.Exchange(name=str(number)))
        for number, user in enumerate(["ann"] * 10 + ["bob"])
    ]
    for task in [scene.nodes[0].process.spawn(change, name="change") for change in changes]:
        await task


@with_pools(replicas=2)
async def test_queues_with_a_topic_count_towards_the_users_replicas(scene):
    ann, bob = await scene.connect("ann"), await scene.connect("bob")
    for name in "aba":
        await ann.declare(name)
    await ann.declare("light", exclusive=True)
    assert (await ann.call(Channel.Close, Queue.Declare(queue="c"))).reply_code == 406
    with pytest.raises(LimitExceeded):
        await scene.ask("create", "jobs", {}, {}, caller=ANN)
    await bob.declare("c")
    await bob.call(Queue.DeleteOk, Queue.Delete(queue="a"))
    await scene.ask("create", "jobs", {}, {}, caller=ANN)


@with_pools(amqp_channels=4_400_000)
async def test_a_stalled_consumer_returns_its_unsent_messages_before_the_share_is_taken(scene):
    ann, pool = await scene.connect("ann"), scene.pool("amqp_channels")
    await ann.declare("jobs", exclusive=True)
    for number in range(9):
        assert await ann.is_stored("jobs", 300_000, message_id=str(number))
    ann.transport.pause_reading()
    ann.send(Basic.Consume(queue="jobs", no_ack=True))
    await scene.wait(lambda: pool.used_bytes > 1_000_000)
    await scene.wait(lambda: pool.used_bytes < 100_000)
    ann.transport.resume_reading()
    await scene.world.sleep_ms(1_000)
    assert "".join(one.properties.message_id for one in ann.arrived(ContentHeader)) == "012345678"


@with_pools(amqp_messages=4_000_000)
async def test_many_stalled_exclusive_queues_leave_room_for_a_burst(scene):
    ann = await scene.connect("ann")
    names = await ann.fan_out(20, exclusive=True)
    for _ in range(5):
        for name in names:
            await ann.is_stored(name, 17_000)
        await scene.world.sleep_ms(1_000)
    await ann.declare("replies", exclusive=True)
    assert await ann.is_stored("replies", 200_000)


@with_pools()
async def test_a_fan_out_that_fills_no_socket_is_counted_at_once(scene):
    ann = await scene.connect("ann")
    clients, pool = [await scene.connect("ann") for _ in range(8)], scene.pool("delivery_buffers")
    pool.bytes_max = 2_000_000
    for client in clients:
        await client.declare("", exclusive=True)
        await client.call(Queue.BindOk, Queue.Bind(exchange="amq.fanout"))
        await client.call(Basic.ConsumeOk, Basic.Consume(no_ack=True))
        client.transport.pause_reading()
    assert await ann.is_stored("", 800_000, "amq.fanout")
    await scene.world.sleep_ms(200)
    assert sum(client.transport.other.get_write_buffer_size() for client in clients) < pool.bytes_max


@with_pools()
async def test_deliveries_on_their_way_do_not_overtake_returned_ones(scene):
    ann, receive = await scene.connect("ann"), Consumers.receive
    await ann.declare("jobs")
    for number in range(3):
        assert await ann.is_stored("jobs", message_id=str(number))

    def lack_memory_for_the_first(consumers, one, deliveries):
        assert len(deliveries) > 1
        scene.patch(Consumers, "receive", receive)
        with patch.object(Consumers, "_write"), patch.object(Consumers, "_holds_too_much"):
            receive(consumers, one, deliveries[:1])
        receive(consumers, one, deliveries[1:])

    scene.patch(Consumers, "receive", lack_memory_for_the_first)
    ann.send(Basic.Consume(queue="jobs", no_ack=True))
    await scene.world.sleep_ms(1_000)
    assert [one.properties.message_id for one in ann.arrived(ContentHeader)] == ["0", "1", "2"]


@with_pools(amqp_messages=400_000)
async def test_refusals_leave_nothing_for_the_garbage_collector(scene):
    ann = await scene.connect("ann")
    await ann.fan_out(3, exclusive=True)
    gc.collect(0)  # the collector is off in a simulation, so all new objects stay young
    for _ in range(5):
        assert not await ann.is_stored("", 150_000, "amq.fanout")
    assert sum(type(one) is QueueFull for one in gc.get_objects(0)) <= 3


@with_pools(amqp_channels=400_000)
async def test_unacknowledged_deliveries_leave_room_for_new_channels(scene):
    ann = await scene.connect("ann", confirms=False)
    await ann.declare("jobs", exclusive=True)
    await ann.call(Basic.ConsumeOk, Basic.Consume(queue="jobs"))
    while not scene.refusals("amqp_channels"):
        ann.publish("jobs")
        await scene.world.sleep_ms(1)
    for _ in range(8):
        await scene.connect("ann")
