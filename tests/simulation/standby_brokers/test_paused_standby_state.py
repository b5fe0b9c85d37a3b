"""Queues and schedules of a standby's topics pause without loss, and a promotion's import replaces their state."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from support.sim.backup_scene import read, settings
from support.sim.backups import log_of, play, send
from support.sim.standby_topics import SOURCE, ask, clear, demote, mirror, promote

from logcluster.core.coordinators.groups.records import OffsetRecord, OffsetValue
from logcluster.core.coordinators.schedules.records import ScheduledRecord, timeline_name
from logcluster.model import errors
from logcluster.model.ids import TopicIdPartition
from logcluster.node.components.queues import Queues
from logcluster.node.components.schedules import Schedules
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import ImportStateRequest
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.status import error_from_detail


def play_with_topics(script, *, extra=(), **config):
    async def main(world, client):
        await client.admin.create_topic("t", partitions=1, config=config)
        await client.admin.create_topic("own", partitions=1)
        await script(world, client)

    play(main, settings={**settings(2), **dict(extra)})


async def take(queue, count):
    found = []
    while len(found) < count:
        found += await queue.read(count - len(found))
    return found


async def drain(client, topic):
    async with client.queue(topic, group="workers") as queue:
        found = await queue.read(100, timeout_ms=2_000)
        await asyncio.gather(*(one.ack() for one in found))
    return [one.value for one in found]


async def import_state(client, topic, pair, source=SOURCE):
    entities = [{"records": [{"key": pair[0], "value": pair[1]}]}]
    request = ImportStateRequest(topic=topic, entities=entities, standby_source=source)
    (result,) = (await ask(client, "backup_state", "ImportState", request)).results
    if result.error.code:
        raise error_from_detail(result.error)


def test_a_worker_gets_nothing_from_a_demoted_topic_and_continues_after_the_promotion():
    async def script(world, client):
        await send(client, "t", [b"done", b"held"])
        async with client.queue("t", group="workers") as queue:
            done, held = await take(queue, 2)
            await done.ack()
            await demote(world, client, "t")
            with pytest.raises(errors.TopicReadOnly):
                await held.ack()
            assert await queue.read(10, timeout_ms=40_000) == []
            await promote(world, client, "t")
            (again,) = await take(queue, 1)
            await again.ack()
            assert again.value == b"held"

    play_with_topics(script)


def test_records_of_a_paused_queue_are_neither_expired_nor_deleted():
    async def script(world, client):
        await send(client, "t", [b"old"])
        await demote(world, client, "t")
        await world.sleep_ms(10_000)
        assert (await log_of(client, "t"))[0] == 0
        assert "dlq.workers" not in await client.admin.list_topics()
        await promote(world, client, "t")
        await world.sleep_ms(10_000)
        assert (await log_of(client, "t"))[0] == 1

    config = {"queue.message.ttl.ms": 2_000, "queue.delete.finished": True, "queue.delete.delay.ms": 0}
    play_with_topics(script, **{"queue.group": "workers", **config})


def test_an_acknowledgement_in_a_transaction_is_completed_in_a_demoted_topic():
    async def script(world, client):
        await send(client, "t", [b"paid", b"next"])
        async with client.producer(transactional_id="shop") as producer, AsyncExitStack() as stack:
            async with producer.transaction() as txn:
                async with client.queue("t", group="workers") as queue:
                    await txn.ack((await take(queue, 2))[:1])
                await world.sleep_ms(1_000)
                await demote(world, client, "t")
                waiting = await stack.enter_async_context(client.queue("t", group="workers"))
                assert await waiting.read(10, timeout_ms=1_000) == []
            assert await waiting.read(10, timeout_ms=2_000) == []
            async with producer.transaction() as txn:  # waits for the end of the first one
                await txn.send("own", b"x")
            assert not any(group.queues for group in queues_of(world).all_awake())
        await promote(world, client, "t")
        assert await drain(client, "t") == [b"next"]

    play_with_topics(script)


def timeline_of(world):
    (item,) = world.nodes[0].node.components.require(Schedules).dispatcher._served()
    return item.timeline


def queues_of(world):
    return world.nodes[0].node.components.require(Queues).host


def test_dead_letters_wait_for_a_read_only_topic():
    async def script(world, client):
        await client.admin.alter_group_config("workers", set={"queue.dead.letter.topic": "t"})
        await demote(world, client, "t")
        await send(client, "own", [b"bad"])
        async with client.queue("own", group="workers") as queue:
            await (await take(queue, 1))[0].reject()
            await world.sleep_ms(3_000)
            assert (await mirror(client)).log_end_offset == 0
            await promote(world, client, "t")
            await world.sleep_ms(3_000)
        assert [record.value for record in await read(client, "t")] == [b"bad"]

    play_with_topics(script)


def test_schedules_of_a_demoted_topic_are_frozen_and_are_not_late():
    async def script(world, client):
        schedules = client.admin.schedules
        await schedules.create("tick", cron="*/20 * * * * *", topic="t", value=b"tick")
        async with client.producer() as producer:
            ack = await producer.send("t", b"later", delay_ms=5_000)
            await demote(world, client, "t")
            end_offset = (await mirror(client)).log_end_offset
            for refused in (
                lambda: producer.send("t", b"new", delay_ms=5_000),
                lambda: schedules.cancel(ack.schedule_id),
                lambda: schedules.create("new", cron="@daily", topic="t", value=b"x"),
                lambda: schedules.create("tick", cron="@daily", topic="own", value=b"x", replace=True),
                lambda: schedules.delete("tick"),
            ):
                with pytest.raises(errors.TopicReadOnly):
                    await refused()
        await world.sleep_ms(30_000)
        statistics = world.nodes[0].node.components.require(Schedules).dispatcher.statistics()
        assert statistics == (1, 0, 0, 1)
        assert not (await schedules.describe_recurring("tick")).problem
        await promote(world, client, "t")
        await world.sleep_ms(2_000)
        written = [record.value for record in (await read(client, "t"))[end_offset:]]
        assert written.count(b"later") == 1 <= written.count(b"tick")

    play_with_topics(script)


async def prepare(client, topic):
    async with client.producer(transactional_id="shop") as producer, producer.transaction(prepare=True) as txn:
        txn.send_nowait(topic, b"prepared")
        return await txn.prepare("shop")


def test_clearing_removes_only_the_state_of_the_standbys_topics():
    async def script(world, client):
        tokens, schedules = {}, client.admin.schedules
        for topic in ("t", "own"):
            await send(client, topic, [b"done"])
            assert await drain(client, topic) == [b"done"]
            await schedules.create(topic, cron="@yearly", topic=topic, value=b"x")
            await send(client, topic, [b"later"], delay_ms=3_600_000)
            tokens[topic] = await prepare(client, topic)
        await client.admin.groups.alter_offsets("g", {("t", 0): 1})
        await demote(world, client, "t")
        with pytest.raises(errors.TopicReadOnly):
            await prepare(client, "t")
        for topic, source in (("__timers", ""), ("__timers", "Other_cluster.0"), ("__consumer_offsets", SOURCE)):
            with pytest.raises(errors.InvalidRequest):
                await clear(world, client, topic, source)
        for topic in ("__queue_state", "__timers", "__transaction_state") * 2:
            await clear(world, client, topic)
        await promote(world, client, "t")
        assert [await drain(client, topic) for topic in ("t", "own")] == [[b"done"], []]
        assert [await schedules.count(topic) for topic in ("t", "own")] == [{0: 0}, {0: 1}]
        assert [one.name for one in await schedules.list_recurring()] == ["own"]
        assert [one.token for one in await client.admin.transactions.prepared()] == [tokens["own"]]

    play_with_topics(script)


def test_a_record_that_was_cancelled_here_can_be_imported_after_clearing():
    async def script(world, client):
        name = timeline_name(TopicIdPartition((await client.admin.describe_topic("t")).topic_id, 0))
        async with client.producer() as producer:
            ack = await producer.send("t", b"later", delay_ms=20_000)
        await world.sleep_ms(12_000)
        ((key, content),) = timeline_of(world).contents.items()
        await client.admin.schedules.cancel(ack.schedule_id)
        await demote(world, client, "t")
        await clear(world, client, "__timers")
        await import_state(client, "__timers", ScheduleRecordCodec().encode(ScheduledRecord(name, key, content)))
        await promote(world, client, "t")
        await world.sleep_ms(10_000)
        assert [record.value for record in await read(client, "t")] == [b"later"]

    play_with_topics(script)


def test_schedules_are_delivered_after_clearing_has_abandoned_a_batch_in_flight():
    async def script(world, client):
        await send(client, "t", [b"first"], delay_ms=100)
        await send(client, "t", [b"abandoned"], delay_ms=3_000)
        await world.sleep_ms(2_000)
        await client.admin.alter_topic("t", {"restore.id": "closed"})  # keeps the next batch in flight
        await world.sleep_ms(3_000)
        await client.admin.alter_topic("t", {"standby.source": SOURCE}, unset=["restore.id"])
        await world.sleep_ms(6_000)
        assert timeline_of(world).flight is not None
        await clear(world, client, "__timers")
        await promote(world, client, "t")
        await send(client, "t", [b"next"], delay_ms=100)
        await world.sleep_ms(3_000)
        assert [record.value for record in await read(client, "t")] == [b"first", b"next"]

    play_with_topics(script)


def test_mirrored_offsets_are_replaced_deleted_and_kept_from_expiring():
    async def script(world, client):
        partition = TopicIdPartition((await client.admin.describe_topic("t")).topic_id, 0)

        async def store(offset, source=SOURCE):
            value = None
            if offset is not None:
                value = OffsetValue(offset=offset, leader_epoch=None, metadata="", commit_time_ms=0, topic="t")
            record = OffsetRecord(group="g", partition=partition, value=value)
            await import_state(client, "__consumer_offsets", GroupRecordCodec().encode(record), source)

        async def stored():
            return [one.offset for one in (await client.admin.groups.offsets("g")).values()]

        await demote(world, client, "t")
        for offset in (7, 3):
            await store(offset)
            await world.sleep_ms(40_000)
            assert await stored() == [offset]
        for source in ("", "Other_cluster.0"):
            with pytest.raises(errors.InvalidRequest, match="cannot be imported"):
                await store(9, source)
        await store(None)
        assert await stored() == []

    retention = {"groups.offsets_retention_ms": 60_000, "groups.offsets_retention_check_interval_ms": 1_000}
    play_with_topics(script, extra=retention)
