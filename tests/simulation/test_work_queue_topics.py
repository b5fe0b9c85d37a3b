"""Topics with a `queue.group`, through the client: length limits, expiry, and the deletion of finished records."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest
from support.sim.backups import log_of, play, send

from logcluster.broker.queues.supervision import deletion
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.errors import InvalidConfig, QueueFull
from logcluster.node.components.queues import Queues
from logcluster.record.builder import build_batch
from logcluster.record.header import read_header

REJECT = {"queue.overflow": "reject-publish"}
DELETE = {"queue.delete.finished": "true"}
AFTER_GRACE_S = (60_000 + 3 * deletion.INTERVAL_MS) / 1000


@pytest.fixture
def short_grace(monkeypatch):
    monkeypatch.setitem(DELETE, "queue.delete.delay.ms", "3000")
    monkeypatch.setattr(deletion, "INTERVAL_MS", 1_000)


async def create(client, config, *, end_action="drop"):
    await client.admin.alter_group_config("g", {"queue.end.action": end_action})
    await client.admin.create_topic("t", partitions=1, config={"queue.group": "g", **config})


def numbers(count, first=0):
    return [b"%d" % number for number in range(first, first + count)]


async def drain(client, group="g", topic="t"):
    values = []
    async with client.queue(topic, group=group) as queue:
        while deliveries := await queue.read(10_000, timeout_ms=1_500):
            await queue.ack(deliveries)
            values += [delivery.value for delivery in deliveries]
    return values


async def start_of(client):
    return (await client.admin.list_offsets("t", "earliest"))[0]


async def leader_of(world, client):
    return world.nodes[(await client.admin.describe_topic("t")).partitions[0].leader_id]


def queues_of(node):
    return node.node.context.components.require(Queues)


async def fail_over(world, client):
    leader = await leader_of(world, client)
    leader.crash()
    return leader


@pytest.mark.parametrize(
    ("config", "kept"),
    [
        ({"queue.length.max": "3"}, numbers(3, 9)),
        ({"queue.length.max": "0"}, []),
        ({"queue.bytes.max": "5"}, numbers(3, 9)),
        ({"queue.bytes.max": "5", "queue.length.max": "1"}, [b"11"]),
    ],
)
def test_drop_head_keeps_the_newest_records(config, kept):
    async def script(world, client):
        await create(client, config)
        await send(client, "t", numbers(12))
        assert await drain(client) == kept

    play(script)


def test_a_count_right_after_a_large_burst_is_within_the_limit():
    async def script(world, client):
        await create(client, {"queue.length.max": "10"})
        async with client.producer() as producer:
            await producer.send_many("t", numbers(12_000))
        item = SimpleNamespace(topic="t", partition=0, topic_id=b"")
        assert (await queues_of(world.nodes[0]).host.counts("g", item)).ready == 10
        assert await drain(client) == numbers(10, 11_990)

    play(script)


def test_overflowing_records_become_dead_letters_without_workers():
    async def script(world, client):
        await create(client, {"queue.length.max": "2"}, end_action="dead-letter")
        await send(client, "t", numbers(5))
        await asyncio.sleep(2)
        assert await drain(client, "reader", "dlq.g") == numbers(3)

    play(script)


def test_waiting_workers_take_a_burst_and_held_records_do_not_count():
    async def script(world, client):
        await create(client, {"queue.length.max": "2"})
        async with client.queue("t", group="g", prefetch=50) as queue, client.producer() as producer:
            assert not await queue.read(1, timeout_ms=1_000)
            await producer.send_many("t", numbers(20))
            await asyncio.sleep(1)
            assert [delivery.value for delivery in await queue.read(50)] == numbers(20)

    play(script)


def test_markers_and_aborted_records_do_not_count():
    async def script(world, client):
        await create(client, {"queue.length.max": "3"})
        async with client.producer(transactional_id="x") as producer:
            for value in numbers(3):
                async with producer.transaction() as transaction:
                    await transaction.send("t", value)
            with pytest.raises(KeyError):
                async with producer.transaction() as transaction:
                    await transaction.send("t", b"aborted")
                    raise KeyError
        await asyncio.sleep(1)
        assert await drain(client) == numbers(3)

    play(script)


def test_a_limit_can_be_set_lowered_and_removed():
    async def script(world, client):
        await create(client, {})
        await send(client, "t", numbers(6))
        await client.admin.alter_topic("t", {"queue.length.max": "2"})
        await asyncio.sleep(1)
        await client.admin.alter_topic("t", unset=["queue.length.max"])
        await send(client, "t", numbers(2, 6))
        assert await drain(client) == numbers(4, 4)

    play(script)


@pytest.mark.parametrize("limit", [{"queue.length.max": "3"}, {"queue.bytes.max": "3"}])
def test_a_producer_goes_on_after_a_refusal(limit):
    async def script(world, client):
        await create(client, {**limit, **REJECT})
        async with client.producer(linger_ms=0) as producer:
            for value in numbers(3):
                await producer.send("t", value)
            for _ in range(8):
                with pytest.raises(QueueFull, match=f"{next(iter(limit))}=3") as caught:
                    await producer.send("t", b"x")
                assert caught.value.definite
            assert await drain(client) == numbers(3)
            await producer.send("t", b"y")
        assert await drain(client) == [b"y"]

    play(script)


def test_the_retry_of_an_accepted_batch_is_a_duplicate_in_a_full_queue():
    async def script(world, client):
        await create(client, {"queue.length.max": "1", **REJECT})
        await asyncio.sleep(0.1)
        leadership = world.nodes[0].node.context.replicas.partition("t", 0).require_leader()

        def append(sequence):
            data = build_batch([(1, None, b"x", [])], producer_id=7, producer_epoch=0, base_sequence=sequence)
            return leadership.append(data, read_header(data), acks_all=True)

        assert not append(0).is_duplicate
        await asyncio.sleep(1)
        assert append(0).is_duplicate
        with pytest.raises(QueueFull):
            append(1)

    play(script)


def test_pipelined_sends_are_stored_in_order_or_refused():
    async def script(world, client):
        await create(client, {"queue.length.max": "5", **REJECT})
        async with client.producer(linger_ms=0) as producer:

            async def send_one(number):
                await asyncio.sleep(number / 50)
                with suppress(QueueFull):
                    await producer.send("t", b"%d" % number)
                    return b"%d" % number

            sending = asyncio.gather(*map(send_one, range(60)))
            await asyncio.sleep(0.6)
            received = await drain(client)
            accepted = [value for value in await sending if value is not None]
        assert received == accepted
        assert 10 < len(accepted) < 60

    play(script, brokers=3)


def test_large_compressed_batches_count_with_their_values():
    async def script(world, client):
        await create(client, {"queue.bytes.max": "200000"})
        values = [random.Random(number).randbytes(20_000) + bytes(30_000) for number in range(10)]
        async with client.producer(compression="zstd") as producer:
            await producer.send_many("t", values)
        assert await drain(client) == values[6:]

    play(script)


def test_a_new_leader_does_not_drop_what_workers_hold():
    async def script(world, client):
        await create(client, {"queue.length.max": "1"}, end_action="dead-letter")
        async with client.queue("t", group="g", prefetch=10) as queue:
            assert not await queue.read(1, timeout_ms=1_000)
            await send(client, "t", numbers(4))
            await asyncio.sleep(0.5)
            deliveries = await queue.read(4)
            await fail_over(world, client)
            await asyncio.sleep(8)
            assert (await client.admin.queues.describe("g")).in_flight_count == 4
            await queue.ack(deliveries)

    play(script, brokers=3)


def test_uncommitted_records_of_several_producers_count():
    async def script(world, client):
        await create(client, {"queue.length.max": "3", **REJECT})
        outcomes = await asyncio.gather(*(send(client, "t", [value]) for value in numbers(8)), return_exceptions=True)
        assert sorted(type(outcome).__name__ for outcome in outcomes) == ["NoneType"] * 3 + ["QueueFull"] * 5

    play(script, brokers=3)


@pytest.mark.parametrize("limit", [{"queue.length.max": "3"}, {"queue.bytes.max": "3"}])
def test_a_new_leader_refuses_until_there_is_room(limit):
    async def script(world, client):
        await create(client, {**limit, **REJECT})
        await send(client, "t", numbers(3))
        async with client.queue("t", group="g", prefetch=10) as queue:
            first, second, third = await queue.read(3)
            await first.nack(delay_ms=600_000)  # tracked, and below the start offset from now on
            await queue.ack([second, third])
        await send(client, "t", numbers(1))
        await fail_over(world, client)
        await send(client, "t", numbers(1))
        with pytest.raises(QueueFull):
            await send(client, "t", [b"x"])

    play(script, brokers=3)


def test_scheduled_records_and_dead_letters_wait_for_room():
    async def script(world, client):
        await create(client, {"queue.length.max": "1", **REJECT})
        await client.admin.alter_group_config("other", {"queue.dead.letter.topic": "t"})
        await client.admin.create_topic("source", partitions=1)
        await send(client, "t", [b"first"])
        await send(client, "t", [b"scheduled"], delay_ms=100)
        await send(client, "source", [b"letter"])
        async with client.queue("source", group="other") as queue:
            await (await queue.read(1))[0].reject()
        await asyncio.sleep(3)
        assert (await log_of(client, "t"))[1] == 1
        async with client.queue("t", group="g") as queue:
            values = set()
            while len(values) < 3:
                values.update(delivery.value for delivery in await queue.read(1))
        assert values == {b"first", b"scheduled", b"letter"}

    play(script)


@pytest.mark.parametrize(
    ("config", "options"),
    [({"queue.message.ttl.ms": "8000"}, {}), pytest.param({}, {"ttl_ms": 8_000}, marks=pytest.mark.long)],
)
def test_records_expire_without_workers_after_a_failover(config, options):
    async def script(world, client):
        await create(client, config)
        await send(client, "t", numbers(2), **options)
        await fail_over(world, client)
        await asyncio.sleep(14)
        assert await drain(client, "reader", "dlq.g") == numbers(2)

    play(script, brokers=3)


def test_an_empty_queue_is_not_loaded_and_an_emptied_one_is_unloaded_and_deleted():
    async def script(world, client):
        await create(client, {"queue.length.max": "5", **REJECT, **DELETE})
        await asyncio.sleep(2)
        queues = queues_of(world.nodes[0])
        assert (queues.supervisors.awake_count, queues.host.all_awake()) == (0, [])
        await send(client, "t", numbers(3))
        await drain(client)
        await asyncio.sleep(50)
        assert len((await log_of(client, "t"))[2]) == 3
        await asyncio.sleep(AFTER_GRACE_S - 50)
        assert await start_of(client) == 3
        assert (queues.supervisors.awake_count, queues.host.all_awake()) == (0, [])

    play(script)


@pytest.mark.usefixtures("short_grace")
def test_finished_records_are_deleted_on_all_replicas_across_a_failover():
    async def script(world, client):
        await create(client, DELETE)
        await send(client, "t", numbers(4))
        async with client.queue("t", group="g", prefetch=10) as queue:
            deliveries = await queue.read(4)
            await deliveries.pop(2).nack(delay_ms=15_000)
            await queue.ack(deliveries)
        old = await fail_over(world, client)
        await asyncio.sleep(12)
        assert await start_of(client) == 2
        old.start()
        await asyncio.sleep(4)
        assert await drain(client) == [b"2"]
        await asyncio.sleep(7)
        logs = [node.node.context.replicas.partition("t", 0).log for node in world.nodes.values()]
        assert [(log.log_start_offset, log.size_bytes) for log in logs] == [(4, 0)] * 3
        await send(client, "t", [b"more"])
        assert await drain(client) == [b"more"]

    play(script, brokers=3)


@pytest.mark.usefixtures("short_grace")
def test_another_queue_holds_deletion_back_and_is_reported(monkeypatch, caplog):
    monkeypatch.setattr(deletion, "PINNED_SIZE_BYTES_MIN", 100)

    async def script(world, client):
        await create(client, DELETE)
        await drain(client, "slow")
        await asyncio.sleep(65)  # it is unloaded
        await send(client, "t", numbers(4))
        await drain(client)
        await asyncio.sleep(8)
        assert await start_of(client) == 0
        (stall,) = (await client.admin.queues.describe("slow")).stalls
        assert (stall.reason, stall.is_fault) == ("log-pinned", False)
        assert caplog.text.count("queue_pins_log") == 1
        assert await drain(client, "slow") == numbers(4)
        await asyncio.sleep(3)
        assert await start_of(client) == 4
        assert not (await client.admin.queues.describe("slow")).stalls

    play(script)


@pytest.mark.usefixtures("short_grace")
def test_turning_deletion_off_keeps_the_records():
    async def script(world, client):
        await create(client, DELETE)
        await send(client, "t", numbers(2))
        await drain(client)
        await client.admin.alter_topic("t", {"queue.delete.finished": "false"})
        await asyncio.sleep(10)
        assert await start_of(client) == 0

    play(script)


def test_settings_that_do_not_fit_together_are_refused():
    async def script(world, client):
        with pytest.raises(InvalidConfig, match=r"queue.length.max requires queue.group"):
            await client.admin.create_topic("t", config={"queue.length.max": "1"})
        await create(client, DELETE)
        with pytest.raises(InvalidConfig, match=r"requires queue.group"):
            await client.admin.alter_topic("t", unset=["queue.group"])
        with pytest.raises(InvalidConfig, match=r"cannot be used with cleanup.policy=compact"):
            await client.admin.alter_topic("t", {"cleanup.policy": "compact"})
        await client.admin.create_topic("copy", config={name: key.default for name, key in CONFIG_KEYS.items()})

    play(script)


@pytest.mark.long
@pytest.mark.parametrize("limit", [{"queue.length.max": "1510"}, {"queue.bytes.max": "1510"}])
def test_records_that_finished_out_of_turn_do_not_count_against_the_limit(limit):
    async def script(world, client):
        await create(client, limit)
        await client.admin.alter_group_config("g", {"queue.priority.max": "1", "queue.in.flight.max": "100"})
        await send(client, "t", [b"a"] * 1_500)
        async with client.producer() as producer:
            for _ in range(10):
                await producer.send("t", b"h", priority=1)
        async with client.queue("t", group="g", prefetch=1) as queue:
            for _ in range(10):
                (delivery,) = await queue.read(1, timeout_ms=5_000)
                assert delivery.value == b"h"
                await delivery.ack()
        await fail_over(world, client)
        await send(client, "t", [b"b"] * 12)
        assert sorted(await drain(client)) == [b"a"] * 1_498 + [b"b"] * 12

    play(script)
