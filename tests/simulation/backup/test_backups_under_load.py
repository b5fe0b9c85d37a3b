"""Backups and restores while the cluster deletes records and topics."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import EAGER, FINISHING, logs_of, play, send, start_of, values_of, work

from logcluster.apps.backup import (
    copying,
    create,
    create_backup,
    prune_backups,
    restore_backup,
    writing,
)
from logcluster.apps.backup.copying import PartitionCopy
from logcluster.apps.backup.targets import Targets
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.model import errors
from logcluster.model.routing.entries import Binding, NamedQueue

JOBS = [b"job %d" % number for number in range(3)]


def before_copies(monkeypatch, topic, action, *, times=1):
    """Run `action` after a cut, just before the topic is copied."""
    run, calls = PartitionCopy.run, count()

    async def delayed(copy, *arguments):
        if copy.leader.topic == topic and next(calls) < times:
            await action()
        return await run(copy, *arguments)

    monkeypatch.setattr(PartitionCopy, "run", delayed)


def restored(store):
    async def script(world, client):
        await restore_backup(client, store)
        await world.sleep_ms(200)
        return {topic: [record[3] for record in log[2]] for (topic, _), log in (await logs_of(client)).items()}

    return play(script, seed=2)


def files_with(store, value):
    return [name for name, data in store.contents.items() if value in data]


async def create_jobs(client, config=FINISHING):
    await client.admin.create_topic("results", partitions=1)
    await client.admin.create_topic("jobs", partitions=1, config=config)
    await send(client, "jobs", JOBS)


@pytest.mark.parametrize("config", [FINISHING, {"retention.ms": 3_000}], ids=["finished", "retention"])
def test_a_new_leader_deletes_nothing_until_it_is_copied(config, monkeypatch):
    monkeypatch.setattr(create, "CUTS_MAX", 1)
    store = MemoryStore()

    async def script(world, client):
        async def finish_elsewhere():
            await world.nodes[(await client.admin.describe_topic("jobs")).partitions[0].leader_id].stop()
            await work(client, 3)
            await world.sleep_ms(12_000)

        await create_jobs(client, config)
        before_copies(monkeypatch, "jobs", finish_elsewhere)
        await create_backup(client, store)
        await world.sleep_ms(7_000)
        assert await start_of(client, "jobs") == 3

    play(script, brokers=3, settings=EAGER)
    assert restored(store) == {"jobs": JOBS, "results": []}


@pytest.mark.parametrize("deletes_topic", [False, True])
def test_jobs_that_are_deleted_in_spite_of_the_hold_leave_their_results(deletes_topic, monkeypatch):
    store = MemoryStore()

    async def script(world, client):
        async def finish():
            await work(client, 3)
            admin = client.admin
            await (admin.delete_topic("jobs") if deletes_topic else admin.delete_records({("jobs", 0): 3}))

        await create_jobs(client)
        await client.admin.create_topic("history", partitions=1)
        await send(client, "history", [b"long ago"])
        before_copies(monkeypatch, "jobs", finish)
        assert (await create_backup(client, store)).warnings == ()

    play(script)
    assert len(files_with(store, b"long ago")) == 1
    assert restored(store) == {"history": [b"long ago"], "results": JOBS} | ({} if deletes_topic else {"jobs": []})


def test_a_backup_that_loses_records_of_every_cut_fails(monkeypatch):
    store = MemoryStore()

    async def script(world, client):
        async def trim():
            await client.admin.delete_records({("jobs", 0): None})
            await send(client, "jobs", JOBS)

        await create_jobs(client)
        before_copies(monkeypatch, "jobs", trim, times=create.CUTS_MAX)
        with pytest.raises(errors.BackupRefused, match="jobs-0 were deleted before they were copied"):
            await create_backup(client, store)

    play(script)
    assert store.contents == {}


def test_a_backup_succeeds_while_queues_come_and_go():
    store = MemoryStore()

    async def churn(world, client, prefix):
        async with client.producer() as producer:
            for number in count():
                try:
                    queue = await client.admin.routing.declare_queue(NamedQueue(name=f"{prefix}-{number}"))
                    await producer.send(queue.topic, b"reply")
                    await client.admin.routing.delete_queue(queue.name)
                except errors.LogClusterError:
                    await world.sleep_ms(1)  # after a failed backup, the closed client fails without waiting

    async def script(world, client):
        await create_jobs(client)
        clients = world.process("clients")
        for prefix in "abc":
            clients.spawn(churn(world, client, prefix), name=prefix)
        await world.sleep_ms(1_000)
        await create_backup(client, store)
        clients.kill()

    play(script, brokers=3, link_delay_ms=(0.5, 10.0))
    assert restored(store)["jobs"] == JOBS


@pytest.mark.medium
def test_a_topic_that_is_deleted_after_the_cut_does_not_fail_the_backup(monkeypatch):
    async def script(world, client):
        async def delete_first(copies, earlier):
            monkeypatch.undo()
            await client.admin.delete_topic("jobs")
            await copies.build_on(earlier)

        await create_jobs(client)
        monkeypatch.setattr("logcluster.apps.backup.topic_copies.TopicCopies.build_on", delete_first)
        assert (await create_backup(client, MemoryStore())).topics == ("results",)

    play(script)


def test_excluded_topics_are_left_out_and_never_replace_a_whole_backup():
    store = MemoryStore()

    async def script(world, client):
        await create_jobs(client)
        await client.admin.routing.declare_queue(NamedQueue(name="replies-1"))
        whole = await create_backup(client, store)
        for _ in range(2):
            facts = await create_backup(client, store, exclude=["amqp.replies-*", "results"])
        assert (facts.topics, facts.selected_topics, facts.counts.get("amqp_queues")) == (("jobs",), None, None)
        assert (await prune_backups(store, keep=1)).kept == (whole.backup_id, facts.backup_id)
        assert (await create_backup(client, store, topics=["jobs", "results"], exclude=["j*"])).topics == ("results",)

    play(script)
    assert restored(store) == {"jobs": JOBS}


def test_a_backup_of_the_cluster_fails_without_its_hidden_definitions(monkeypatch):
    async def definitions(self, **_):
        return SimpleNamespace(is_partial=True, virtual_hosts=(), exchanges=(), queues=(), bindings=(), policies=())

    async def script(world, client):
        with pytest.raises(errors.BackupRefused, match="ACLs hide"):
            await create_backup(client, MemoryStore())

    monkeypatch.setattr(RoutingAdmin, "definitions", definitions)
    play(script)


def test_a_value_that_compaction_has_erased_leaves_the_backups():
    store = MemoryStore()

    async def script(world, client):
        await client.admin.create_topic("a", partitions=1, config={"cleanup.policy": "compact", "segment.ms": 10**9})
        await send(client, "a", [b"secret", None], key=b"gone")
        await create_backup(client, store)
        await send(client, "a", [b"unchanged"], key=b"kept")
        await create_backup(client, store)
        await client.admin.alter_topic("a", {"segment.ms": 100, "min.cleanable.dirty.ratio": 0})
        while b"secret" in await values_of(client, "a"):
            await world.sleep_ms(3_000)
            await send(client, "a", [b"x"], key=b"%d" % world.now_ms)
        await create_backup(client, store)
        assert len(files_with(store, b"unchanged")) == 1
        await prune_backups(store, keep=1)
        return await values_of(client, "a")

    expected = play(script, settings=EAGER)
    assert files_with(store, b"secret") == []
    assert restored(store) == {"a": expected}


@pytest.mark.parametrize("inline_chunks", [0, 4], ids=["in an index", "in the manifest"])
def test_a_deleted_record_leaves_the_chunk_that_it_shares(inline_chunks, monkeypatch):
    monkeypatch.setattr(writing, "INLINE_CHUNKS_MAX", inline_chunks)
    monkeypatch.setattr(copying, "FETCH_SIZE_BYTES", 1 << 10)
    store = MemoryStore()

    async def script(world, client):
        await create_jobs(client)
        await create_backup(client, store)
        await client.admin.delete_records({("jobs", 0): 1})
        await create_backup(client, store)
        await prune_backups(store, keep=1)

    play(script)
    assert files_with(store, JOBS[0]) == []
    assert restored(store)["jobs"] == JOBS[1:]


def test_a_restore_does_not_replace_what_other_state_depends_on(monkeypatch):
    store = MemoryStore()
    binding = Binding(source="amq.direct", destination="mail", routing_key="new")

    async def script(world, client):
        admin = client.admin

        async def refused(topic, reason):
            with pytest.raises(errors.BackupRefused, match=reason):
                await restore_backup(client, store, topics=[topic])

        await create_jobs(client)
        topic = (await admin.routing.declare_queue(NamedQueue(name="mail"))).topic
        await create_backup(client, store)
        await work(client, 3)
        await admin.delete_records({("jobs", 0): 3, ("results", 0): 3})
        await refused("jobs", "queue progress of group 'workers'")
        await admin.routing.bind(binding)
        await refused(topic, "a binding that the backup lacks")

        create_topics = Targets.create

        async def commit_first(targets):
            await admin.groups.alter_offsets("readers", {("results", 0): 3})
            await create_topics(targets)

        monkeypatch.setattr(Targets, "create", commit_first)
        await refused("results", "committed offsets of group 'readers' since the restore began")
        await refused("results", "has committed offsets of group 'readers'")
        await send(client, "results", [b"still open"])

    play(script)


def test_a_queue_expires_only_after_its_restore_and_the_grace_period(monkeypatch):
    store = MemoryStore()

    async def source(world, client):
        queue = await client.admin.routing.declare_queue(NamedQueue(name="mail", arguments={"x-expires": 3_000}))
        await send(client, queue.topic, JOBS)
        await create_backup(client, store)

    async def target(world, client):
        await restore_backup(client, store)
        await world.sleep_ms(5_000)
        assert await values_of(client, "amqp.mail") == JOBS
        await world.sleep_ms(2_000)
        assert await client.admin.list_topics() == {}

    async def late(targets):
        await asyncio.sleep(4)
        await open_topics(targets)

    play(source)
    open_topics = Targets.open
    monkeypatch.setattr(Targets, "open", late)
    play(target, seed=2, settings={"queues.failure_grace_ms": 6_000})
