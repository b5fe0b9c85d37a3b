"""A user at its share of a queue pool is refused or slowed down, and another user is not."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.broker.leases.ports import LeasedQueue
from logcluster.broker.queues.gaps import UnreadGaps
from logcluster.broker.queues.sessions import OpenSession
from logcluster.core.queues import read_ahead
from logcluster.model.caller import Caller
from logcluster.model.cloud.messages import NewMessage
from logcluster.model.errors import LimitExceeded, Overloaded, QueueFull
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.routing.messages import Message
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.protocols.sqs.core.mns import errors as mns_errors


class Scene(CloudCluster):
    def part(self, component):
        return self.nodes[0].node.components.require(component)

    @property
    def pools(self):
        return self.nodes[0].node.context.pools

    def shrink(self, name, share_bytes):
        pool = self.pools[name]
        pool.bytes_max, pool._has_shares = 2 * share_bytes, lambda: True
        return pool

    def leases(self, method, *arguments, **options):
        call = getattr(self.part(LeasesComponent).leases, method)
        return self.nodes[0].process.spawn(call(*arguments, **options), name="test")

    def lease(self, queue, **options):
        return self.leases("receive", queue, count_max=1_000, lease_ms=60_000, **options)


def run(scenario):
    Scene(brokers=1).run(scenario)


def test_records_in_flight_stop_at_the_share_and_none_is_lost():
    async def scenario(scene):
        pool, queue = scene.shrink("queue_records", 10**6), await scene.create("q")
        pool.add("a", 900_000)
        await scene.send("q", range(250))
        await scene.send("q", range(250, 450))
        first, second, other = (LeasedQueue(name, queue.topic, queue.topic_id, name[0]) for name in ("a1", "a2", "b"))
        assert len(await scene.lease(first)) == 450
        await scene.world.sleep_ms(1_000)
        records = await scene.lease(second)
        assert len(records) == 100
        with pytest.raises(QueueFull):
            await scene.lease(second)
        assert scene.pools.refusals[pool.limit] == 1
        assert len(await scene.lease(other)) == 450
        offsets = []
        while records:
            offsets += [record.offset for record in records]
            await scene.leases("delete", second, [record.receipt for record in records])
            records = await scene.lease(second)
        assert offsets == list(range(450))
        pool.add("a", -900_000)
        await scene.ask("delete", "q")
        await scene.wait(lambda: not pool.used_bytes)

    run(scenario)


def test_a_named_queue_is_charged_to_its_creator():
    async def scenario(scene):
        scene.pools.has_shares = lambda: True
        await scene.ask("create", "q", {}, {}, caller=Caller("ann", "sqs", "127.0.0.1", ""))
        await scene.send("q", range(200))
        await scene.receive("q")
        await scene.world.sleep_ms(1_000)
        assert scene.pools["queue_records"].held_by("ann") == scene.pools["queue_records"].used_bytes > 100_000

    run(scenario)


def test_a_queue_that_is_short_of_memory_delivers_past_its_delays():
    async def scenario(scene):
        scene.shrink("queue_records", 10**6).add("", 10**6)
        scene.pools["queue_records"].add("anonymous", 10**6)
        await scene.create("q")
        messages = [NewMessage(b"%d" % number, delay_s=3 if number % 3 else 0) for number in range(750)]
        await scene.messages("send", "q", messages)
        assert await scene.drain("q") == list(range(0, 750, 3))
        await scene.world.sleep_ms(3_000)
        assert sorted(await scene.drain("q")) == [number for number in range(750) if number % 3]

    run(scenario)


@pytest.mark.parametrize("limit", ["share", "parked", "tracked"])
def test_producers_are_refused_while_too_many_messages_wait(monkeypatch, limit):
    if limit == "tracked":  # so that none is parked
        monkeypatch.setattr("logcluster.core.queues.parking.RESIDENT_COUNT_MIN", 50)
    else:
        monkeypatch.setattr("logcluster.core.queues.parking.RESIDENT_COUNT_MAX", 1)
    name = {"share": "PARKED_SIZE_BYTES_MIN", "parked": "PARKED_SIZE_BYTES_MAX", "tracked": "KEPT_COUNT_MAX"}[limit]
    monkeypatch.setattr(read_ahead, name, {"share": 500, "parked": 1_500, "tracked": 50}[limit])

    async def scenario(scene):
        if limit == "share":
            scene.shrink("queue_records", 1_000)
        await scene.create("q")
        await scene.create("other")
        await scene.send("q", range(50), delay_s=6)
        await scene.world.sleep_ms(4_500)
        (error,) = await scene.messages("send", "q", [NewMessage(b"refused")])
        assert isinstance(error, QueueFull)
        assert mns_errors.from_broker(error).code == "QpsLimitExceeded"
        assert scene.pools.refusals["pools.queue_records_bytes_max" if limit == "share" else "queue_waiting_records"]
        await scene.send("other", [0])
        assert await scene.drain("other") == [0]
        await scene.world.sleep_ms(1_600)
        assert sorted(await scene.drain("q")) == list(range(50))
        await scene.world.sleep_ms(2_100)
        await scene.send("q", [50])

    run(scenario)


@pytest.mark.parametrize("kind", ["sessions", "groups", "lease-groups", "polls"])
def test_workers_stop_at_the_share(kind):
    async def scenario(scene):
        pool, queue = scene.shrink("queue_workers", 50_000), await scene.create("q")
        host = scene.part(Queues).host

        async def add(user, number):
            group = f"{user}{number}" if kind.endswith("groups") else user
            if kind in ("sessions", "groups"):
                request = OpenSession(group=group, topics=(queue.topic,), session_id=str(number), order="none")
                scene.call(0, host.open_session, request, Caller(user, "test", "127.0.0.1", ""))
            else:
                poll = scene.lease(LeasedQueue(group, queue.topic, queue.topic_id, user), wait_ms=5_000)
                await scene.world.sleep_ms(50)
                if poll.done():
                    await poll

        async def fill():
            for number in range(40):
                await add("a", number)

        with pytest.raises(LimitExceeded):
            await fill()
        assert 30_000 < pool.held_by("a") <= 50_000
        await add("b", 0)
        await scene.world.sleep_ms(5_000)
        scene.call(0, host.end)
        assert not pool.used_bytes

    run(scenario)


def test_a_queue_that_its_owners_memory_stops_reports_that(monkeypatch):
    monkeypatch.setattr("logcluster.core.queues.parking.RESIDENT_COUNT_MAX", 1)
    monkeypatch.setattr(read_ahead, "PARKED_SIZE_BYTES_MIN", 1)

    async def scenario(scene):
        pool, host = scene.shrink("queue_records", 100), scene.part(Queues).host
        for owner in ("", "anonymous"):
            pool.add(owner, 1_000)
        await scene.create("q")
        await scene.send("q", range(500), delay_s=60)
        await scene.world.sleep_ms(1_500)
        (queue,) = host.awake("sqs.q").queues.values()
        assert queue.core.is_at_retry_limit
        assert scene.call(0, host.stall_of, queue).reason == "memory-limit"
        pool.bytes_max = 10**8
        await scene.wait(lambda: queue.core.read_offset == 500)

    run(scenario)


def test_unread_records_are_indexed_only_while_the_owner_has_room():
    async def scenario(scene):
        pool = scene.shrink("queue_records", 10**7)
        await scene.create("q")
        await scene.send("q", range(300))
        await scene.counts("q")
        (queue,) = scene.part(Queues).host.awake("sqs.q").queues.values()
        pool.add(queue.budget.owner, 10**7)
        await scene.world.sleep_ms(1_100)
        await scene.send("q", range(100), delay_s=60)
        with patch.object(UnreadGaps, "scan") as scan:
            await scene.counts("q")
        assert (scan.call_count, queue.reader.delays.size_bytes) == (0, 0)
        pool.add(queue.budget.owner, -(10**7))
        await scene.world.sleep_ms(1_100)
        await scene.counts("q")
        await scene.world.sleep_ms(1_100)
        assert pool.used_bytes - queue.core.size_bytes == queue.reader.delays.size_bytes > 0

    run(scenario)


def test_loading_message_ids_stops_far_above_the_share(monkeypatch):
    monkeypatch.setattr("logcluster.broker.leases.deduplication.READ_SIZE_BYTES", 1)

    async def scenario(scene):
        pool = scene.shrink("message_ids", 500)
        async with scene.world.connect(scene.world.driver) as client:
            await client.admin.create_topic("t", partitions=1, config={"message.deduplication.ms": "60000"})
            async with client.producer(idempotent=False, compression="none") as producer:
                for number in range(20):
                    await producer.send("t", b"", headers={MESSAGE_ID_HEADER: b"%d" % number})
        arguments = "t", scene.image().topic_ids["t"], 0, [Message(None, b"", [(MESSAGE_ID_HEADER, b"19")])], "a"
        with pytest.raises(Overloaded, match="no room for the message IDs"):
            await scene.leases("append_once", *arguments)
        assert pool.used_bytes < 1_500
        pool.bytes_max = 10**6
        assert (await scene.leases("append_once", *arguments))[0].is_duplicate

    run(scenario)


def test_message_ids_stop_at_the_share_until_they_expire():
    async def scenario(scene):
        pool = scene.shrink("message_ids", 1_600)
        async with scene.world.connect(scene.world.driver) as client:
            await client.admin.create_topic("t", partitions=1, config={"message.deduplication.ms": "2000"})
        await scene.wait(lambda: "t" in scene.image().topic_ids)

        def append(user, numbers):
            messages = [Message(None, b"", [(MESSAGE_ID_HEADER, b"%d" % number)]) for number in numbers]
            return scene.leases("append_once", "t", scene.image().topic_ids["t"], 0, messages, user)

        await append("a", range(10))
        with pytest.raises(Overloaded, match="share"):
            await append("a", [10])
        assert scene.pools.refusals[pool.limit] == 1
        assert (await append("a", [9]))[0].is_duplicate
        await append("b", [10])
        await scene.wait(lambda: not pool.used_bytes)
        await append("a", [11])

    run(scenario)
