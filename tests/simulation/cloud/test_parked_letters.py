"""A message whose dead letter has nowhere else to go is parked in `dlq.GROUP`, and can be redriven from there."""

import asyncio
from unittest import mock

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.model import errors
from logcluster.model.cloud.queues import Redrive
from logcluster.model.routing.entries import DELAYED_MESSAGE, Binding, Exchange, NamedQueue
from logcluster.model.routing.holding import holding_topic

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def play(script, brokers=1):
    async def main(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client)

    CloudCluster(brokers=brokers).run(main)


async def declare(client, **queues):
    for name, arguments in queues.items():
        await client.admin.routing.declare_queue(NamedQueue(name=name, arguments=arguments))


async def reject(client, name, body):
    await client.admin.routing.publish("", name, body)
    await client.admin.routing.get(name, outcome="reject")
    await asyncio.sleep(2)


async def letters(client, group):
    return [(one.record.topic, one.record.value) async for one in client.dead_letters.read(group)]


async def bodies(client, name):
    return [message.body for message in await client.admin.routing.get(name, count=100)]


@pytest.mark.parametrize("cause", ["undeclared", "unbound", "deleted", "full"])
def test_a_letter_without_a_route_is_parked_and_returns_as_it_was_published(cause):
    async def script(_cluster, client):
        routing = client.admin.routing
        exchange = {"undeclared": "missing", "unbound": "amq.fanout"}.get(cause, "")
        passing = {"x-max-length": 0, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "missing"}
        await declare(client, jobs=TO_DEAD | {"x-dead-letter-exchange": exchange}, dead=passing)
        if cause == "deleted":
            await routing.delete_queue("dead")
        await routing.bind(Binding(source="amq.topic", destination="jobs", routing_key="#"))
        await routing.publish("amq.topic", "eu.order", b"job", properties={"correlation_id": "c-1"})
        await routing.get("jobs", outcome="reject")
        await asyncio.sleep(2)
        (listing,) = await client.dead_letters.groups()
        assert (listing.title, listing.topic, listing.undecided_count) == ("jobs", "dlq.amqp.jobs", 1)
        (letter,) = [one async for one in client.dead_letters.read("amqp.jobs")]
        assert letter.history.reason == "rejected" and "dead-letter exchange" in letter.history.error
        assert (await client.dead_letters.redrive("amqp.jobs")).count == 1
        await asyncio.sleep(1)
        (message,) = await routing.get("jobs", count=9)
        assert (message.exchange, message.routing_key, message.body) == ("amq.topic", "eu.order", b"job")
        assert message.properties["correlation_id"] == "c-1"

    play(script)


def test_a_parked_letter_stays_if_its_copy_would_lose_its_routing_key():
    async def check_acl(_operation, _kind, name):
        return mock.Mock(is_allowed=name != "amqp.amq.direct")

    async def script(_cluster, client):
        await declare(client, jobs=TO_DEAD)
        await client.admin.routing.bind(Binding(source="amq.direct", destination="jobs", routing_key="k"))
        await client.admin.routing.publish("amq.direct", "k", b"routed")
        await client.admin.routing.get("jobs", outcome="reject")
        await reject(client, "jobs", b"direct")
        client.admin.check_acl = check_acl
        assert (await client.dead_letters.redrive("amqp.jobs")).count == 1
        assert await letters(client, "amqp.jobs") == [("dlq.amqp.jobs", b"routed")]

    play(script)


def test_a_cycle_of_times_to_live_ends_in_one_parked_letter():
    async def script(_cluster, client):
        back = TO_DEAD | {"x-dead-letter-routing-key": "jobs", "x-message-ttl": 100}
        await declare(client, jobs=TO_DEAD | {"x-message-ttl": 100}, dead=back)
        await client.admin.routing.publish("", "jobs", b"job")
        await asyncio.sleep(5)
        assert await letters(client, "amqp.dead") == [("dlq.amqp.dead", b"job")]

    play(script)


def test_a_delayed_message_without_a_route_is_routed_again_by_a_redrive():
    async def script(_cluster, client):
        routing = client.admin.routing
        later = Exchange(name="later", type=DELAYED_MESSAGE, arguments={"x-delayed-type": "direct"})
        await routing.declare_exchange(later)
        await routing.publish("later", "key", b"due", properties={"headers": {"x-delay": 500}})
        await asyncio.sleep(3)
        (listing,) = await client.dead_letters.groups()
        assert listing.group == holding_topic(later)
        await declare(client, jobs={})
        await routing.bind(Binding(source="later", destination="jobs", routing_key="key"))
        assert (await client.dead_letters.redrive(listing.group)).count == 1
        await asyncio.sleep(2)
        assert await bodies(client, "jobs") == [b"due"]

    play(script)


def test_the_commands_cover_the_dead_letter_queue_and_the_parked_letters():
    async def script(_cluster, client):
        await declare(client, jobs=TO_DEAD)
        await reject(client, "jobs", b"parked")
        await declare(client, dead={})
        await reject(client, "jobs", b"routed")
        assert await letters(client, "amqp.jobs") == [("amqp.dead", b"routed"), ("dlq.amqp.jobs", b"parked")]
        counts = []
        receipt = await client.dead_letters.redrive("amqp.jobs", on_progress=lambda one: counts.append(one.count))
        assert (receipt.count, receipt.topics, counts) == (2, {"amqp.jobs": 2}, [1, 2])
        await asyncio.sleep(1)
        assert await bodies(client, "jobs") == [b"routed", b"parked"]
        assert await letters(client, "amqp.jobs") == []

    play(script)


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_the_letters_of_a_deleted_sqs_dead_letter_queue_are_parked(suffix):
    async def script(cluster, client):
        name, dead = "q" + suffix, "dead" + suffix
        await cluster.create(dead)
        await cluster.create(name, redrive=Redrive(dead, 1), is_content_deduplicated=bool(suffix))
        await cluster.ask("delete", dead)
        await cluster.send(name, [1, 2], groups=len(suffix))
        await cluster.receive(name, hidden_s=0)
        await asyncio.sleep(3)
        assert await letters(client, "sqs." + name) == [(f"dlq.sqs.{name}", b"1"), (f"dlq.sqs.{name}", b"2")]
        assert (await client.dead_letters.redrive("sqs." + name)).count == 2
        await asyncio.sleep(1)
        assert await cluster.drain(name) == [1, 2]

    play(script)


@pytest.mark.parametrize(("topic", "parking"), [("jobs", "dlq.g"), ("dlq.g", "dlq.dlq.g")])
def test_a_queue_never_takes_its_own_topic_for_its_dead_letters(topic, parking):
    async def script(_cluster, client):
        await client.admin.create_topic(topic, partitions=1)
        await client.admin.alter_group_config("g", {"queue.dead.letter.topic": topic})
        async with client.producer() as producer, client.queue(topic, group="g") as queue:
            await producer.send(topic, b"job")
            await (await queue.read(1, timeout_ms=2_000))[0].reject(reason="invalid")
            await asyncio.sleep(2)
            assert await letters(client, "g") == [(parking, b"job")]
            assert (await client.dead_letters.redrive("g")).count == 1
            assert [job.value for job in await queue.read(9, timeout_ms=2_000)] == [b"job"]

    play(script)


@pytest.mark.parametrize("group", ["amqp.jobs", "amqp.dead"])
def test_a_purge_takes_the_messages_of_an_amqp_queue_only_if_that_queue_is_named(group):
    async def script(_cluster, client):
        await declare(client, jobs=TO_DEAD, dead={})
        await reject(client, "jobs", b"work")
        assert (await client.dead_letters.purge(group, dry_run=True)).count == 1
        with pytest.raises(errors.InvalidRequest, match="may be a work queue"):
            await client.dead_letters.purge(group)
        assert (await client.dead_letters.purge(group, topic="amqp.dead")).count == 1

    play(script)


def test_a_purge_discards_parked_letters_beside_an_empty_dead_letter_queue():
    async def script(_cluster, client):
        await declare(client, jobs=TO_DEAD)
        await reject(client, "jobs", b"parked")
        await declare(client, dead={})
        receipt = await client.dead_letters.purge("amqp.jobs")
        assert (receipt.count, receipt.topic, receipt.is_dry_run) == (1, "dlq.amqp.jobs", False)
        assert await letters(client, "amqp.jobs") == []

    play(script)


@pytest.mark.parametrize("where", [{"error": ""}, {"error": None}, {"key": None}])
def test_a_filter_that_an_unset_variable_has_emptied_is_refused(where):
    async def script(_cluster, client):
        await declare(client, jobs=TO_DEAD)
        await reject(client, "jobs", b"parked")
        for settle in (client.dead_letters.purge, client.dead_letters.redrive):
            with pytest.raises(errors.InvalidRequest, match="filter"):
                await settle("amqp.jobs", where=where)
        assert await letters(client, "amqp.jobs") == [("dlq.amqp.jobs", b"parked")]

    play(script)
