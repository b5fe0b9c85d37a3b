"""The client of queues on real brokers: every job ends once, whoever dies."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import pytest_asyncio

import logcluster
import logcluster.sync
from logcluster import Client
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(180)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


async def fill(client: Client, topic: str, *, partitions: int, count: int) -> None:
    await client.admin.create_topic(topic, partitions=partitions, replication_factor=3)
    async with client.producer() as producer:
        for number in range(count):
            producer.send_nowait(topic, b"%d" % number, key=b"key-%d" % (number % 50))


async def test_jobs_are_shared_and_each_is_done_once(cluster: Cluster) -> None:
    done: Counter[bytes | None] = Counter()
    async with cluster.client() as client:
        await fill(client, "shared", partitions=3, count=3_000)
        queues = [client.queue("shared", group="workers") for _ in range(4)]

        async def work(queue: logcluster.Queue) -> int:
            seen = 0
            async with queue:
                async for deliveries in queue.batches(max_records=50):
                    await queue.ack(deliveries)
                    seen += len(deliveries)
                    done.update(delivery.value for delivery in deliveries)
                    if len(done) == 3_000:
                        for other in queues:
                            other.stop()
            return seen

        shares = await asyncio.gather(*map(work, queues))
    assert set(done.values()) == {1}
    assert min(shares) > 0


async def test_a_failed_job_comes_again_with_its_history(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client, "failing", partitions=1, count=3)
        async with client.queue("failing", group="workers") as queue:
            seen: list[tuple[int, int, int, str]] = []
            async for delivery in queue:
                seen.append((delivery.offset, delivery.delivery_count, delivery.failure_count, delivery.last_reason))
                if delivery.offset == 1 and delivery.failure_count == 0:
                    await delivery.nack(delay_ms=100, reason="not today")
                else:
                    await delivery.ack()
                if len(seen) == 4:
                    break
    assert seen == [(0, 1, 0, ""), (1, 1, 0, ""), (2, 1, 0, ""), (1, 2, 1, "not today")]


async def test_what_a_worker_leaves_goes_to_others_without_a_failure(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client, "left", partitions=2, count=40)
        async with client.queue("left", group="workers", prefetch=40) as queue:
            taken = await queue.read(10)
            await queue.ack(taken[:3])
        rest: dict[bytes | None, logcluster.Delivery] = {}
        async with client.queue("left", group="workers") as queue:
            while len(rest) < 37:
                deliveries = await queue.read(100)
                rest |= {delivery.value: delivery for delivery in deliveries}
                await queue.ack(deliveries)
    assert {delivery.failure_count for delivery in rest.values()} == {0}
    assert not rest.keys() & {delivery.value for delivery in taken[:3]}


@pytest.mark.parametrize("ordered", [None, "key"])
async def test_a_killed_leader_loses_nothing(cluster: Cluster, ordered: str | None) -> None:
    topic = f"killed-{ordered}"
    done: Counter[bytes | None] = Counter()
    async with cluster.client() as client:
        await fill(client, topic, partitions=3, count=6_000)
        async with client.queue(topic, group="workers", ordered=ordered) as queue:  # type: ignore[arg-type]
            latest: dict[bytes | None, int] = {}

            async def handle(delivery: logcluster.Delivery) -> None:
                await asyncio.sleep(0.001)
                number = int(delivery.value or b"")
                if ordered:
                    assert number >= latest.get(delivery.key, 0)
                latest[delivery.key] = number
                done[delivery.value] += 1
                if len(done) == 6_000:
                    queue.stop()

            processing = asyncio.ensure_future(queue.process(handle, concurrency=50))
            while len(done) < 1_500:
                await asyncio.sleep(0.01)
            killed_id = await cluster.leader_of(topic, 0)
            await cluster.kill(killed_id)
            await processing
            assert queue.failed_count == 0
        async with client.queue(topic, group="workers", ordered=ordered) as queue:  # type: ignore[arg-type]
            assert await queue.read(10, timeout_ms=500) == [], "all of them are settled"
        await cluster.start(killed_id)
    assert sum(done.values()) - len(done) <= 100, "only what was on its way when the leader died may come twice"


async def test_work_that_keeps_the_event_loop_keeps_its_records(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await client.admin.alter_group_config("blockers", {"queue.record.lock.duration.ms": "4000"})
        await fill(client, "blocking", partitions=1, count=3)
        async with client.queue("blocking", group="blockers", prefetch=3) as queue:
            held = await queue.read(3)
            held += [] if len(held) == 3 else await queue.read(3 - len(held))
            with ThreadPoolExecutor(1) as thread:
                others = thread.submit(read_elsewhere, cluster.bootstrap, "blocking", "blockers")
                time.sleep(9)  # more than two locks, in which this loop does nothing
                assert others.result() == []
            await queue.ack(held)
            assert await queue.read(3, timeout_ms=500) == []


def read_elsewhere(bootstrap: str, topic: str, group: str) -> list[bytes | None]:
    """What another worker gets within 8 s."""
    with logcluster.sync.connect(bootstrap) as client, client.queue(topic, group=group) as queue:
        return [delivery.value for delivery in queue.read(10, timeout_ms=8_000)]
