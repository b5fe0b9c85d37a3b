"""Light queues and reply queues in a simulated cluster."""

import pytest
from support.sim.relays import Relays

from logcluster.broker.relay.carriers import LaneCarrier
from logcluster.core.relay.reply_names import reply_name
from logcluster.model.errors import Disconnected, QueueFull, QueueLocked, QueueNotFound
from logcluster.model.routing.entries import NamedQueue, Owner, QueueCounts
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN


def test_other_brokers_publish_in_order_and_once_although_responses_are_lost(monkeypatch):
    calls, send = [], LaneCarrier.send

    def lose_responses(carrier, broker, parcels, results):
        calls.append(parcels)
        is_lost = len(calls) % 3 == 1
        send(carrier, broker, parcels, lambda errors: results([Disconnected()] * len(errors) if is_lost else errors))

    monkeypatch.setattr(LaneCarrier, "send", lose_responses)

    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0)
        assert [len(cluster.relay(broker_id).light_queues) for broker_id in range(3)] == [1, 0, 0]
        confirmations = []
        for number in range(0, 40, 2):
            confirmations += cluster.publish(1, queue, [number, number + 1])
            await cluster.world.sleep_ms(1)
        assert set(await cluster.outcomes(confirmations)) == {None}
        assert await cluster.count(2, queue) == QueueCounts(ready_count=40)
        _, inbox = await cluster.consume(0, queue)
        await cluster.world.sleep_ms(1)
        assert inbox.numbers == list(range(40))
        with pytest.raises(QueueLocked):
            await cluster.consume(1, queue)

    Relays().run(scenario)


def test_a_length_limit_refuses_single_messages_of_any_broker():
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0, max_length=2, overflow="reject-publish")
        for broker_id in (0, 1, 1):
            assert await cluster.outcomes(cluster.publish(broker_id, queue, range(4))) == [None] * 2 + [QueueFull] * 2
            assert await cluster.on(0, cluster.relay(0).purge(queue)) == 2

    Relays().run(scenario)


def test_consumers_settle_cancel_and_close():
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0)
        await cluster.store(0, queue, range(3_000))
        consumer, inbox = await cluster.consume(0, queue, credit=2_999)
        await cluster.world.sleep_ms(1)
        assert inbox.numbers == list(range(2_999))
        cluster.call(0, consumer.settle, inbox.deliveries[3:], "ack")
        await cluster.on(0, consumer.cancel())
        cluster.call(0, consumer.settle, inbox.deliveries[2:3], "reject")
        cluster.call(0, consumer.give_back, inbox.deliveries[1:2])
        assert await cluster.count(0, queue) == QueueCounts(ready_count=2, unacknowledged_count=1)
        cluster.call(0, consumer.close)
        fetcher = cluster.relay(0).fetcher(queue)
        fetched = [await cluster.on(0, fetcher.get()) for _ in range(4)]
        assert [(each and (each.offset, each.is_redelivered), left) for each, left in fetched] == [
            ((0, True), 2),
            ((1, False), 1),
            ((2_999, False), 0),
            (None, 0),
        ]

    Relays(brokers=1).run(scenario)


def test_deletion_cancels_consumers_and_frees_the_memory():
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0)
        consumer, inbox = await cluster.consume(0, queue, credit=1)
        await cluster.store(0, queue, range(2))
        await cluster.on(0, cluster.catalog(0).delete_queue(queue, queue.owner))
        cluster.call(0, consumer.settle, inbox.deliveries, "requeue")
        await cluster.store(0, queue, [3])
        assert list(map(type, inbox.errors)) == [QueueNotFound]
        assert cluster.relay(0).light_queues.memory.size_bytes == 0
        with pytest.raises(QueueNotFound):
            await cluster.on(0, cluster.relay(0).fetcher(queue).get())

    Relays(brokers=1).run(scenario)


def test_an_auto_delete_queue_is_gone_when_its_last_consumer_has_left():
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0, is_auto_delete=True)
        cluster.call(0, cluster.relay(0).fetcher(queue).close)
        (first, _), (second, _) = await cluster.consume(0, queue), await cluster.consume(0, queue)
        await cluster.on(0, first.cancel())
        assert cluster.catalog(0).view.queue("/", "events")
        await cluster.on(0, second.cancel())
        assert cluster.catalog(0).view.queue("/", "events") is None

    Relays(brokers=1).run(scenario)


def test_a_queue_expires_only_while_it_is_unused():
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=0, expires=100)
        for use in (lambda: cluster.count(0, queue, is_use=True), cluster.relay(0).fetcher(queue).get):
            await cluster.world.sleep_ms(70)
            await cluster.on(0, use())
        await cluster.world.sleep_ms(70)
        consumer, _ = await cluster.consume(0, queue)
        await cluster.world.sleep_ms(300)
        cluster.call(0, consumer.close)
        await cluster.world.sleep_ms(70)
        await cluster.count(0, queue)
        await cluster.world.sleep_ms(70)
        assert cluster.catalog(0).view.queue("/", "events") is None

    Relays(brokers=1).run(scenario)


def test_a_reply_queue_is_reachable_only_in_its_virtual_host_and_while_it_exists():
    async def scenario(cluster):
        queue = cluster.call(0, cluster.relay(0).open_reply_queue, "shop")
        _, inbox = await cluster.consume(0, queue)
        found, foreign = (cluster.relay(1).find_reply_queue(host, queue.name) for host in ("shop", "/"))
        nowhere = cluster.relay(1).find_reply_queue("shop", reply_name(99, bytes(16), bytes(16)))
        for broker_id in (0, 1):
            await cluster.store(broker_id, found, [broker_id])
            assert (await cluster.count(broker_id, found)).consumer_count == 1
        cluster.call(0, cluster.relay(0).close_reply_queue, cluster.call(0, cluster.relay(0).open_reply_queue, "shop"))
        for missing in (foreign, nowhere, found):
            if missing is found:
                cluster.call(0, cluster.relay(0).close_reply_queue, queue)
            for broker_id in (0, 1):
                await cluster.store(broker_id, missing, [9])
                with pytest.raises(QueueNotFound):
                    await cluster.count(broker_id, missing)
        assert inbox.numbers == [0, 1]

    Relays().run(scenario)


@pytest.mark.parametrize(("fault", "is_confirmed"), [("crash", True), ("pause", False)])
def test_only_a_broker_that_refuses_connections_loses_its_queues_early(fault, is_confirmed):
    async def scenario(cluster):
        queue = await cluster.declare("events", owner_id=2)
        cluster.nodes[2].keep_down = True
        getattr(cluster.nodes[2], fault)()
        (confirmation,) = cluster.publish(0, queue, [1])
        await cluster.world.sleep_ms(4_000)
        assert not confirmation.done()
        await cluster.world.sleep_ms(4_000)
        assert (cluster.catalog(0).view.queue("/", "events") is None) == is_confirmed
        assert (confirmation.done() and confirmation.result() is None) == is_confirmed

    Relays().run(scenario)


@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_messages_for_the_queues_of_a_dead_broker_are_confirmed(fault):
    async def scenario(cluster):
        queues = [await cluster.declare("events", owner_id=2), cluster.call(2, cluster.relay(2).open_reply_queue, "/")]
        getattr(cluster.nodes[2], fault)()
        assert await cluster.outcomes([cluster.publish(0, queue, [1])[0] for queue in queues]) == [None, None]
        for queue in queues:
            with pytest.raises(QueueNotFound):
                await cluster.count(0, queue)

    Relays(settings={"queues.failure_grace_ms": 10_000}).run(scenario)


def test_a_failed_deletion_is_repeated_and_the_queue_takes_no_consumer_meanwhile(monkeypatch):
    async def scenario(cluster):
        queue, catalog = await cluster.declare("events", owner_id=0, is_auto_delete=True), cluster.catalog(0)
        consumer, _ = await cluster.consume(0, queue)

        async def fail(*_):
            raise Disconnected

        with monkeypatch.context() as patch:
            patch.setattr(catalog, "delete_queue", fail)
            await cluster.on(0, consumer.cancel())
        with pytest.raises(QueueNotFound):
            await cluster.consume(0, queue)
        await cluster.wait(lambda: catalog.view.queue("/", "events") is None)

    Relays(brokers=1).run(scenario)


def test_a_fanout_to_more_queues_than_one_turn_serves_reaches_all():
    async def scenario(cluster):
        queues = [cluster.call(0, cluster.relay(0).open_reply_queue, "/") for _ in range(PARTITIONS_PER_TURN + 1)]
        inboxes = [(await cluster.consume(0, queue))[1] for queue in queues]
        for broker_id in (0, 1):
            confirmations = [cluster.publish(broker_id, queue, [broker_id])[0] for queue in queues]
            assert set(await cluster.outcomes(confirmations)) == {None}
        await cluster.world.sleep_ms(1)
        assert [inbox.numbers for inbox in inboxes] == [[0, 1]] * len(queues)

    Relays().run(scenario)


def test_a_queue_of_an_earlier_process_is_not_created():
    async def scenario(cluster):
        stale = NamedQueue(name="events", id=1, owner=Owner(broker_id=0, incarnation_id=bytes(16), connection_id=1))
        cluster.call(0, cluster.relay(0).queue_added, stale)
        assert not cluster.relay(0).light_queues

    Relays(brokers=1).run(scenario)
