"""Quotas of a whole broker in virtual time: they hold for every client, whether it listens or not."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from grpc.aio import AioRpcError

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.model.errors import Overloaded, StorageQuotaExceeded
from logcluster.model.rights import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    STORAGE_BYTES,
    QuotaKey,
)
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_rpc
from logcluster_sim.world import World, WorldOptions

RATE = 100_000
VALUE = random.Random(1).randbytes(50_000)


def play(script: Callable[[World, Client], Awaitable[None]], *, brokers: int = 1) -> None:
    """Run the script at brokers that grant everybody `RATE` bytes a second each way."""
    world = World(1, WorldOptions(brokers=brokers))

    async def main() -> None:
        await world.start()
        async with world.connect(world.driver) as client:
            await client.admin.create_topic("t", partitions=1)
            await client.admin.set_quotas({QuotaKey(user=""): {PRODUCER_BYTE_RATE: RATE, CONSUMER_BYTE_RATE: RATE}})
            await script(world, client)

    world.run(main)


def stub_of(client: Client) -> Any:
    return client._open().connections.stubs(0).data


def a_batch(**options: Any) -> data_pb2.ProduceRequest:
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=1_000_000)
    builder.append(1, None, VALUE, ())
    partition = data_pb2.PartitionProduce(topic="t", batch=builder.build())
    return data_pb2.ProduceRequest(partitions=[partition], **options)


def test_a_producer_gets_its_share_and_no_more() -> None:
    async def script(world: World, client: Client) -> None:
        began_ms = world.now_ms
        async with client.producer() as producer:
            for _ in range(60):
                await producer.send("t", VALUE)
        least_ms = 59 * 500 - 1_000
        assert least_ms <= world.now_ms - began_ms <= 1.1 * least_ms

    play(script)


def test_answers_come_later_to_who_does_not_say_that_it_waits() -> None:
    async def script(world: World, client: Client) -> None:
        began_ms = world.now_ms
        for _ in range(60):
            response = await stub_of(client).Produce(a_batch(), timeout=30)
            assert not response.partitions[0].error.code
            assert response.throttle_ms == 0, "it has waited already"
        least_ms = 60 * 500 - 1_000
        assert least_ms <= world.now_ms - began_ms <= 1.1 * least_ms

    play(script)


def test_who_says_that_it_waits_and_does_not_is_refused() -> None:
    async def script(world: World, client: Client) -> None:
        began_ms = world.now_ms
        taken = 0
        while world.now_ms - began_ms < 60_000:
            try:
                response = await stub_of(client).Produce(a_batch(slows_down=True), timeout=30)
                taken += 1
                assert response.throttle_ms or taken <= 2
            except AioRpcError as failure:
                error = error_from_rpc(failure)
                assert isinstance(error, Overloaded)
                assert int(error.facts["retry_after_ms"]) > 30_000
                await world.sleep_ms(100)
        assert 60 * 2 <= taken <= (60 + 30 + 2) * 2

    play(script)


def test_a_reader_gets_its_share_whether_it_waits_or_not() -> None:
    async def script(world: World, client: Client) -> None:
        for _ in range(40):
            await stub_of(client).Produce(a_batch(), timeout=30)
        await world.sleep_ms(2_000)
        least_ms = 39 * 500 - 1_000

        began_ms = world.now_ms
        async with client.consumer("t", start="earliest", until="end") as consumer:
            assert len([record async for record in consumer]) == 40
        assert 0.9 * least_ms <= world.now_ms - began_ms <= 1.1 * least_ms

        await world.sleep_ms(10_000)
        began_ms = world.now_ms
        offset = calls = 0
        while offset < 40:
            wanted = data_pb2.FetchPartition(topic="t", fetch_offset=offset)
            response = await stub_of(client).Fetch(data_pb2.FetchRequest(partitions=[wanted]), timeout=5)
            calls += 1
            assert response.partitions or response.throttle_ms
            offset = response.partitions[0].next_offset if response.partitions else offset
        assert 0.9 * least_ms <= world.now_ms - began_ms <= 1.1 * least_ms
        assert calls < 100, "who asks too early waits for an empty answer"

    play(script)


def test_workers_of_a_queue_get_their_share() -> None:
    async def script(world: World, client: Client) -> None:
        for _ in range(30):
            await stub_of(client).Produce(a_batch(), timeout=30)
        least_ms = 29 * 500 - 1_000
        began_ms = world.now_ms
        async with client.queue("t", group="workers") as queue:
            count = 0
            async for delivery in queue:
                async with delivery:
                    count += 1
                if count == 30:
                    break
        assert 0.8 * least_ms <= world.now_ms - began_ms <= 1.3 * least_ms

    play(script)


def test_records_for_later_count_when_they_are_sent() -> None:
    async def script(world: World, client: Client) -> None:
        async with client.producer() as producer:
            await producer.send("t", VALUE, delay_ms=3_600_000)  # makes the topic of schedules
            await world.sleep_ms(5_000)
            began_ms = world.now_ms
            for _ in range(20):
                await producer.send("t", VALUE, delay_ms=3_600_000)
        least_ms = 20 * 500 - 1_000
        assert least_ms <= world.now_ms - began_ms <= 1.2 * least_ms

    play(script)


def test_a_prefix_without_room_takes_records_again_when_some_are_deleted() -> None:
    async def script(world: World, client: Client) -> None:
        admin = client.admin
        await admin.set_quotas({QuotaKey(user=""): {PRODUCER_BYTE_RATE: None, CONSUMER_BYTE_RATE: None}})
        await admin.set_quotas({QuotaKey(topic_prefix="logs-"): {STORAGE_BYTES: 1_000_000}})
        for name in ("logs-a", "logs-b"):
            await admin.create_topic(name, partitions=3, replication_factor=3)

        async with client.producer(delivery_timeout_ms=5_000) as producer:
            written = 0
            refusal: StorageQuotaExceeded | None = None
            while refusal is None:
                assert written < 100
                try:
                    await producer.send(("logs-a", "logs-b")[written % 2], VALUE, partition=written % 3)
                    written += 1
                    await world.sleep_ms(200)
                except StorageQuotaExceeded as error:
                    refusal = error
            assert 20 <= written <= 25, "what all leaders have together counts, and their copies do not"
            assert refusal.facts["topic_prefix"] == "logs-"
            await producer.send("t", VALUE)
            async with client.consumer("logs-a", start="earliest", until="end") as consumer:
                assert len([record async for record in consumer]) == (written + 1) // 2

            waiting = asyncio.ensure_future(producer.send("logs-a", VALUE))
            await world.sleep_ms(1_000)
            assert not waiting.done()
            await admin.delete_topic("logs-b")
            await waiting

    play(script, brokers=3)


def test_a_scheduled_record_comes_when_there_is_room() -> None:
    async def script(world: World, client: Client) -> None:
        async with client.producer() as producer:
            await producer.send("t", VALUE)
            await producer.send("t", b"later", delay_ms=5_000)
            await client.admin.set_quotas({QuotaKey(topic_prefix="t"): {STORAGE_BYTES: 1_000}})
        async with client.consumer("t", start="earliest") as consumer:
            assert len(await consumer.read(2, timeout_ms=30_000)) == 1
            await client.admin.set_quotas({QuotaKey(topic_prefix="t"): {STORAGE_BYTES: None}})
            (record,) = await consumer.read(1, timeout_ms=120_000)
            assert record.value == b"later"

    play(script)


def test_changes_of_topics_wait_for_their_turn() -> None:
    async def script(world: World, client: Client) -> None:
        await client.admin.set_quotas({QuotaKey(user=""): {CONTROLLER_MUTATION_RATE: 1}})
        began_ms = world.now_ms
        for number in range(20):
            await client.admin.create_topic(f"topic-{number}", partitions=1)
        assert 9_000 <= world.now_ms - began_ms <= 12_000, "ten at once, and then one a second"

    play(script)


def test_connections_of_an_address_come_in_one_after_the_other() -> None:
    async def script(world: World, client: Client) -> None:
        await client.admin.set_quotas({QuotaKey(address=""): {CONNECTION_CREATION_RATE: 1}})

        async def connect(name: str) -> int:
            process = world.process(name)
            began_ms = world.now_ms

            async def look() -> None:
                async with world.connect(process, options=ClientOptions(connect_timeout_ms=60_000)) as other:
                    assert await other.admin.list_topics()

            await process.spawn(look(), name="look")
            return world.now_ms - began_ms

        waits = sorted(await asyncio.gather(*(connect("crowd") for _ in range(15))))
        assert waits[4] < 100
        assert 3_000 <= waits[-1] <= 30_000
        assert await connect("somebody-else") < 100

    play(script)


def test_nodes_are_not_slowed_whatever_the_quotas() -> None:
    async def script(world: World, client: Client) -> None:
        await client.admin.create_topic("copied", partitions=1, replication_factor=3)
        slow = {PRODUCER_BYTE_RATE: None, CONSUMER_BYTE_RATE: 1}
        await client.admin.set_quotas({QuotaKey(user=""): slow, QuotaKey(address=""): {CONNECTION_CREATION_RATE: 0.01}})
        await world.nodes[2].stop()
        async with client.producer() as producer:
            for _ in range(40):
                await producer.send("copied", VALUE)
            world.nodes[2].start()
            began_ms = world.now_ms
            await world.wait(lambda: world.nodes[2].is_active, timeout_ms=5_000, what="the broker to be back")
            while True:
                (partition,) = (await client.admin.describe_topic("copied")).partitions
                if len(partition.in_sync_replicas) == 3:
                    break
                await world.sleep_ms(50)
        assert world.now_ms - began_ms < 5_000

    play(script, brokers=3)
