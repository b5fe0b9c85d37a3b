"""A restore keeps the messages of a queue, or says that it cannot."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import play, send, values_of
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.expiry import RestoredAges
from logcluster.apps.backup.letter_routes import LetterRoutes
from logcluster.apps.backup.targets import Targets
from logcluster.client.admin.routing import ConnectionListing
from logcluster.core.metadata.topic_config import TTL_START_KEY
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import BackupRefused, ClusterAuthorizationFailed, RequestTimedOut
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue
from logcluster.protocols.sqs.queues.component import CloudQueues

TTL_MS = 3_000
LATER_MS = 65_000


async def declare_route(routing):
    await routing.declare_exchange(Exchange(name="dlx", type="fanout"))
    await routing.declare_queue(NamedQueue(name="dead"))
    await routing.bind(Binding(source="dlx", destination="dead"))


@pytest.fixture(scope="module")
def stores():
    """A backup of the cluster, and one of only the queue `retry`."""
    whole, single = MemoryStore(), MemoryStore()

    async def source(world, client):
        await declare_route(client.admin.routing)
        arguments = {"x-message-ttl": TTL_MS, "x-dead-letter-exchange": "dlx"}
        await client.admin.routing.declare_queue(NamedQueue(name="retry", arguments=arguments))
        await send(client, "amqp.retry", [b"job"])
        await create_backup(client, whole)
        await create_backup(client, single, topics=["amqp.retry"])

    play(source)
    return whole, single


@pytest.mark.parametrize("remedy", ["restore", "declare"])
def test_a_queue_is_not_restored_without_the_route_of_its_overdue_messages(stores, remedy):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        with pytest.raises(BackupRefused, match="exchange 'dlx'") as refusal:
            await restore_backup(client, stores[0], topics=["amqp.retry"])
        assert "`--topic amqp.dead`" in refusal.value.hint
        assert await client.admin.list_topics() == {}
        if remedy == "declare":
            await declare_route(client.admin.routing)
        topics = ["amqp.retry"] if remedy == "declare" else ["amqp.retry", "amqp.dead"]
        (warning,) = (await restore_backup(client, stores[0], topics=topics)).warnings
        assert "starts again: amqp.retry;" in warning
        await world.sleep_ms(TTL_MS + 3_000)
        assert len(await values_of(client, "amqp.dead")) == 1

    play(target)


def test_a_route_that_the_backup_lacks_is_a_warning_and_a_renamed_copy_does_not_expire(stores):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        assert "exchange 'dlx'" in str((await restore_backup(client, stores[1])).warnings)
        result = await restore_backup(client, stores[1], topics={"amqp.retry": "saved"}, config={"retention.ms": -1})
        assert "time to live" not in str(result.warnings)
        await world.sleep_ms(3_000)
        assert await values_of(client, "saved") == [b"job"]

    play(target)


@pytest.fixture(scope="module")
def old_backup():
    """Each queue has two messages. Except in `fresh`, they expire within a minute, and one has been delivered."""
    store = MemoryStore()

    async def source(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await cluster.create("leased", retention_s=60)
            await cluster.send("leased", range(2))
            await cluster.receive("leased", count_max=1, hidden_s=5)
            await cluster.create("fresh")
            await cluster.send("fresh", range(2))
            await client.admin.routing.declare_queue(NamedQueue(name="own"))
            await send(client, "amqp.own", [b"0", b"1"], ttl_ms=TTL_MS)
            async with client.queue("amqp.own", group="amqp.own", prefetch=1) as queue:
                await queue.nack(await queue.read(1), delay_ms=1_000)
            await create_backup(client, store)

    CloudCluster(brokers=1).run(source)
    return store


def test_the_time_to_live_of_every_unfinished_message_starts_again(old_backup):
    async def script(cluster, client):
        (warning,) = (await restore_backup(client, old_backup)).warnings
        assert "starts again: amqp.own, sqs.leased;" in warning
        assert (await client.admin.describe_config("sqs.fresh"))[TTL_START_KEY].is_default
        await cluster.world.sleep_ms(1_500)
        assert sorted(await cluster.drain("leased")) == [0, 1]
        own = cluster.catalog(0).view.queue("/", "own")
        assert (await cluster.count(0, own)).ready_count == 2
        await cluster.world.sleep_ms(2 * TTL_MS)
        assert (await cluster.count(0, own)).ready_count == 0

    async def target(cluster):
        await cluster.world.sleep_ms(LATER_MS)
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client)

    CloudCluster(brokers=1).run(target)


def test_a_restore_can_keep_the_expiry_times_in_the_messages(old_backup):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        await restore_backup(client, old_backup, config={TTL_START_KEY: 0})
        async with client.queue("amqp.own", group="amqp.own") as queue:
            assert not await queue.read(2, timeout_ms=1_500)

    play(target)


def test_an_overdue_scheduled_record_keeps_its_time_to_live():
    store = MemoryStore()

    async def source(world, client):
        await client.admin.create_topic("jobs", partitions=1)
        async with client.producer() as producer:
            await producer.send("jobs", b"job", delay_ms=10_000, ttl_ms=10_000)
        await create_backup(client, store)

    async def target(world, client):
        await world.sleep_ms(40_000)
        world.driver.clock.skew_ms = -3_600_000
        async with world.connect(world.driver) as restoring:
            await restore_backup(restoring, store)
        world.driver.clock.skew_ms = 0
        async with client.queue("jobs", group="g") as queue:
            assert [one.value for one in await queue.read(1, timeout_ms=5_000)] == [b"job"]

    play(source)
    play(target)


@pytest.mark.medium
def test_the_clock_of_the_restoring_machine_does_not_expire_messages(stores):
    async def target(world, _):
        await world.sleep_ms(2 * TTL_MS)
        world.driver.clock.skew_ms = -3_600_000
        async with world.connect(world.driver) as client:
            await restore_backup(client, stores[0])
            async with client.queue("amqp.retry", group="amqp.retry") as queue:
                assert [one.value for one in await queue.read(1, timeout_ms=1_500)] == [b"job"]

    play(target)


@pytest.mark.parametrize(("exchange", "pattern"), [("amq.direct", "jobs.due"), ("amq.topic", "jobs.*")])
def test_a_binding_for_another_key_is_no_route(exchange, pattern):
    async def script(_world, client):
        routing, store = client.admin.routing, MemoryStore()
        for name, key in (("dead", pattern), ("other", "other")):
            await routing.declare_queue(NamedQueue(name=name))
            await routing.bind(Binding(source=exchange, destination=name, routing_key=key))
        arguments = {"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "jobs.due"}
        await routing.declare_queue(NamedQueue(name="retry", arguments=arguments))
        await send(client, "amqp.retry", [b"job"])
        await create_backup(client, store)
        for name in ("retry", "dead"):
            await routing.delete_queue(name)
        await routing.declare_queue(NamedQueue(name="dead"))
        with pytest.raises(BackupRefused, match="leads to no queue") as refusal:
            await restore_backup(client, store, topics=["amqp.retry"])
        assert "`--topic amqp.dead`" in refusal.value.hint

    play(script)


@pytest.mark.parametrize("ttl_ms", ["-1", "1209600000"])
def test_a_time_to_live_that_the_queue_overrules_expires_nothing(stores, ttl_ms):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        result = await restore_backup(client, stores[0], config={"queue.message.ttl.ms": ttl_ms})
        await world.sleep_ms(TTL_MS - 1_000)
        assert await values_of(client, "amqp.dead") == []
        assert "does not apply to AMQP and SQS queues" in str(result.warnings)

    play(target)


@pytest.mark.parametrize("sender", ["dead letters", "clients"])
def test_an_empty_queue_is_not_replaced_while_messages_can_arrive(stores, monkeypatch, sender):
    async def connections(_):
        return SimpleNamespace(connections=[SimpleNamespace(virtual_host="/")], unreachable={})

    async def target(_world, client):
        routing = client.admin.routing
        await declare_route(routing)
        if sender == "clients":
            monkeypatch.setattr(type(routing), "connections", connections)
        else:
            await routing.declare_queue(NamedQueue(name="retry", arguments={"x-dead-letter-exchange": "dlx"}))
        with pytest.raises(BackupRefused, match=sender):
            await restore_backup(client, stores[0], topics=["amqp.dead"])

    play(target)


@pytest.mark.parametrize("obstacle", ["broker 7", "may not list", "ACLs hide"])
def test_an_empty_queue_is_not_replaced_while_its_senders_are_unknown(stores, monkeypatch, obstacle):
    async def connections(_):
        if obstacle == "may not list":
            raise ClusterAuthorizationFailed("denied")
        return ConnectionListing(connections=(), unreachable={7: "timed out"} if obstacle == "broker 7" else {})

    async def target(_world, client):
        async def definitions(_, **_options):
            return present

        routing = client.admin.routing
        await declare_route(routing)
        present = replace(await routing.definitions(), is_partial=obstacle == "ACLs hide")
        monkeypatch.setattr(type(routing), "connections", connections)
        monkeypatch.setattr(type(routing), "definitions", definitions)
        with pytest.raises(BackupRefused, match=obstacle):
            await restore_backup(client, stores[0], topics=["amqp.dead"])
        await routing.delete_queue("dead")
        await restore_backup(client, stores[0], topics=["amqp.dead"])

    play(target)


@pytest.mark.parametrize(
    ("kind", "key", "expected"),
    [
        ("direct", "job", ["amqp.dead"]),
        ("topic", "other", ["amqp.rest"]),
        ("fanout", None, ["amqp.dead"]),
        ("direct", None, ["amqp.dead", "amqp.rest"]),
        ("headers", "job", ["amqp.dead", "amqp.rest"]),
    ],
)
def test_an_alternate_exchange_is_a_route_unless_a_binding_must_match(kind, key, expected):
    definitions = Definitions(
        exchanges=(Exchange(name="dlx", type=kind, arguments={"alternate-exchange": "amq.fanout"}),),
        queues=(NamedQueue(name="dead"), NamedQueue(name="rest")),
        bindings=(
            Binding(source="dlx", destination="dead", routing_key="job", arguments={"a": 1}),
            Binding(source="amq.fanout", destination="rest"),
        ),
    )
    queue = NamedQueue(name="retry")
    queue = replace(queue, options=replace(queue.options, dead_letter_exchange="dlx", dead_letter_routing_key=key))
    assert LetterRoutes(definitions).receivers(queue) == expected


def test_an_sqs_queue_has_its_attributes_while_it_is_filled(old_backup, monkeypatch):
    apply = RestoredAges.apply

    async def target(world, client):
        async def create_first(ages):
            node = world.nodes[0]
            queues = node.node.components.require(CloudQueues).definitions
            await node.process.spawn(queues.create(THIS_NODE, "leased", {}, {}), name="create")
            return await apply(ages)

        monkeypatch.setattr(RestoredAges, "apply", create_first)
        await restore_backup(client, old_backup)
        assert (await client.admin.describe_config("sqs.leased"))["queue.message.ttl.ms"].value == "60000"

    play(target)


@pytest.mark.parametrize("step", ["filling", "opening"])
def test_a_restore_that_is_resumed_later_expires_nothing(stores, monkeypatch, step):
    async def interrupted(targets, *_):
        if step == "opening":
            await targets._admin.alter_topic("amqp.retry", {"restore.id": targets.restore_id + ".done"})
        raise RequestTimedOut("interrupted")

    async def target(world, client):
        config = {"queue.message.ttl.ms": 1} if step == "filling" else {}
        with monkeypatch.context() as patch, pytest.raises(RequestTimedOut):
            patch.setattr(Targets, "open", interrupted)
            await restore_backup(client, stores[0], config=config)
        await world.sleep_ms(2 * TTL_MS)
        await restore_backup(client, stores[0], config=config)
        await world.sleep_ms(500)
        async with client.queue("amqp.retry", group="amqp.retry") as queue:
            assert [one.value for one in await queue.read(1, timeout_ms=1_500)] == [b"job"]

    play(target)


def test_a_dead_letter_waits_for_the_queue_that_is_being_restored(stores, monkeypatch):
    apply = RestoredAges.apply

    async def target(world, client):
        async def send_first(ages):
            arguments = {"x-message-ttl": 1, "x-dead-letter-exchange": "dlx"}
            await client.admin.routing.declare_queue(NamedQueue(name="retry", arguments=arguments))
            await send(client, "amqp.retry", [b"letter"])
            await world.sleep_ms(2_000)
            return await apply(ages)

        monkeypatch.setattr(RestoredAges, "apply", send_first)
        await restore_backup(client, stores[0], topics=["amqp.dead"])
        await world.sleep_ms(5_000)
        assert await values_of(client, "amqp.dead") == [b"letter"]

    play(target)


@pytest.mark.medium
def test_a_time_to_live_that_an_sqs_queue_overrules_expires_nothing():
    async def script(world, client):
        node, store = world.nodes[0], MemoryStore()
        queues = node.node.components.require(CloudQueues).definitions
        await node.process.spawn(queues.create(THIS_NODE, "mail", {"retention_s": 60}, {}), name="create")
        await send(client, "sqs.mail", [b"kept"])
        await create_backup(client, store)
        await client.admin.delete_topic("sqs.mail")
        await world.sleep_ms(LATER_MS)
        await restore_backup(client, store, config={"queue.message.ttl.ms": "-1"})
        async with client.queue("sqs.mail", group="sqs.mail") as queue:
            assert [job.value for job in await queue.read(1, timeout_ms=3_000)] == [b"kept"]

    play(script)


def test_an_exchange_of_another_type_that_breaks_the_route_prevents_the_restore():
    store = MemoryStore()

    async def source(_world, client):
        await declare_route(client.admin.routing)
        arguments = {"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": "job"}
        await client.admin.routing.declare_queue(NamedQueue(name="retry", arguments=arguments))
        await send(client, "amqp.retry", [b"job"])
        await create_backup(client, store)

    async def target(_world, client):
        await client.admin.routing.declare_exchange(Exchange(name="dlx", type="direct"))
        with pytest.raises(BackupRefused, match="exchange 'dlx'") as refusal:
            await restore_backup(client, store)
        assert "--topic" not in refusal.value.hint

    play(source)
    play(target)


def test_a_queue_is_not_restored_while_one_of_its_receivers_is_missing(stores):
    async def target(_world, client):
        routing = client.admin.routing
        await routing.declare_exchange(Exchange(name="dlx", type="fanout"))
        await routing.declare_queue(NamedQueue(name="other"))
        await routing.bind(Binding(source="dlx", destination="other"))
        with pytest.raises(BackupRefused, match=r"does not lead to amqp\.dead"):
            await restore_backup(client, stores[0], topics=["amqp.retry"])

    play(target)


def test_a_restore_to_an_earlier_time_warns_of_messages_that_have_moved_since():
    async def script(world, client):
        store = MemoryStore()
        await client.admin.create_topic("t", partitions=1)
        await send(client, "t", [b"delayed"], delay_ms=2_000)
        until_ms = world.driver.clock.now_ms()
        await world.sleep_ms(4_000)
        await create_backup(client, store)
        await client.admin.delete_topic("t")
        assert "delivered or dead-lettered" in str((await restore_backup(client, store, until_ms=until_ms)).warnings)

    play(script)


def test_a_prepared_job_keeps_its_time_to_live():
    store = MemoryStore()

    async def source(world, client):
        await client.admin.create_topic("jobs", partitions=1, config={"queue.group": "g"})
        async with client.producer(transactional_id="x") as producer, producer.transaction(prepare=True) as txn:
            txn.send_nowait("jobs", b"job", ttl_ms=10_000)
            await txn.prepare("shop")
        await create_backup(client, store)

    async def target(world, client):
        await world.sleep_ms(20_000)
        await restore_backup(client, store)
        (prepared,) = await client.admin.transactions.prepared()
        await client.resume(prepared.token).commit()
        async with client.queue("jobs", group="g") as queue:
            assert [one.value for one in await queue.read(1, timeout_ms=5_000)] == [b"job"]

    play(source)
    play(target)
