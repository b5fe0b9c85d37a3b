"""Consumers that read from a follower in their rack, in a simulated cluster. Broker N is in `rack-N`."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from kafka.protocol.consumer import FetchRequest

from logcluster.broker.replication import follower_reads
from logcluster.broker.replication.feed import HIGH_WATERMARK_DELAY_MS
from logcluster.client.consumer import Consumer
from logcluster.client.context import ClientOptions
from logcluster.client.fetching import read_replicas
from logcluster.core.replication import read_replica
from logcluster.model.errors import (
    CorruptLog,
    LogClusterError,
    NotLeaderOrFollower,
    OffsetNotAvailable,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
)
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster_sim.run import RunOptions, run_seed
from logcluster_sim.workload.kafka.cluster import AGES, Cluster
from logcluster_sim.world import World, WorldOptions


class Scene:
    """Topic `t` with one partition, and a consumer in the rack of one follower. Neither broker is the controller."""

    def __init__(self, **options: Any) -> None:
        self.world = World(1, WorldOptions(brokers=3, racks=3, **options))
        self.found: list[bytes] = []
        self.sent: list[bytes] = []
        self.error: LogClusterError | None = None
        self.consumer: Consumer

    def play(self, script: Callable[[], Awaitable[None]], config: dict[str, str] | None = None) -> None:
        world = self.world

        async def main() -> None:
            await world.start()
            async with world.connect(world.driver) as self.client, self.client.producer(linger_ms=0) as self.producer:
                self.other = (await self.client.admin.describe_quorum()).leader_id
                self.leader, self.follower = sorted(set(world.nodes) - {self.other})
                self.rack = world.rack_of(self.follower)
                assignments = [[self.leader, self.follower, self.other]]
                await self.client.admin.create_topic("t", assignments=assignments, config=config or {})
                await world.sleep_ms(1_000)
                await script()

        world.run(main)

    async def read(self, **options: Any) -> None:
        """Start the consumer, and wait until it is idle."""
        process = self.world.process("reader")

        async def read() -> None:
            async with (
                self.world.connect(process, options=ClientOptions(rack=self.rack)) as client,
                client.consumer("t", start="earliest", **options) as self.consumer,
            ):
                try:
                    async for record in self.consumer:
                        self.found.append(record.value)
                except LogClusterError as error:
                    self.error = error

        process.spawn(read(), name="read")
        await self.world.sleep_ms(1_000)

    async def send(self, count: int = 1) -> None:
        for _ in range(count):
            self.sent.append(b"record %d" % len(self.sent))
            await self.producer.send("t", self.sent[-1])

    async def deliver(self, *, within_ms: int = 200) -> str:
        """Write a record, wait until the consumer has it, and return the role of the broker that served it."""
        before = self.served()
        await self.send()
        await self.world.wait(lambda: self.found[-1:] == self.sent[-1:], timeout_ms=within_ms, what="read", poll_ms=1)
        assert self.error is None
        return "follower" if self.served() > before else "leader"

    async def return_to_follower(self) -> None:
        """Assert that the consumer returns to its rack, and has read every record once."""
        deadline_ms = self.world.now_ms + 12_000
        while await self.deliver(within_ms=1_000) != "follower":
            assert self.world.now_ms < deadline_ms
            await self.world.sleep_ms(1_000)
        assert self.found == self.sent

    def served(self) -> int:
        node = self.world.nodes[self.follower].node
        return 0 if node is None else node.context.fetch.follower_reads.served_size_bytes

    def replica(self, node_id: int) -> Any:
        return self.world.nodes[node_id].node.replicas.partition("t", 0)

    def cut(self, node_id: int, *others: int | str) -> None:
        for other in others:
            name = other if isinstance(other, str) else f"node-{other}"
            self.world.cut(f"node-{node_id}", name)
            self.world.cut(name, f"node-{node_id}")

    async def fetch(self, broker_id: int, offset: int, *, rack: str | None = None, **fields: Any) -> Any:
        """Send one request, and return the response for the partition."""
        item = data_pb2.FetchPartition(topic="t", fetch_offset=offset, **{"accepts_follower": True, **fields})
        request = data_pb2.FetchRequest(rack_id=self.rack if rack is None else rack, partitions=[item])
        response = await self.client._open().connections.stubs(broker_id).data.Fetch(request)
        return response.partitions[0]


@pytest.mark.parametrize("options", [{}, {"group": "g"}])
def test_a_waiting_consumer_receives_records_from_its_rack_without_delay(options, monkeypatch):
    monkeypatch.setattr(read_replicas, "LEASE_MS", 3_000)
    monkeypatch.setattr(follower_reads, "READERS_EXPECTED_MS", 4_000)
    scene = Scene(link_delay_ms=(0.1, 0.2))

    async def script():
        await scene.send(3)
        await scene.read(**options)
        assert scene.found == scene.sent
        for _ in range(3):
            assert await scene.deliver(within_ms=HIGH_WATERMARK_DELAY_MS // 4) == "follower"
        assert list(scene.consumer.lag().values()) == [0]
        await scene.world.sleep_ms(3_000)  # the lease expires, and the next fetch renews it
        await scene.deliver()
        await scene.world.sleep_ms(100)
        assert await scene.deliver(within_ms=HIGH_WATERMARK_DELAY_MS // 4) == "follower"

    scene.play(script)


def test_followers_without_consumers_receive_the_high_watermark_late():
    scene = Scene(link_delay_ms=(0.1, 0.2))

    async def script():
        await scene.read()
        await scene.deliver()
        await scene.world.sleep_ms(HIGH_WATERMARK_DELAY_MS // 4)
        assert (scene.replica(scene.follower).high_watermark, scene.replica(scene.other).high_watermark) == (1, 0)

    scene.play(script)


def test_only_a_request_that_accepts_a_follower_in_its_rack_is_redirected_or_served():
    scene = Scene()

    async def script():
        await scene.send()
        await scene.world.sleep_ms(100)
        redirect = await scene.fetch(scene.leader, 0)
        assert (redirect.preferred_read_replica, redirect.batches, redirect.high_watermark) == (scene.follower, b"", 1)
        assert (await scene.fetch(scene.follower, 0)).batches
        leaders_rack = scene.world.rack_of(scene.leader)
        for fields in ({"accepts_follower": False}, {"rack": ""}, {"rack": "unknown"}, {"rack": leaders_rack}):
            served = await scene.fetch(scene.leader, 0, **fields)
            assert (served.preferred_read_replica, served.next_offset) == (-1, 1)
            assert (await scene.fetch(scene.follower, 0, **fields)).error.code == NotLeaderOrFollower.code
        assert (await scene.fetch(scene.follower, 0, leader_epoch=7)).error.code == NotLeaderOrFollower.code

    scene.play(script)


def test_a_follower_that_has_closed_its_session_serves_nothing():
    scene = Scene()

    async def script():
        await scene.send()
        await scene.world.sleep_ms(100)
        assert (await scene.fetch(scene.follower, 0)).batches
        machine = scene.world.nodes[scene.follower]
        await machine.process.spawn(machine.node.context.lifecycle.__aexit__(), name="close")
        assert (await scene.fetch(scene.follower, 0)).error.code == NotLeaderOrFollower.code

    scene.play(script)


def test_a_follower_serves_no_uncommitted_record():
    scene = Scene()

    async def script():
        await scene.read()
        await scene.deliver()
        scene.world.cut(f"node-{scene.leader}", f"node-{scene.other}")
        scene.producer.send_nowait("t", b"uncommitted")
        await scene.world.sleep_ms(300)
        assert scene.replica(scene.follower).log.log_end_offset == 2
        assert (await scene.fetch(scene.follower, 1)).batches == b"", "an uncommitted record was served"
        assert scene.found == scene.sent
        scene.world.heal_all()
        await scene.world.sleep_ms(300)
        assert scene.found == [*scene.sent, b"uncommitted"]

    scene.play(script)


@pytest.mark.parametrize("seed", [2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(100, 110))])
def test_random_runs_with_racks_pass(seed):
    result = run_seed(RunOptions(seed=seed, racks=True, duration_ms=5_000))
    assert result.passed, [str(finding) for finding in result.findings]
    assert seed != 2 or result.probes["fetch.served_by_follower"]


def test_a_follower_hides_open_and_aborted_transactions():
    scene = Scene()

    async def script():
        await scene.read(isolation="read_committed")
        async with scene.client.producer(transactional_id="x") as producer:
            async with producer.transaction() as transaction:
                await transaction.send("t", b"aborted")
                await scene.send()
                await scene.world.sleep_ms(500)
                assert scene.found == []
                await transaction.abort()
            async with producer.transaction() as transaction:
                await transaction.send("t", b"committed")
        await scene.world.sleep_ms(500)
        assert scene.found == [*scene.sent, b"committed"]
        assert scene.served() >= scene.replica(scene.follower).log.size_bytes

    scene.play(script)


def test_only_the_leader_reports_a_range_error_or_a_divergence():
    scene = Scene()

    async def script():
        await scene.send(3)
        await scene.client.admin.delete_records({("t", 0): 2})
        await scene.world.sleep_ms(100)
        for offset in (1, 4):
            assert (await scene.fetch(scene.follower, offset)).error.code == OffsetNotAvailable.code
            assert (await scene.fetch(scene.leader, offset)).error.code == OffsetOutOfRange.code
        epoch = scene.replica(scene.leader).leader_epoch
        for offset, last_epoch in ((4, epoch), (3, epoch + 1)):
            refusal = await scene.fetch(scene.follower, offset, last_fetched_epoch=last_epoch)
            assert refusal.error.code == OffsetNotAvailable.code
            assert not refusal.HasField("diverging_epoch")
        assert (await scene.fetch(scene.leader, 4, last_fetched_epoch=epoch)).diverging_epoch.end_offset == 3

    scene.play(script)


def test_records_that_retention_removed_only_from_the_follower_come_from_the_leader():
    scene = Scene()

    async def script():
        await scene.send(5)
        await scene.world.sleep_ms(100)
        scene.replica(scene.follower).log.advance_log_start(3)
        await scene.read(on_out_of_range="latest")
        assert scene.found == scene.sent
        assert (await scene.fetch(scene.leader, 0)).preferred_read_replica == -1
        await scene.return_to_follower()

    scene.play(script)


def test_a_seek_does_not_find_deleted_records_on_a_follower_that_missed_the_deletion():
    scene = Scene()

    async def script():
        await scene.read()
        assert await scene.deliver() == "follower"
        scene.world.cut(f"node-{scene.leader}", f"node-{scene.follower}")
        await scene.client.admin.delete_records({("t", 0): 1})
        await scene.consumer.seek(0)
        await scene.world.sleep_ms(500)
        assert scene.found == scene.sent
        assert isinstance(scene.error, OffsetOutOfRange)

    scene.play(script)


async def crash(scene):
    scene.world.nodes[scene.follower].crash()
    yield 1_000
    scene.world.nodes[scene.follower].start()


async def shutdown(scene):
    await scene.world.nodes[scene.follower].stop()
    yield 1_000
    scene.world.nodes[scene.follower].start()


async def drain(scene):
    await scene.client.admin.drain_broker(scene.follower)
    await scene.world.sleep_ms(1_000)
    yield 200
    await scene.client.admin.drain_broker(scene.follower, drain=False)


async def cut_from_leader(scene):
    scene.cut(scene.follower, scene.leader)
    yield 1_000
    scene.world.heal_all()


async def cut_from_cluster(scene):
    scene.cut(scene.follower, scene.leader, scene.other)
    yield 1_000
    scene.world.heal_all()


async def cut_from_consumer(scene):
    scene.cut(scene.follower, "reader")
    yield 5_000
    scene.world.heal_all()


async def moved_away(scene):
    admin, original = scene.client.admin, [scene.leader, scene.follower, scene.other]
    await admin.move_partitions({("t", 0): [scene.leader, scene.other]})
    yield 200
    await admin.move_partitions({("t", 0): original})


async def turned_off(scene):
    await scene.client.admin.alter_settings(set={"broker.follower_reads": "false"}, broker_id=scene.follower)
    yield 200
    await scene.client.admin.alter_settings(unset=["broker.follower_reads"], broker_id=scene.follower)


async def damage(scene):
    scene.replica(scene.follower).fail(CorruptLog("damaged"))
    yield 1_000
    await scene.world.nodes[scene.follower].stop()
    scene.world.nodes[scene.follower].start()


@pytest.mark.parametrize(
    "fault",
    [crash, shutdown, drain, cut_from_leader, cut_from_cluster, cut_from_consumer, moved_away, turned_off, damage],
)
def test_a_consumer_leaves_a_follower_that_cannot_serve_it_and_returns_later(fault):
    scene = Scene()

    async def script():
        await scene.read()
        assert await scene.deliver() == "follower"
        async for within_ms in fault(scene):
            server = await scene.deliver(within_ms=within_ms)
            if fault is not damage:  # that replica follows again as soon as it has left the ISR
                server = await scene.deliver()
            assert server == "leader"
        await scene.return_to_follower()

    scene.play(script)


def test_a_follower_that_has_lost_the_controller_serves_nobody():
    scene = Scene()

    async def script():
        await scene.send()
        await scene.world.sleep_ms(100)
        assert (await scene.fetch(scene.follower, 0)).batches
        scene.cut(scene.follower, scene.other)
        await scene.world.sleep_ms(2_000)
        assert (await scene.fetch(scene.follower, 0)).error.code == NotLeaderOrFollower.code

    scene.play(script)


def test_a_follower_without_a_stream_to_its_leader_serves_nobody():
    scene = Scene()

    async def script():
        await scene.send()
        await scene.world.sleep_ms(100)
        stream = scene.replica(scene.follower).role._stream
        stream._open_channel = lambda _: None
        stream._call.cancel()
        await scene.world.sleep_ms(100)
        assert (await scene.fetch(scene.follower, 0)).error.code == NotLeaderOrFollower.code
        assert (await scene.fetch(scene.leader, 0)).batches

    scene.play(script)


def test_a_follower_that_leaves_the_isr_ends_the_fetches_that_wait():
    scene = Scene(settings={"broker.replica_lag_time_max_ms": 500})

    async def script():
        await scene.read()
        assert await scene.deliver() == "follower"
        scene.cut(scene.follower, scene.leader)
        assert await scene.deliver(within_ms=600) == "leader"

    scene.play(script)


def test_a_consumer_stays_in_its_rack_when_the_leader_fails():
    scene = Scene(settings={"broker.leader_rebalance_interval_ms": 1_000})

    async def script():
        await scene.read()
        await scene.deliver()
        scene.world.nodes[scene.leader].crash()
        await scene.deliver(within_ms=1_000)
        scene.world.nodes[scene.leader].start()
        await scene.return_to_follower()

    scene.play(script)


def test_a_follower_checks_the_permission_to_read(monkeypatch):
    scene = Scene()

    async def script():
        await scene.send()
        await scene.world.sleep_ms(100)

        def deny(*_):
            raise TopicAuthorizationFailed

        monkeypatch.setattr(type(scene.world.nodes[scene.follower].node.context.access), "check", deny)
        refusal = await scene.fetch(scene.follower, 0)
        assert (refusal.error.code, refusal.batches) == (TopicAuthorizationFailed.code, b"")
        monkeypatch.undo()

    scene.play(script)


@pytest.mark.parametrize("version", [11, 17])
def test_a_kafka_client_is_redirected_unless_it_returned_without_progress(version, monkeypatch):
    monkeypatch.setattr(read_replica, "LEADER_ONLY_MS", 1_000)
    scene = Scene(serves_kafka=True)

    async def script():
        await scene.send(2)
        await scene.world.sleep_ms(100)
        nodes = scene.world.nodes
        endpoints = [node.kafka_endpoint for node in nodes.values()]
        cluster = Cluster(
            scene.world.driver,
            endpoints,
            client_id="c",
            age=next(reversed(AGES)),
            rng=random.Random(1),
            on_fault=pytest.fail,
        )
        topic_id = (await cluster.leader("t", 0))[1].topic_id

        async def fetch(broker_id, offset):
            part = FetchRequest.FetchTopic.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1)
            request = FetchRequest(
                replica_id=-1,
                max_wait_ms=10_000,
                min_bytes=1,
                max_bytes=1 << 20,
                session_epoch=-1,
                topics=[FetchRequest.FetchTopic(topic="t", topic_id=topic_id, partitions=[part])],
                forgotten_topics_data=[FetchRequest.ForgottenTopic(topic="u", topic_id=topic_id, partitions=[1, 2])],
                rack_id=scene.rack,
            )
            connection = await cluster.connection(nodes[broker_id].kafka_endpoint)
            started_ms = scene.world.now_ms
            answer = (await connection.ask(request, version)).responses[0].partitions[0]
            assert scene.world.now_ms - started_ms < 100
            return answer.error_code, answer.preferred_read_replica, bool(answer.records)

        redirected, served = (0, scene.follower, False), (0, -1, True)
        assert await fetch(scene.leader, 0) == redirected
        assert await fetch(scene.follower, 0) == served
        assert await fetch(scene.follower, 9) == (OffsetNotAvailable.code, -1, False)
        assert await fetch(scene.leader, 1) == redirected
        assert await fetch(scene.leader, 1) == served
        assert await fetch(scene.leader, 0) == served
        await scene.world.sleep_ms(1_000)
        assert await fetch(scene.leader, 1) == redirected

    scene.play(script)
