"""What becomes of dead letters on real brokers: each goes back once, or is given up, also when a command is killed."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import Counter
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from logcluster import Client, sync
from logcluster.client.dead_letters import DeadLetterReceipt
from logcluster.client.redrive import settlement
from logcluster.model.errors import ProducerFenced
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(300)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(brokers=3) as running:
        yield running


async def make_letters(client: Client, topic: str, count: int, *, partitions: int = 2) -> None:
    """Let a group called like the topic reject so many records, odd ones for another reason than even ones."""
    await client.admin.create_topic(topic, partitions=partitions, replication_factor=3)
    async with client.producer() as producer:
        for number in range(count):
            producer.send_nowait(topic, b"%d" % number, b"key-%d" % (number % 10), [("trace", b"%d" % number)])
    rejected = 0
    async with client.queue(topic, group=topic) as queue:
        while rejected < count:
            for delivery in await queue.read(500):
                await delivery.reject(reason="odd" if int(delivery.value or b"") % 2 else "even")
                rejected += 1
    async with asyncio.timeout(60):
        while (
            sum([listing.undecided_count for listing in await client.dead_letters.groups() if listing.group == topic])
            < count
        ):
            await asyncio.sleep(0.1)


async def counts(client: Client, group: str) -> tuple[int, int]:
    """How many letters are undecided, and how many settled."""
    [listing] = [listing for listing in await client.dead_letters.groups() if listing.group == group]
    return listing.undecided_count, listing.settled_count


async def values_of(client: Client, topic: str, begins: list[int]) -> Counter[bytes | None]:
    """What has come to a topic since."""
    async with client.consumer(
        topic, start=dict(enumerate(begins)), until="end", isolation="read_committed"
    ) as consumer:
        return Counter([record.value async for record in consumer])


async def test_chosen_letters_go_back_and_are_processed(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await make_letters(client, "chosen", 40)
        letters = client.dead_letters
        found = [letter async for letter in letters.read("chosen", where={"error": "od", "key": "key-3"})]
        assert sorted(int(letter.record.value or b"") for letter in found) == [3, 13, 23, 33]
        dry = await letters.redrive("chosen", where={"error": "odd"}, dry_run=True)
        assert (dry.count, dry.topics, dry.is_dry_run) == (20, {"chosen": 20}, True)
        assert await counts(client, "chosen") == (40, 0)
        receipt = await letters.redrive("chosen", where={"error": "odd"})
        assert (receipt.count, receipt.topics, receipt.left) == (20, {"chosen": 20}, {})
        assert await counts(client, "chosen") == (20, 20)
        done = {}
        async with client.queue("chosen", group="chosen") as queue:
            while len(done) < 20:
                for delivery in await queue.read(50):
                    done[int(delivery.value or b"")] = delivery
                    await delivery.ack()
        assert sorted(done) == list(range(1, 40, 2))
        assert done[7].headers == [("trace", b"7"), ("dlq.redrive-count", b"1")]
        assert done[7].key == b"key-7"
        assert (await letters.redrive("chosen", where={"error": "odd"})).count == 0


async def test_a_second_command_ends_the_first_and_nothing_goes_back_twice(cluster: Cluster) -> None:
    async with cluster.client() as client, cluster.client() as other:
        await make_letters(client, "rivals", 60)
        begins = await client.admin.list_offsets("rivals")
        begun = asyncio.Event()
        first = asyncio.ensure_future(
            client.dead_letters.redrive("rivals", rate=10, on_progress=lambda _receipt: begun.set())
        )
        await begun.wait()
        receipt = await other.dead_letters.redrive("rivals")
        with pytest.raises(ProducerFenced):
            await first
        assert 0 < receipt.count < 60
        assert await values_of(client, "rivals", begins) == Counter(b"%d" % number for number in range(60))


@pytest.mark.long
async def test_a_killed_command_is_run_again_and_nothing_is_lost_or_doubled(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await make_letters(client, "killed", 300)
        begins = await client.admin.list_offsets("killed")
        command = [sys.executable, "-m", "logcluster", "dlq", "redrive", "killed", "--bootstrap", cluster.bootstrap]
        for _ in range(3):
            process = await asyncio.create_subprocess_exec(*command, "--rate", "25", env={**os.environ})
            before = (await counts(client, "killed"))[1]
            while (await counts(client, "killed"))[1] == before:
                assert process.returncode is None
                await asyncio.sleep(0.05)
            process.kill()
            await process.wait()
        process = await asyncio.create_subprocess_exec(*command, "-o", "json", stdout=asyncio.subprocess.PIPE)
        output, _ = await process.communicate()
        receipt = json.loads(output)
        assert process.returncode == 0
        assert receipt["count"] < 300 - 3 and receipt["topics"] == {"killed": receipt["count"]}
        assert await counts(client, "killed") == (0, 300)
        assert await values_of(client, "killed", begins) == Counter(b"%d" % number for number in range(300))


async def test_letters_whose_topic_is_gone_or_refuses_them_stay(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(settlement, "PAUSE_MS", 10)
    async with cluster.client() as client:
        await make_letters(client, "refusing", 8, partitions=1)
        await client.admin.alter_topic("refusing", config={"max.message.bytes": 100})
        receipt = await client.dead_letters.redrive("refusing")
        assert receipt.count == 0 and sum(receipt.left.values()) == 8
        assert "topic refusing rejected the record" in next(iter(receipt.left))
        await client.admin.delete_topic("refusing")
        receipt = await client.dead_letters.redrive("refusing")
        assert receipt.count == 0 and receipt.left == {"refusing-0 does not exist": 8}
        assert await counts(client, "refusing") == (8, 0)


async def test_purged_letters_are_gone_from_the_disk_as_well(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await make_letters(client, "purged", 20, partitions=1)
    seen: list[DeadLetterReceipt] = []

    def purge() -> DeadLetterReceipt:
        with sync.connect(cluster.bootstrap) as blocking:
            blocking.dead_letters.purge("purged", where={"error": "even"}, on_progress=seen.append)
            assert [letter.history.error for letter in blocking.dead_letters.read("purged")] == ["odd"] * 10
            return blocking.dead_letters.purge("purged")

    assert (await asyncio.to_thread(purge)).count == 10
    assert [receipt.count for receipt in seen] == [10]
    async with cluster.client() as client:
        [earliest] = await client.admin.list_offsets("dlq.purged", "earliest")
        assert earliest >= 20, "letters are the first records"
