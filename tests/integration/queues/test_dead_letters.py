"""Jobs that always fail, on real brokers: each ends in the dead letters once, whoever dies on the way."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from logcluster import Client, ConsumerRecord
from logcluster.record.dead_letters import read_history
from logcluster.runtime.failpoints import ENVIRONMENT_VARIABLE
from logcluster.testing import Cluster
from logcluster.testing.devcluster.processes import ProcessState

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(180)]

WAIT_S = 30


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


@asynccontextmanager
async def waiting_for(describe: Callable[[], str]) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(WAIT_S):
            yield
    except TimeoutError:
        pytest.fail(f"waited {WAIT_S} s for {describe()}")


async def read_letters(client: Client, topic: str, count: int) -> list[ConsumerRecord]:
    """All letters, once there are so many; and whatever comes within a second."""
    async with waiting_for(lambda: f"topic {topic} to be created"):
        while topic not in await client.admin.list_topics():
            await asyncio.sleep(0.05)
    found: list[ConsumerRecord] = []
    async with client.consumer(topic, start="earliest") as consumer:
        async with waiting_for(lambda: f"{count} letters in {topic}, which has {len(found)}"):
            while len(found) < count:
                found += await consumer.read(100, timeout_ms=1_000)
        found += await consumer.read(100, timeout_ms=1_000)
    return found


@pytest_asyncio.fixture(loop_scope="module")
async def own_cluster() -> AsyncIterator[Cluster]:
    """A cluster that replaces a leader when it exits, but not when it stalls.

    Otherwise, a stall of 1.5 s lets another broker write the letter, and the armed one never reaches its failpoint.
    """
    async with Cluster(brokers=3, settings={"broker": {"session_timeout_ms": 600_000}}) as running:
        yield running


@pytest.mark.parametrize("moment", ["stored", "sent", "finished"])
async def test_a_job_that_always_fails_is_one_letter_although_its_leader_dies(
    own_cluster: Cluster, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    cluster, armed, topic, group = own_cluster, 2, f"jobs-{moment}", f"workers-{moment}"
    await cluster.stop(armed)
    monkeypatch.setenv(ENVIRONMENT_VARIABLE, f"queue.dead_letters.{moment}=crash@1")
    await cluster.start(armed)
    monkeypatch.delenv(ENVIRONMENT_VARIABLE)
    async with cluster.client() as client:
        await client.admin.create_topic(topic, assignments=[[armed, 0, 1]])
        settings = {"queue.retry.backoff.ms": "10", "queue.delivery.count.limit": "3"}
        await client.admin.alter_group_config(group, set=settings)
        async with client.producer() as producer:
            for number in range(5):
                await producer.send(topic, b"%d" % number, key=b"key", headers=[("trace", b"t%d" % number)])
        done: list[bytes | None] = []
        failure_count = 0

        def describe_progress() -> str:
            events = "\n".join(line for line in cluster.logs(armed).splitlines() if topic in line)
            return (
                f"4 acknowledgements and the crash of broker {armed}. Acknowledged: {done}; failures: {failure_count}; "
                f"the broker is {cluster.state(armed)}, and has logged this about the topic:\n{events}"
            )

        async with client.queue(topic, group=group) as queue:
            async with waiting_for(describe_progress):
                while len(done) < 4 or cluster.state(armed) is not ProcessState.STOPPED:
                    for delivery in await queue.read(10, timeout_ms=200):
                        if delivery.value == b"2":
                            await delivery.nack(reason="always")
                            failure_count += 1
                        else:
                            await delivery.ack()
                            done.append(delivery.value)
            assert "failpoint_hit" in cluster.logs(armed)
            [letter] = await read_letters(client, f"dlq.{group}", 1)
            assert await queue.read(10, timeout_ms=500) == []
        assert sorted(done, key=repr) == [b"0", b"1", b"3", b"4"]
        history = read_history(letter.headers)
        assert history is not None
        assert (letter.key, letter.value, letter.headers[0]) == (b"key", b"2", ("trace", b"t2"))
        assert history[:3] == (topic, 0, 2)
        assert history[4:9] == (group, "failed", "always", 3, 3)
        await cluster.start(armed)


async def test_the_topic_is_an_ordinary_one_that_keeps_letters_for_ever(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await client.admin.create_topic("plain", partitions=1, replication_factor=3)
        async with client.producer() as producer:
            await producer.send("plain", b"a")
        async with client.queue("plain", group="plain") as queue:
            [delivery] = await queue.read(1)
            await delivery.reject(reason="unreadable")
            await read_letters(client, "dlq.plain", 1)
        config = await client.admin.describe_config("dlq.plain")
        assert config["retention.ms"].value == "-1"
        facts = await client.admin.describe_topic("dlq.plain")
        assert all(len(partition.replicas) == 3 for partition in facts.partitions)


async def test_a_consumer_group_has_the_same_kind_of_letters(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await client.admin.create_topic("orders", partitions=1, replication_factor=3)
        async with client.producer() as producer:
            for number in range(5):
                await producer.send("orders", b"%d" % number, headers=[("trace", b"1")])
        handled: list[bytes | None] = []
        async with client.consumer("orders", group="billing") as consumer:

            async def book(record: ConsumerRecord) -> None:
                if record.value == b"3":
                    raise ValueError("no such customer")
                handled.append(record.value)
                if len(handled) == 4:
                    consumer.stop()

            await consumer.process(book, on_error="dead-letter")
            assert consumer.skipped_count == 0
        assert handled == [b"0", b"1", b"2", b"4"]
        [letter] = [letter async for letter in client.dead_letters.read("billing")]
        assert letter.record.value == b"3" and letter.record.headers[0] == ("trace", b"1")
        assert letter.history[:3] == ("orders", 0, 3)
        assert letter.history[4:9] == ("billing", "failed", "ValueError: no such customer", 1, 1)
        assert (await client.dead_letters.redrive("billing")).topics == {"orders": 1}
