"""What the registry does when its topic is foreign, damaged, deleted, compacted or out of reach."""

import asyncio
import itertools
from functools import partial

import pytest
from support.sim.registries import Instance, record

from logcluster.apps.schema_registry.store import BARRIER_KEY, TOPIC_CONFIG
from logcluster.broker.coordinators.transactions.marker_sender import MarkerSender
from logcluster.client.fetching.topic_reader import TopicReader
from logcluster.client.transactions.instance import Instance as TransactionalInstance
from logcluster.model.errors import RequestTimedOut
from logcluster.runtime.fan_out import together
from logcluster_sim.world import World, WorldOptions

TOPIC = "_schemas"


def play(script, brokers=1):
    world = World(1, WorldOptions(brokers=brokers))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            await script(world, client, Instance(world, "registry"))

    world.run(main)


async def add(registry, subject, body):
    return await registry.request("POST", f"/subjects/{subject}/versions", body)


async def id_of(registry, subject, body):
    reply = await add(registry, subject, body)
    assert reply.code == 200, reply
    return reply.value["id"]


async def send(client, key, value):
    async with client.producer() as producer:
        await producer.send(TOPIC, value, key, partition=0)


async def stored(client):
    async with client.consumer(TOPIC, start="earliest", until="end", isolation="read_committed") as consumer:
        return [(one.key, one.value) async for one in consumer]


async def assert_refuses(world, registry, text):
    await world.sleep_ms(8_000)
    for reply in (await add(registry, "new", record("new")), await registry.request("GET", "/subjects")):
        assert reply.code == 50001 and text in reply.message, reply
    ready = await registry.request("GET", "/readyz")
    assert ready.status == 503 and text in ready.message


def test_only_a_write_creates_the_topic():
    async def script(world, client, registry):
        assert (await registry.request("GET", "/subjects")).value == []
        assert (await add(registry, "a", {"schema": "{"})).code == 42201
        assert (await registry.request("GET", "/readyz")).code == 200
        assert not await client.admin.list_topics()
        known = await id_of(registry, "a", record("x"))
        before = await client.reader(TOPIC).ranges()
        assert await id_of(Instance(world, "other"), "a", record("x")) == known
        assert await client.reader(TOPIC).ranges() == before

    play(script)


@pytest.mark.parametrize(
    ("options", "key", "text"),
    [
        ({"config": {}}, None, "cleanup.policy is delete"),
        ({"config": {"cleanup.policy": "compact,delete"}}, None, "cleanup.policy"),
        ({"partitions": 2}, None, "2 partitions"),
        ({}, b'{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}', "Confluent"),
        ({}, b'{"logcluster":2}', "newer version"),
        ({}, b'{"logcluster":1,"kind":"version"}', "damaged"),
        ({}, b'{"logcluster":1,"kind":"mode","subject":null}', "first records were deleted"),
    ],
)
def test_a_foreign_topic_is_reported_and_left_alone(options, key, text):
    async def script(world, client, registry):
        await client.admin.create_topic(TOPIC, **{"partitions": 1, "config": TOPIC_CONFIG, **options})
        if key is not None:
            await send(client, key, b'{"mode":null}')
        await assert_refuses(world, registry, text)
        assert (await client.reader(TOPIC).ranges())[0].end == (key is not None)

    play(script)


def test_a_stray_record_stops_the_registry_until_a_tombstone_withdraws_it():
    async def script(world, client, registry):
        known = await id_of(registry, "a", record("x"))
        await send(client, b"stray", b"\xff")
        await assert_refuses(world, registry, "another program")
        assert (await registry.request("GET", f"/schemas/ids/{known}")).code == 200
        await send(client, b"stray", None)
        assert (await add(registry, "a", record("x", "y?"))).code == 200

    play(script)


def test_a_deleted_topic_is_accepted_again_only_with_its_schemas():
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        backup = await stored(client)
        await client.admin.delete_topic(TOPIC)
        await assert_refuses(world, registry, "was deleted")
        assert not await client.admin.list_topics()
        await add(Instance(world, "unaware"), "a", record("other"))
        await assert_refuses(world, registry, "was replaced")
        await client.admin.delete_topic(TOPIC)
        await client.admin.create_topic(TOPIC, partitions=1, config=TOPIC_CONFIG)
        for key, value in backup:
            await send(client, key, value)
        assert (await add(registry, "b", record("y"))).code == 200

    play(script)


@pytest.mark.parametrize("keeps_topic_id", [False, True])
def test_the_ids_that_a_restored_topic_lacks_keep_their_meaning(monkeypatch, keeps_topic_id):
    if keeps_topic_id:  # as after restoring the brokers' disks
        monkeypatch.setattr(TopicReader, "topic_id", property(lambda _: b"same", lambda *_: None), raising=False)

    async def script(world, client, registry):
        async def restore(records):
            await client.admin.delete_topic(TOPIC)
            await client.admin.create_topic(TOPIC, partitions=1, config=TOPIC_CONFIG)
            for key, value in records:
                await send(client, key, value)

        await add(registry, "a", record("x"))
        older = await stored(client)
        lost = await id_of(registry, "b", record("y"))
        await add(registry, "c", record("z"))
        await restore(older)
        unaware, path = Instance(world, "unaware"), f"/schemas/ids/{lost}"
        assert await id_of(unaware, "b", record("other")) != lost
        await world.sleep_ms(10_000)
        assert [(await one.request("GET", path)).code for one in (registry, unaware)] == [200, 40403]
        assert await id_of(unaware, "again", record("y")) == lost
        assert (await unaware.request("GET", path)).value == (await registry.request("GET", path)).value

    play(script)


@pytest.mark.parametrize("loss", ["deleted", "emptied", "expired"])
def test_an_instance_that_starts_after_a_loss_gives_no_id_a_second_meaning(loss):
    async def script(world, client, registry):
        lost = await id_of(registry, "a", record("account", "amount"))
        registry.kill()
        if loss == "deleted":
            await client.admin.delete_topic(TOPIC)
        else:
            await client.admin.alter_topic(TOPIC, {"cleanup.policy": "delete"})
            if loss == "emptied":
                await client.admin.delete_records({(TOPIC, 0): (await client.reader(TOPIC).ranges())[0].end})
            else:
                await client.admin.alter_topic(TOPIC, {"retention.ms": 1, "segment.ms": 1})
            while not (await client.reader(TOPIC).ranges())[0].start:
                await world.sleep_ms(10_000)
            await client.admin.alter_topic(TOPIC, {"cleanup.policy": "compact"})
        fresh = Instance(world, "fresh")
        assert (await add(fresh, "a", record("amount", "account"))).code == (200 if loss == "deleted" else 50001)
        assert (await fresh.request("GET", f"/schemas/ids/{lost}")).code == (40403 if loss == "deleted" else 50001)

    play(script)


def test_a_running_instance_notices_that_records_were_deleted():
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        await client.admin.alter_topic(TOPIC, {"cleanup.policy": "delete"})
        await client.admin.delete_records({(TOPIC, 0): 1})
        await client.admin.alter_topic(TOPIC, {"cleanup.policy": "compact"})
        await assert_refuses(world, registry, "first records were deleted")

    play(script)


def test_a_version_without_its_schema_is_not_served():
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        await send(client, b'{"logcluster":1,"kind":"version","subject":"a","version":2}', b'{"id":9,"state":"live"}')
        await assert_refuses(world, registry, "id 9 is missing")

    play(script)


def test_compaction_removes_a_deleted_schema_but_not_its_id():
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        eager = {"segment.ms": 1, "delete.retention.ms": 0, "min.cleanable.dirty.ratio": 0}
        await client.admin.alter_topic(TOPIC, eager)
        removed = await id_of(registry, "b", record("secret"))
        await registry.request("DELETE", "/subjects/b")
        await registry.request("DELETE", "/subjects/b?permanent=true")
        while b"secret" in b"".join(value for _, value in await stored(client)):
            await registry.request("PUT", "/config", {"compatibility": "NONE"})
            await registry.request("DELETE", "/config")
            await world.sleep_ms(10_000)
        fresh = Instance(world, "fresh")
        assert (await fresh.request("GET", "/subjects?deleted=true")).value == ["a"]
        assert await id_of(fresh, "b", record("secret")) != removed

    play(script)


def test_known_ids_and_their_references_are_served_during_an_outage():
    async def script(world, client, registry):
        other = Instance(world, "other")
        await add(other, "item", record("x", name="Item"))
        known = await id_of(
            other, "list", {"schema": '["Item"]', "references": [{"name": "Item", "subject": "item", "version": 1}]}
        )
        await world.sleep_ms(3_000)
        world.nodes[0].keep_down = True
        world.nodes[0].crash()
        for _ in range(2):
            for path in (f"/schemas/ids/{known}", "/subjects/item/versions/1", "/healthz"):
                started_ms = world.now_ms
                assert (await registry.request("GET", path)).code == 200
                assert world.now_ms - started_ms < 2_000
            assert (await registry.request("GET", "/schemas/ids/3")).code == 50001  # unknown is not absent
        assert (await registry.request("GET", "/readyz")).code == 503
        world.nodes[0].start()
        await world.sleep_ms(15_000)
        assert (await add(registry, "a", record("y"))).code == 200

    play(script)


def test_the_open_transaction_of_a_dead_writer_delays_nobody(monkeypatch):
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        doomed, reached = Instance(world, "doomed"), asyncio.Event()

        async def never(*_, **__):
            reached.set()
            await asyncio.Event().wait()

        with monkeypatch.context() as patch:
            patch.setattr(TransactionalInstance, "commit", never)
            world.driver.spawn(add(doomed, "b", record("lost")), name="write")
            await world.wait(reached.is_set, timeout_ms=5_000, what="the writer is about to commit")
        doomed.kill()
        started_ms = world.now_ms
        assert (await registry.request("GET", "/subjects")).value == ["a"]
        assert (await add(registry, "c", record("y"))).code == 200
        assert world.now_ms - started_ms < 1_000

    play(script)


def test_a_write_is_read_at_another_instance_although_its_marker_is_late(monkeypatch):
    async def script(world, client, registry):
        other, send_markers = Instance(world, "other"), MarkerSender._send_markers

        async def late(*arguments):
            await world.sleep_ms(500)
            await send_markers(*arguments)

        monkeypatch.setattr(MarkerSender, "_send_markers", late)
        await add(registry, "a", record("x"))
        assert (await other.request("GET", "/subjects")).value == ["a"]

    play(script)


def test_a_commit_whose_response_is_lost_is_reported_as_done(monkeypatch):
    async def script(world, client, registry):
        await add(registry, "a", record("x"))
        commit = TransactionalInstance.commit

        async def unanswered(*arguments, **options):
            await commit(*arguments, **options)
            raise RequestTimedOut

        monkeypatch.setattr(TransactionalInstance, "commit", unanswered)
        assert (await registry.request("DELETE", "/subjects/a")).value == [1]

    play(script)


def test_an_instance_behind_a_deposed_leader_does_not_call_a_new_id_unknown():
    """A consumer would reject the record that carries the id."""

    async def script(world, client, registry):
        stranded = Instance(world, "stranded")
        known = await id_of(registry, "a", record("x"))
        assert (await stranded.request("GET", "/schemas/ids/2")).code == 40403
        leader = world.nodes[(await client.admin.describe_topic(TOPIC)).partitions[0].leader_id]
        majority = [node.process.name for node in world.nodes.values() if node is not leader]
        for pair in itertools.product([leader.process.name, "stranded"], [*majority, "registry"]):
            world.cut(*pair)
            world.cut(*reversed(pair))
        while (reply := await add(registry, "b", record("y"))).code != 200:
            assert reply.code in (50001, 50002)
        assert (await stranded.request("GET", f"/schemas/ids/{known}")).code == 200
        for path in (f"/schemas/ids/{reply.value['id']}", "/subjects/b/versions/1"):
            assert (await stranded.request("GET", path)).code == 50001, path

    play(script, brokers=3)


def test_unknown_ids_cost_at_most_one_record_a_second():
    async def script(world, client, registry):
        assert (await registry.request("GET", "/schemas/ids/1")).code == 40403
        assert not await client.admin.list_topics()
        await add(registry, "a", record("x"))
        count, started_ms = len(await stored(client)), world.now_ms
        replies = await together(*(partial(registry.request, "GET", f"/schemas/ids/{n}") for n in range(2, 12)))
        replies.append(await registry.request("GET", "/schemas/guids/none"))
        assert {reply.code for reply in replies} == {40403} and world.now_ms - started_ms < 1_000
        assert (await stored(client))[count:] == [(BARRIER_KEY, None)]
        assert (await add(Instance(world, "fresh"), "b", record("y"))).code == 200

    play(script)
