"""Queues on real brokers, asked by their protocol: what dies makes records come again, and none is lost."""

from __future__ import annotations

import asyncio
import uuid
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio

import logcluster
from logcluster.record.batch import decode_records, iterate_headers
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb, queues_pb2_grpc

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(120)]
WAIT_MS = 2_000


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


class Worker:
    """One session with one broker, over a connection of its own."""

    def __init__(self, cluster: Cluster, broker_id: int, topic: str, *, order: Any = pb.QUEUE_ORDER_NONE) -> None:
        self.topic = topic
        self.session_id = str(uuid.uuid4())
        self.order = order
        self.channel = grpc.aio.insecure_channel(
            cluster.node(broker_id).grpc_endpoint, options=[("grpc.use_local_subchannel_pool", 1)]
        )
        self.stub: Any = queues_pb2_grpc.QueueServiceStub(self.channel)
        self.stream: Any = None

    async def open(self) -> Worker:
        request = pb.OpenQueueSessionRequest(
            group="g", topics=[self.topic], session_id=self.session_id, order=self.order
        )
        self.stream = self.stub.OpenQueueSession(request)
        first = await self.stream.read()
        assert first.lock_duration_ms == 30_000
        return self

    async def take(self, count_max: int = 100) -> list[tuple[pb.AcquiredRecords, list[bytes | None]]]:
        request = pb.AcquireRecordsRequest(
            group="g", session_id=self.session_id, max_records=count_max, max_wait_ms=WAIT_MS
        )
        answer = await self.stub.AcquireRecords(request, timeout=30)
        return [(part, values_of(part.batches)) for part in answer.partitions]

    async def accept(self, part: pb.AcquiredRecords) -> pb.PartitionSettlementResult:
        settlements = [
            pb.Settlement(
                first_offset=delivery.first_offset,
                last_offset=delivery.last_offset,
                delivery_count=delivery.delivery_count,
                kind=pb.SETTLEMENT_KIND_ACCEPT,
            )
            for delivery in part.deliveries
        ]
        item = pb.PartitionSettlements(
            topic=part.topic, topic_id=part.topic_id, partition=part.partition, settlements=settlements
        )
        request = pb.SettleRecordsRequest(group="g", session_id=self.session_id, partitions=[item])
        return (await self.stub.SettleRecords(request, timeout=30)).partitions[0]

    async def close(self) -> None:
        await self.channel.close()


def values_of(batches: bytes) -> list[bytes | None]:
    return [
        record.value
        for position, header in iterate_headers(batches)
        for record in decode_records(batches[position : position + header.size_bytes])
    ]


async def fill(cluster: Cluster, topic: str, count: int) -> list[bytes]:
    values = [b"%d" % number for number in range(count)]
    async with cluster.client() as client:
        await client.admin.create_topic(topic, partitions=1, replication_factor=3)
        async with client.producer() as producer:
            await producer.send_many(topic, values)
    return values


async def test_one_worker_gets_everything_once(cluster: Cluster) -> None:
    values = await fill(cluster, "one", 250)
    worker = await Worker(cluster, await cluster.leader_of("one", 0), "one").open()
    got: list[bytes | None] = []
    while len(got) < len(values):
        for part, found in await worker.take():
            got += found
            result = await worker.accept(part)
            assert not result.error.code and not result.refused
    assert got == values
    assert await worker.take() == []
    await worker.close()


async def test_records_of_a_killed_worker_go_to_another_one(cluster: Cluster) -> None:
    values = await fill(cluster, "killed-worker", 20)
    leader_id = await cluster.leader_of("killed-worker", 0)
    first = await Worker(cluster, leader_id, "killed-worker").open()
    second = await Worker(cluster, leader_id, "killed-worker").open()
    (_, held), *_ = await first.take()
    assert held == values
    assert await second.take() == []
    await first.close()
    ((part, found),) = await second.take()
    assert found == values
    assert {(delivery.delivery_count, delivery.failure_count) for delivery in part.deliveries} == {(2, 1)}
    await second.close()


async def test_single_records_are_settled_by_their_offsets(cluster: Cluster) -> None:
    await fill(cluster, "single", 10)
    worker = await Worker(cluster, await cluster.leader_of("single", 0), "single").open()
    ((part, _),) = await worker.take()

    async def settle(*offsets: int) -> pb.PartitionSettlementResult:
        settlement = pb.Settlement(offsets=offsets, delivery_count=1, kind=pb.SETTLEMENT_KIND_ACCEPT)
        item = pb.PartitionSettlements(topic="single", topic_id=part.topic_id, settlements=[settlement])
        request = pb.SettleRecordsRequest(group="g", session_id=worker.session_id, partitions=[item])
        return (await worker.stub.SettleRecords(request, timeout=30)).partitions[0]

    for nonsense in ((-1, 2), (4, 2), (2, 2)):
        assert (await settle(*nonsense)).error.name == "InvalidRequest"
    assert not (await settle(1, 4, 7)).refused
    await worker.close()
    other = await Worker(cluster, await cluster.leader_of("single", 0), "single").open()
    ((part, values),) = await other.take()
    assert values == [b"%d" % number for number in range(10) if number not in {1, 4, 7}]
    await other.close()


@pytest.mark.parametrize("victim", ["leader", "keeper"])
async def test_no_record_is_lost_when_a_broker_is_killed(cluster: Cluster, victim: str) -> None:
    """The leader hands records out; the keeper has what became of them."""
    topic = f"killed-{victim}"
    values = await fill(cluster, topic, 3_000)
    leader_id = await cluster.leader_of(topic, 0)
    done: Counter[bytes] = Counter()
    is_all = asyncio.Event()

    async def work(delivery: logcluster.Delivery) -> None:
        done[delivery.value or b""] += 1
        if len(done) == len(values):
            is_all.set()

    async with (
        cluster.client() as client,
        client.queue(topic, group="g") as first,
        client.queue(topic, group="g") as second,
    ):
        working = [asyncio.ensure_future(queue.process(work, concurrency=50)) for queue in (first, second)]
        while len(done) < 300:
            await asyncio.sleep(0.01)
        killed = leader_id if victim == "leader" else await keeper_of(cluster, topic)
        await cluster.kill(killed)
        async with asyncio.timeout(60):
            await is_all.wait()
        first.stop()
        second.stop()
        await asyncio.gather(*working)
    await cluster.start(killed)
    await cluster.wait_ready()
    assert done.keys() == set(values)
    # Whoever asks next gets nothing that was accepted.
    worker = await Worker(cluster, await cluster.leader_of(topic, 0), topic).open()
    assert await worker.take() == []
    await worker.close()


async def keeper_of(cluster: Cluster, topic: str) -> int:
    """The broker that keeps the state of a topic's first partition."""
    for broker_id in cluster.broker_ids:
        async with grpc.aio.insecure_channel(cluster.node(broker_id).grpc_endpoint) as channel:
            stub: Any = queues_pb2_grpc.QueueServiceStub(channel)
            listed = await stub.ListQueues(pb.ListQueuesRequest(), timeout=10)
            if any(queue.topic == topic for queue in listed.queues):
                return broker_id
    raise AssertionError(f"nobody keeps the state of {topic}")


async def test_workers_get_what_is_committed_and_nothing_of_an_aborted_transaction(cluster: Cluster) -> None:
    await fill(cluster, "committed", 1)
    worker = await Worker(cluster, await cluster.leader_of("committed", 0), "committed").open()
    ((_, values),) = await worker.take()
    assert values == [b"0"]
    async with cluster.client() as client, client.producer(transactional_id="queue") as producer:
        with pytest.raises(ZeroDivisionError):
            async with producer.transaction() as txn:
                await txn.send("committed", b"no")
                _ = 1 / 0
        waiting = asyncio.ensure_future(worker.take())
        async with producer.transaction() as txn:
            await txn.send("committed", b"yes")
            await asyncio.sleep(0.2)
            assert not waiting.done()
    ((_, values),) = await waiting or await worker.take()
    assert values == [b"yes"]
    await worker.close()


async def test_sessions_go_on_when_a_topic_grows_or_is_made_anew(cluster: Cluster) -> None:
    """Each broker leads some of six partitions, so one worker hears of both."""
    seen: dict[int, set[bytes | None]] = {}
    async with cluster.client() as client:
        await client.admin.create_topic("growing", partitions=1, replication_factor=3)
        workers = [await Worker(cluster, broker_id, "growing").open() for broker_id in cluster.broker_ids]

        async def see(partition_count: int, value: bytes) -> None:
            async with cluster.client() as other, other.producer() as producer:
                for partition in range(partition_count):
                    await producer.send("growing", value, partition=partition)
            seen.clear()
            async with asyncio.timeout(60):
                while len(seen) < partition_count:
                    for answer in await asyncio.gather(*[worker.take() for worker in workers]):
                        for part, values in answer:
                            # An expansion begins a leader epoch, and these workers do not claim what they hold.
                            if new := set(values) - ({b"one"} if value == b"six" else set()):
                                seen.setdefault(part.partition, set()).update(new)
            assert set(map(frozenset, seen.values())) == {frozenset({value})}

        await see(1, b"one")
        await client.admin.create_partitions("growing", 6)
        await see(6, b"six")
        await client.admin.delete_topic("growing")
        await client.admin.create_topic("growing", partitions=6, replication_factor=3)
        await see(6, b"anew")
    for worker in workers:
        await worker.close()
