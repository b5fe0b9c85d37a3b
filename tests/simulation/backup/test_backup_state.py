"""The safeguards of the cut, one by one, and the state that a restore brings back."""

from __future__ import annotations

import asyncio
from functools import cache

import pytest
from support.sim.backup_scene import MemoryStore, settings, values
from support.sim.backups import EAGER, log_of, play, send

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.cut import take_cut
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.importer import Importer
from logcluster.client.connections import call
from logcluster.core.coordinators.groups.records import OffsetRecord, OffsetValue
from logcluster.model.errors import InvalidRequest, NotReady
from logcluster.model.ids import TopicIdPartition
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2 as pb
from logcluster.wire.group_records import GroupRecordCodec

ATTEMPT = pb.CutAttempt(cut_id=bytes(16), number=1)


async def ask(client, method, request):
    stub = client._open().connections.stubs(0).backup_state
    return await call(getattr(stub, method), request, timeout_ms=5_000)


async def discard(_name, chunks):
    async for _ in chunks:
        pass


async def offsets_of(client, group):
    found = await client.admin.groups.offsets(group)
    return {tuple(partition): item.offset for partition, item in found.items()}


def test_a_hold_defers_commits_but_not_records_and_ends_by_itself():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        async with client.producer(transactional_id="x") as producer, producer.transaction() as txn:
            await txn.send("t", b"in")
            await ask(client, "KeepCut", pb.KeepCutRequest(cut_id=ATTEMPT.cut_id))
            hold = pb.HoldCoordinatorsRequest(attempt=ATTEMPT, hold_ms=1_000)
            await ask(client, "HoldCoordinators", hold)
            began_ms = world.now_ms
            await send(client, "t", [b"plain"])
            assert world.now_ms - began_ms < 500
        assert 900 < world.now_ms - began_ms < 1_500
        with pytest.raises(NotReady, match="longer than 1000 ms"):
            await ask(client, "MarkPartitions", pb.MarkPartitionsRequest(attempt=ATTEMPT))
        with pytest.raises(NotReady):
            await ask(client, "HoldCoordinators", hold)
        with pytest.raises(InvalidRequest):
            await ask(client, "HoldCoordinators", pb.HoldCoordinatorsRequest(attempt=ATTEMPT, hold_ms=1_001))

    play(script, settings=settings(1))


def test_the_export_shows_the_state_at_the_cut_while_the_cluster_continues():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        await send(client, "t", [b"a", b"b"])
        await client.admin.groups.alter_offsets("g", {("t", 0): 1})
        written = {}

        async def write(name, chunks):
            await client.admin.groups.alter_offsets("g", {("t", 0): 2})
            await world.sleep_ms(1_000)
            written[name] = b"".join([chunk async for chunk in chunks])

        async def read(name):
            for byte in written[name]:
                yield bytes([byte])

        async with take_cut(client, write):
            records = sections.read_records(read, sections.OFFSETS, GroupRecordCodec())
            assert [record.value.offset async for record in records if isinstance(record, OffsetRecord)] == [1]

    play(script, settings=settings(1))


@pytest.mark.parametrize("has_lease", [True, False])
def test_compaction_waits_for_the_backup_or_fails_it(has_lease):
    async def script(world, client):
        config = {"cleanup.policy": "compact", "segment.ms": 1_000, "min.cleanable.dirty.ratio": 0.01}
        await client.admin.create_topic("t", partitions=1, config=config)
        await send(client, "t", [b"old"], key=b"k")
        async with take_cut(client, discard) as cut:
            if not has_lease:
                world.nodes[0].node.replicas.compactor.is_postponed = lambda _partition: False
            for _ in range(6):
                await world.sleep_ms(2_000)
                await send(client, "t", [b"new"], key=b"k")
            assert ((await log_of(client, "t"))[2][0][3] == b"old") == has_lease
            if not has_lease:
                with pytest.raises(NotReady, match="t-0 was compacted"):
                    await cut.confirm()
                return
            await cut.confirm()
        await world.sleep_ms(2_000)
        assert (await log_of(client, "t"))[2][0][3] == b"new"

    play(script, settings={**settings(1), **EAGER})


def test_a_partition_without_a_leader_is_named():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=3, replication_factor=1)
        world.nodes[2].keep_down = True
        world.nodes[2].crash()
        with pytest.raises(NotReady, match=r"within 20 s.*partition t-\d has no leader"):
            async with take_cut(client, discard, timeout_ms=20_000):
                pass

    play(script, brokers=3)


def test_state_is_not_imported_into_a_topic_in_use():
    async def script(_world, client):
        topic_id = (await client.admin.create_topic("t", partitions=1)).topic_id
        value = OffsetValue(offset=0, leader_epoch=None, metadata="", commit_time_ms=0, topic="t")
        record = OffsetRecord(group="g", partition=TopicIdPartition(topic_id, 0), value=value)
        importer = Importer(client._open(), "__consumer_offsets")
        await importer.add("g", [GroupRecordCodec().encode(record)])
        with pytest.raises(InvalidRequest, match="not being restored"):
            await importer.flush()

    play(script, settings=settings(1))


@cache
def furnished():
    """A backup with every kind of state, and the IDs of its schedules and the token of its prepared transaction."""

    async def script(world, client):
        admin, store = client.admin, MemoryStore()
        await admin.alter_settings(set={"log.level": "warning"})
        await admin.alter_group_config("workers", set={"queue.record.lock.duration.ms": 20_000})
        for topic in ("jobs", "other"):
            await admin.create_topic(topic, partitions=1)
            await send(client, topic, [b"done", b"rejected", b"retried", b"fresh"])
            await admin.groups.alter_offsets("readers", {(topic, 0): 3})
        async with client.queue("jobs", group="workers") as queue:
            jobs = []
            while len(jobs) < 4:
                jobs += await queue.read(4)
            await asyncio.gather(jobs[0].ack(), jobs[1].reject(), jobs[2].nack(delay_ms=20_000))
        async with client.producer() as producer:
            sent = [producer.send("jobs", bytes(1_000), delay_ms=3_600_000) for _ in range(1_100)]
            ids = sorted(ack.schedule_id for ack in await asyncio.gather(*sent))
        async with client.producer(transactional_id="shop") as producer, producer.transaction(prepare=True) as txn:
            txn.send_nowait("other", b"prepared")
            token = await txn.prepare("shop")
        await world.sleep_ms(1_000)
        await create_backup(client, store)
        return store, ids, token

    return play(script, settings=settings(3))


async def check_jobs(world, client, ids):
    assert sorted([item.schedule_id async for item in client.admin.schedules.list("jobs")]) == ids
    async with client.queue("jobs", group="workers") as queue:
        (fresh,) = await queue.read(10, timeout_ms=2_000)
        await fresh.ack()
        (retried,) = await queue.read(10, timeout_ms=30_000)
        await retried.ack()
        assert (fresh.value, retried.value, retried.delivery_count) == (b"fresh", b"retried", 2)
        assert world.now_ms > 15_000
        await client.dead_letters.redrive("workers")
        assert [job.value for job in await queue.read(10, timeout_ms=2_000)] == [b"rejected"]


def test_every_kind_of_state_is_restored_even_if_the_import_runs_twice(monkeypatch):
    store, ids, token = furnished()
    original = Importer.flush

    async def twice(self):
        entities = dict(self._entities)
        await original(self)
        self._entities = entities
        await original(self)

    monkeypatch.setattr(Importer, "flush", twice)

    async def script(world, client):
        await restore_backup(client, store)
        assert await offsets_of(client, "readers") == {("jobs", 0): 3, ("other", 0): 3}
        assert (await client.admin.describe_group_config("workers"))["queue.record.lock.duration.ms"].value == "20000"
        assert (await client.admin.describe_settings()).cluster == {"log.level": "warning"}
        assert await client.admin.schedules.count("jobs") == {0: len(ids)}
        await check_jobs(world, client, ids)
        assert [item.token for item in await client.admin.transactions.prepared()] == [token]
        await client.resume(token).commit()
        assert (await values(client, "other"))[b"prepared"] == 1

    play(script, settings=settings(2))


def test_one_topic_is_restored_without_disturbing_a_cluster_in_use():
    store, ids, _ = furnished()

    async def script(world, client):
        await client.admin.create_topic("other", partitions=1)
        await send(client, "other", [b"mine"])
        await client.admin.groups.alter_offsets("readers", {("other", 0): 1})
        await restore_backup(client, store, topics=["jobs"])
        assert await offsets_of(client, "readers") == {("jobs", 0): 3, ("other", 0): 1}
        assert (await client.admin.describe_settings()).cluster == {}
        assert await client.admin.transactions.prepared() == []
        await check_jobs(world, client, ids)

    play(script, settings=settings(2))
