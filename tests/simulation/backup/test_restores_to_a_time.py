"""A restore to a point in time keeps the earlier messages that have moved since, or names what it cannot keep."""

from types import SimpleNamespace

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import play, send, values_of
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.expiry import RestoredAges
from logcluster.model.errors import RequestTimedOut
from logcluster.model.routing.entries import NamedQueue


async def take(client, topic, group=None, *, rejects=False):
    """Finish all ready records, and return their values."""
    values = []
    async with client.queue(topic, group=group or topic) as queue:
        while jobs := await queue.read(10, timeout_ms=500):
            values += [job.value for job in jobs]
            await (queue.reject(jobs) if rejects else queue.ack(jobs))
    return values


async def prepare(client, value):
    async with client.producer(transactional_id="p") as producer, producer.transaction(prepare=True) as txn:
        await txn.send("paid", value)
        return await txn.prepare("shop")


@pytest.fixture(scope="module")
def scene():
    """`both` has a backup from before the time limit and one from after it. `single` has only the latter."""
    both, single = MemoryStore(), MemoryStore()

    async def source(world, client):
        admin = client.admin
        for name in ("jobs", "events", "delayed", "paid", "dropped"):
            await admin.create_topic(name, partitions=1)
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        for name, arguments in (("work", {}), ("idle", {}), ("dead", {}), ("retry", route)):
            await admin.routing.declare_queue(NamedQueue(name=name, arguments=arguments))
        for name in ("amqp.work", "amqp.idle", "events", "dropped"):
            await send(client, name, [b"old"])
        for name in ("amqp.work", "amqp.idle"):
            await take(client, name)
        await admin.groups.alter_offsets("readers", {("events", 0): 1})
        await send(client, "amqp.retry", [b"early"])
        await send(client, "delayed", [b"early"], delay_ms=4_000)
        tokens = [await prepare(client, b"saved")]
        earlier = await create_backup(client, both)
        tokens.append(await prepare(client, b"unsaved"))
        for name in ("amqp.work", "jobs", "events"):
            await send(client, name, [b"early"])
        await world.sleep_ms(1_000)
        until_ms = world.driver.clock.now_ms()
        await world.sleep_ms(1_000)
        for name in ("amqp.work", "jobs", "amqp.dead"):
            await send(client, name, [b"late"])
        await take(client, "amqp.work")
        await take(client, "jobs", "workers", rejects=True)
        await take(client, "amqp.retry", rejects=True)
        await admin.groups.alter_offsets("readers", {("events", 0): 2})
        for token in tokens:
            await client.resume(token).commit()
        await world.sleep_ms(2_000)
        await admin.delete_records({("amqp.retry", 0): 1})
        await admin.delete_topic("dropped")
        for store in (both, single):
            await create_backup(client, store)
        return SimpleNamespace(both=both, single=single, until_ms=until_ms, tokens=tokens, earlier_id=earlier.backup_id)

    return play(source)


@pytest.mark.parametrize(("store", "expected"), [("both", [b"early"]), ("single", [b"old", b"early"])])
def test_a_queue_delivers_again_what_it_would_delete_as_finished(scene, store, expected):
    async def target(_world, client):
        await restore_backup(client, getattr(scene, store), until_ms=scene.until_ms)
        assert await take(client, "amqp.work") == expected
        assert await take(client, "amqp.idle") == []

    play(target)


def test_a_rewound_sqs_queue_keeps_the_messages_that_were_leased_in_the_earlier_backup():
    async def script(cluster):
        store, world = MemoryStore(), cluster.world
        async with world.connect(world.driver) as client:
            await cluster.create("mail")
            await cluster.send("mail", range(3))
            await cluster.receive("mail", count_max=2, hidden_s=2)
            until_ms = (await create_backup(client, store)).time_ms + 1
            await world.sleep_ms(3_000)
            assert len(await cluster.drain("mail")) == 3
            await create_backup(client, store)
            await client.admin.delete_topic("sqs.mail")
            await restore_backup(client, store, topics=["sqs.mail"], until_ms=until_ms)
            assert sorted(await cluster.drain("mail")) == [0, 1, 2]

    CloudCluster(brokers=1).run(script)


def test_later_dead_letters_of_earlier_messages_are_restored_once(scene, monkeypatch):
    async def interrupted(_):
        raise RequestTimedOut("interrupted")

    async def target(_world, client):
        with monkeypatch.context() as patch:
            patch.setattr(RestoredAges, "apply", interrupted)
            with pytest.raises(RequestTimedOut):
                await restore_backup(client, scene.single, until_ms=scene.until_ms)
        await restore_backup(client, scene.single, until_ms=scene.until_ms)
        assert await values_of(client, "dlq.workers") == [b"early"]
        assert await take(client, "amqp.dead") == [b"early"]

    play(target)


def test_delayed_records_and_prepared_transactions_come_from_the_earlier_backup(scene):
    async def target(world, client):
        result = await restore_backup(client, scene.both, until_ms=scene.until_ms)
        assert (result.counts["schedules"], result.counts["prepared_transactions"]) == (1, 1)
        await client.resume(scene.tokens[0]).commit()
        assert b"saved" in await values_of(client, "paid")
        await world.sleep_ms(scene.until_ms + 5_000 - world.driver.clock.now_ms())
        assert await values_of(client, "delayed") == [b"early"]

    play(target)


@pytest.mark.parametrize(("store", "rewind", "offset"), [("both", False, 2), ("both", True, 1), ("single", True, 0)])
def test_groups_whose_records_stay_in_the_log_are_rewound_on_request(scene, store, rewind, offset):
    async def target(_world, client):
        result = await restore_backup(client, getattr(scene, store), until_ms=scene.until_ms, rewind=rewind)
        assert (await client.admin.groups.offsets("readers"))["events", 0].offset == offset
        assert await take(client, "jobs", "workers") == ([b"early"] if rewind else [])
        assert any("'readers', 'workers'" in one and "`--rewind`" in one for one in result.warnings) != rewind

    play(target)


def test_a_dry_run_names_what_cannot_be_restored(scene):
    async def target(_world, client):
        planned = await restore_backup(client, scene.both, until_ms=scene.until_ms, dry_run=True)
        assert await client.admin.list_topics() == {}
        text = "\n".join(planned.warnings)
        assert "amqp.retry-0 (offsets 0 to 0), dropped (the topic);" in text
        assert f"--backup {scene.earlier_id}" in text
        assert "delayed-0 (1)" in text
        assert [str(token) in text for token in scene.tokens] == [False, True]
        result = await restore_backup(client, scene.both, until_ms=scene.until_ms)
        assert (result.warnings, result.topics) == (planned.warnings, planned.topics)

    play(target)


def test_a_damaged_earlier_backup_is_not_needed(scene, monkeypatch):
    get = scene.both.get

    async def without_earlier(name, **options):
        return None if name == f"data/{scene.earlier_id}/00000001" else await get(name, **options)

    async def target(_world, client):
        monkeypatch.setattr(scene.both, "get", without_earlier)
        assert "damaged" in str((await restore_backup(client, scene.both, until_ms=scene.until_ms)).warnings)
        assert await take(client, "amqp.work") == [b"old", b"early"]

    play(target)


def test_a_restore_parks_the_unacknowledged_messages_that_overfill_a_queue():
    store = MemoryStore()

    async def source(_world, client):
        for name in ("full", "short"):
            await client.admin.routing.declare_queue(NamedQueue(name=name, arguments={"x-max-length": 1}))
        await send(client, "amqp.full", [b"done"])
        await take(client, "amqp.full")
        await send(client, "amqp.full", [b"ready"])
        await send(client, "amqp.short", [b"held"])
        async with client.queue("amqp.short", group="amqp.short", prefetch=1) as queue:
            await queue.read(1)
            await send(client, "amqp.short", [b"ready"])
            await create_backup(client, store)

    async def target(_world, client):
        await restore_backup(client, store)
        assert await take(client, "amqp.short") == [b"ready"]
        assert [letter.record.value async for letter in client.dead_letters.read("amqp.short")] == [b"held"]
        assert [one.group for one in await client.dead_letters.groups()] == ["amqp.short"]
        await restore_backup(client, store, topics={"amqp.short": "saved"})
        assert await values_of(client, "saved") == [b"held", b"ready"]

    play(source)
    play(target)
