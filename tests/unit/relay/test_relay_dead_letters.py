"""Dead letters of light and durable queues in a simulated cluster."""

from random import Random

import pytest
from support.sim.relays import Relays, message

from logcluster.core.amqp.messages import to_delivery
from logcluster.core.amqp.properties import headers_of, split_properties
from logcluster.model.errors import NotReady
from logcluster.model.ids import TopicId
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.routing.entries import Binding
from logcluster.model.routing.messages import as_repeat

kinds = pytest.mark.parametrize("owner_id", [None, 0], ids=["durable", "light"])


def to(name):
    return {"dead_letter_exchange": "", "dead_letter_routing_key": name}


def deaths(delivered):
    headers = headers_of(split_properties(to_delivery(delivered.message, "")[2]))
    return [(death["queue"], death["reason"]) for death in headers["x-death"]]


async def route(cluster, queue, *bodies):
    """Publish messages, and reject them."""
    consumer, inbox = await cluster.consume(0, queue)
    await cluster.store(0, queue, bodies)
    await cluster.wait(lambda: len(inbox.deliveries) == len(bodies))
    cluster.call(0, consumer.settle, inbox.deliveries, "reject")
    await cluster.world.sleep_ms(200)


@kinds
def test_expired_messages_move_on_in_order_without_a_consumer(owner_id):
    async def scenario(cluster):
        _, inbox = await cluster.consume(1, await cluster.declare("due", owner_id=1))
        delay = await cluster.declare("delay", owner_id=owner_id, message_ttl=300, **to("due"))
        await cluster.store(2, delay, range(200))
        await cluster.world.sleep_ms(200)
        assert not inbox.deliveries
        await cluster.wait(lambda: len(inbox.deliveries) == 200)
        assert inbox.numbers == list(range(200))
        assert deaths(inbox.deliveries[0]) == [("delay", "expired")]

    Relays().run(scenario)


@kinds
def test_a_cycle_continues_only_through_a_rejection(owner_id):
    async def scenario(cluster):
        await cluster.declare("retry", owner_id=owner_id, message_ttl=10, **to("jobs"))
        jobs = await cluster.declare("jobs", owner_id=0, message_ttl=10, **to("retry"))
        consumer, inbox = await cluster.consume(0, jobs, credit=3)
        await cluster.store(0, jobs, [1])
        for count in (1, 2, 3):
            await cluster.wait(lambda count=count: len(inbox.deliveries) == count)
            cluster.call(0, consumer.settle, inbox.deliveries[-1:], "reject")
        assert deaths(inbox.deliveries[-1]) == [("retry", "expired"), ("jobs", "rejected")]
        await cluster.wait(lambda: cluster.relay(0).dead_letters.dropped_counts == {"cycle": 1})

    Relays(brokers=1).run(scenario)


@kinds
def test_a_possible_repeat_is_delivered_as_redelivered_even_after_another_queue(owner_id):
    async def scenario(cluster):
        _, inbox = await cluster.consume(0, await cluster.declare("due", owner_id=owner_id))
        await cluster.declare("delay", owner_id=owner_id, message_ttl=10, **to("due"))
        source = await cluster.declare("source", message_ttl=10, **to("delay"))
        for one in (message(1), as_repeat(message(2))):
            cluster.call(0, cluster.relay(0).publish, source, one)
        await cluster.wait(lambda: len(inbox.deliveries) == 2)
        assert [one.is_redelivered for one in inbox.deliveries] == [False, True]
        assert b"logcluster.repeat" not in to_delivery(inbox.deliveries[1].message, "").properties

    Relays(brokers=1).run(scenario)


def test_a_retry_publishes_only_the_copies_that_failed():
    async def scenario(cluster):
        source = await cluster.declare("source", dead_letter_exchange="amq.fanout")
        roomy = await cluster.declare("roomy", owner_id=0)
        narrow = await cluster.declare("narrow", owner_id=0, max_length=2, overflow="reject-publish")
        for target in (roomy, narrow):
            binding = Binding(source="amq.fanout", destination=target.name)
            await cluster.on(0, cluster.catalog(0).bind(binding, target.owner))
        await route(cluster, source, 1, 1, 1)
        await cluster.world.sleep_ms(1_000)
        _, inbox = await cluster.consume(0, narrow)
        await cluster.world.sleep_ms(5_000)
        assert ((await cluster.count(0, roomy)).ready_count, inbox.numbers) == (3, [1] * 3)
        assert deaths(inbox.deliveries[-1]) == [("source", "rejected")]

    Relays(brokers=1).run(scenario)


def test_a_durable_queue_keeps_its_letters_until_the_target_has_room():
    async def scenario(cluster):
        target = await cluster.declare("target", owner_id=0, max_length=1, overflow="reject-publish")
        await cluster.store(0, await cluster.declare("source", message_ttl=1, **to("target")), range(3))
        await cluster.world.sleep_ms(3_000)
        _, inbox = await cluster.consume(0, target)
        await cluster.world.sleep_ms(6_000)
        assert inbox.numbers == [0, 1, 2]

    Relays(brokers=1).run(scenario)


@kinds
def test_a_target_that_dead_letters_its_overflow_gets_no_retry(owner_id):
    async def scenario(cluster):
        last = await cluster.declare("last", owner_id=0)
        await cluster.declare("full", owner_id=owner_id, max_length=0, overflow="reject-publish-dlx", **to("last"))
        await route(cluster, await cluster.declare("source", **to("full")), 1)
        await cluster.world.sleep_ms(10)
        _, inbox = await cluster.consume(0, last)
        await cluster.world.sleep_ms(10)
        assert list(map(deaths, inbox.deliveries)) == [[("full", "maxlen"), ("source", "rejected")]]

    Relays(brokers=1).run(scenario)


def test_letters_that_can_never_arrive_are_dropped_and_counted(monkeypatch):
    async def scenario(cluster):
        router = cluster.relay(0).dead_letters
        await cluster.declare("durable")
        await cluster.declare("full", owner_id=0, max_length=0, overflow="reject-publish")
        await route(cluster, await cluster.declare("a", owner_id=0, dead_letter_exchange="missing"), 1)
        await route(cluster, await cluster.declare("b", owner_id=0, **to("missing")), 1)
        large = [(message(Random(0).randbytes(BATCH_SIZE_BYTES_MAX)), "rejected")]
        cluster.call(0, router.send, await cluster.declare("c", owner_id=0, **to("durable")), large)
        await cluster.world.sleep_ms(10)
        light = await cluster.declare("d", owner_id=0, max_length=0, **to("full"))
        await cluster.store(0, light, [1])
        refusing = await cluster.declare("e", owner_id=0, max_length=0, overflow="reject-publish-dlx", **to("durable"))
        cluster.relay(0).light_queues.memory.pool.bytes_max = 2_000
        cluster.publish(0, refusing, [bytes(2_000)])
        await cluster.world.sleep_ms(10)
        monkeypatch.setattr(router, "_make_letter", lambda *_: int("malformed"))
        await cluster.store(0, light, [1])
        await cluster.world.sleep_ms(10)
        causes = ["no_exchange", "no_route", "too_large", "refused", "overloaded", "malformed"]
        assert router.dropped_counts == dict.fromkeys(causes, 1)
        with pytest.raises(NotReady):
            await cluster.on(0, router.address(TopicId(bytes(16)), [(message(1), "expired")]))

    Relays(brokers=1).run(scenario)
