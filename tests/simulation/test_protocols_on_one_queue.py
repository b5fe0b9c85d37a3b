"""A queue that several protocols use at once: transactions, native workers and deletion under live clients."""

import asyncio
from functools import partial
from unittest import mock

import pytest
from support.sim.relays import Relays

from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import LogClusterError, PreconditionFailed
from logcluster.runtime.scope import TaskScope


def scenario(script, **settings):
    def test():
        async def main(cluster):
            async with cluster.world.connect(cluster.world.driver) as client:
                await script(cluster, client)

        Relays(brokers=1, settings={"groups.initial_rebalance_delay_ms": 0, **settings}).run(main)

    return test


@scenario
async def test_a_queue_with_messages_behind_an_open_transaction_is_not_empty(cluster, client):
    queue = await cluster.declare("q")
    async with client.producer(transactional_id="t") as producer, producer.transaction() as transaction:
        await transaction.send(queue.topic, b"uncommitted")
        await cluster.store(0, queue, [b"confirmed"])
        with pytest.raises(PreconditionFailed, match="open transaction"):
            await client.admin.routing.delete_queue("q", if_empty=True)
    assert await cluster.log_of(queue) == [b"uncommitted", b"confirmed"]


async def purge_across_a_transaction(cluster, client, queue, purge):
    await cluster.store(0, queue, [b"before"])
    await cluster.count(0, queue)
    async with client.producer(transactional_id="t") as producer:
        async with producer.transaction() as transaction:
            await transaction.send(queue.topic, b"uncommitted")
            await cluster.store(0, queue, [b"behind"])
            with pytest.raises(PreconditionFailed, match="open transaction"):
                await purge()
            assert (await cluster.count(0, queue)).ready_count == 1, "nothing was purged"
            purging = asyncio.ensure_future(purge())
            await asyncio.sleep(1)
        assert await purging == 3


@scenario
async def test_an_amqp_purge_waits_for_an_open_transaction_or_is_refused(cluster, client):
    queue = await cluster.declare("q")
    await purge_across_a_transaction(cluster, client, queue, lambda: client.admin.routing.purge_queue("q"))


@scenario
async def test_a_native_purge_waits_for_an_open_transaction_or_is_refused(cluster, client):
    queue = await cluster.declare("q")
    await purge_across_a_transaction(cluster, client, queue, lambda: client.admin.queues.purge(queue.topic))


@scenario
async def test_an_auto_delete_queue_stays_until_its_native_workers_have_left_too(cluster, client):
    queue = await cluster.declare("q", is_auto_delete=True)
    consumer, _ = await cluster.consume(0, queue)
    async with client.queue(queue.topic, group=queue.topic) as worker:
        assert await worker.read(1, timeout_ms=1_000) == []
        cluster.call(0, consumer.close)
        await asyncio.sleep(20)
        await cluster.store(0, queue, [b"for the worker"])
        await worker.ack(await worker.read(1))
    await cluster.wait(lambda: queue.topic not in cluster.nodes[0].node.context.image().topic_ids)


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize("way", ["ack", "transactional-ack", "offsets", "transactional-offsets"])
def test_settling_a_record_of_a_deleted_topic_fails_at_once(way, is_recreated):
    async def script(cluster, client):
        await client.admin.create_topic("jobs", partitions=1)
        await client.admin.create_topic("results", partitions=1)
        async with client.producer() as producer:
            await producer.send("jobs", b"old")
        is_consumer = way.endswith("offsets")
        source = (
            client.consumer("jobs", group="g", start="earliest") if is_consumer else client.queue("jobs", group="g")
        )
        async with source as reader, client.producer(transactional_id="t") as producer:
            records = await reader.read(1)
            async with cluster.world.connect(cluster.world.driver) as other:
                await other.admin.delete_topic("jobs")
                if is_recreated:
                    await other.admin.create_topic("jobs", partitions=1)

            async def settle():
                if way == "ack":
                    return await reader.ack(records)
                if way == "offsets":
                    return await reader.commit()
                async with producer.transaction(reader if is_consumer else None) as transaction:
                    await transaction.send("results", b"result")
                    if not is_consumer:
                        await transaction.ack(records)

            began_ms = cluster.world.now_ms
            # The coordinator's refusal of a plain commit may arrive before the client has heard of the deletion.
            cause = "(was deleted|does not exist)" if way == "offsets" else "was deleted"
            with pytest.raises(LogClusterError, match=f"'jobs' {cause}") as raised:
                await settle()
            assert raised.value.definite and cluster.world.now_ms - began_ms < 10_000

    scenario(script)()


@pytest.mark.parametrize("name", ["amqp.jobs", "sqs.jobs"])
def test_no_topic_is_created_automatically_under_the_name_of_a_queue(name):
    async def script(cluster, client):
        node = cluster.nodes[0]
        context = node.node.context

        async def request(*names):
            async with TaskScope("test") as scope:
                automatic = AutomaticTopics(
                    context.admin, image=context.image, is_on=True, clock=context.clock, scope=scope
                )
                for one in names:
                    automatic.want(THIS_NODE, one)
                await asyncio.sleep(2)

        await cluster.on(0, request(f"{name}-without-queues"))
        await cluster.declare("other")
        await cluster.on(0, request(name, "plain"))
        assert {*await client.admin.list_topics()} == {f"{name}-without-queues", "amqp.other", "plain"}

    scenario(script)()


@scenario
async def test_the_marks_of_a_redrive_or_purge_are_not_written_to_an_amqp_queue(cluster, client):
    queue = await cluster.declare("letters")
    await client.admin.create_topic("jobs", partitions=1)
    await client.admin.alter_group_config("g", {"queue.dead.letter.topic": queue.topic})
    async with client.producer() as producer:
        await producer.send("jobs", b"job")
    async with client.queue("jobs", group="g") as worker:
        for settle in (
            partial(client.dead_letters.redrive, only_group=True),
            client.dead_letters.redrive,
            partial(client.dead_letters.purge, topic=queue.topic),
        ):
            await (await worker.read(1))[0].reject()
            await asyncio.sleep(2)
            assert (await settle("g")).count == 1
    assert await cluster.log_of(queue) == [b"job"] * 3
    assert (await cluster.count(0, queue)).ready_count == 0


@scenario
async def test_a_queue_that_cannot_be_counted_does_not_hide_the_others(cluster, client):
    queues = [await cluster.declare(name) for name in ("stuck", "fine")]
    for queue in queues:
        await cluster.store(0, queue, [b"one"])
    counts = LocalQueues.counts

    async def count_or_hang(self, group, item):
        return await (asyncio.Event().wait() if "stuck" in group else counts(self, group, item))

    with mock.patch.object(LocalQueues, "counts", count_or_hang):
        stuck, fine = await client.admin.routing.count(queues)
    assert fine.ready_count == 1 and "queue describe amqp.stuck" in stuck.hint


@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_delayed_record_for_a_deleted_topic_fails_at_once(is_recreated):
    async def script(cluster, client):
        await client.admin.create_topic("jobs", partitions=1)
        async with client.producer() as producer:
            await producer.send("jobs", b"first", delay_ms=60_000)
            async with cluster.world.connect(cluster.world.driver) as other:
                await other.admin.delete_topic("jobs")
                if is_recreated:
                    await other.admin.create_topic("jobs", partitions=1)
            began_ms = cluster.world.now_ms
            with pytest.raises(LogClusterError, match="'jobs' was deleted") as raised:
                await producer.send("jobs", b"second", delay_ms=60_000)
            assert raised.value.definite and cluster.world.now_ms - began_ms < 10_000
            if is_recreated:
                await producer.send("jobs", b"third", delay_ms=60_000)

    scenario(script)()


@scenario
async def test_a_queue_does_not_expire_while_it_is_received_from_by_lease(cluster, client):
    async def exists():
        return queue.topic in await client.admin.list_topics()

    queue = await cluster.declare("q", expires=2_000)
    leases = client.leases(queue.topic, group=queue.topic)
    for _ in range(5):
        await leases.receive(1, wait_ms=0)
        await asyncio.sleep(1)
        assert await exists(), "it expired between requests"
    waiting = asyncio.ensure_future(leases.receive(1, wait_ms=10_000, visibility_timeout_ms=60_000))
    await asyncio.sleep(5)
    assert await exists(), "it expired during a long poll"
    await cluster.store(0, queue, [1, 2])
    (job,) = await waiting
    await asyncio.sleep(40)
    assert await exists(), "it expired during a lease"
    await leases.delete(job.receipt)
    await asyncio.sleep(3)
    assert not await exists()


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_running_lease_prevents_expiry_and_a_deletion_if_unused(is_restarted):
    async def script(cluster, client):
        queue = await cluster.declare("q", expires=2_000)
        await cluster.store(0, queue, [1, 2])
        await client.leases(queue.topic, group=queue.topic).receive(1, wait_ms=1_000, visibility_timeout_ms=60_000)
        if is_restarted:
            cluster.world.nodes[0].crash()
        await asyncio.sleep(45)
        assert queue.topic in await client.admin.list_topics()
        with pytest.raises(PreconditionFailed, match="in use"):
            await client.admin.routing.delete_queue("q", if_unused=True)
        await asyncio.sleep(45)
        assert queue.topic not in await client.admin.list_topics()

    scenario(script, **{"queues.failure_grace_ms": 5_000})()
