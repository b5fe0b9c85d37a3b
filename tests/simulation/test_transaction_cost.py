"""How many steps a transaction takes: calls, appended batches, messages of replication. Counts, so that no machine is
too slow for them; if one grows, transactions have become more expensive.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

import pytest

from logcluster.broker.replication.feed import ReplicaFeed
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.rpc.lane.context import DirectCall, ServerCall
from logcluster_sim.world import World, WorldOptions

TRANSACTIONS: Final = 20
PARTITIONS: Final = 3
"""Each led by another broker."""


class Steps:
    """Counts what the brokers do."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.counts: Counter[str] = Counter()
        self._monkeypatch = monkeypatch
        self._count(Leadership, "write_all", lambda leadership, _: _kind_of(leadership))
        self._count(
            ReplicaFeed, "collect", lambda _, news: "messages" if any(batches for _, batches, *_ in news) else ""
        )
        self._count(Following, "append", lambda *_: "copies")
        self._count(ServerCall, "start", lambda call, _: call._method.path.rpartition("/")[2])
        self._count(DirectCall, "answer", lambda call, _: call._method.path.rpartition("/")[2])

    def _count(self, owner: type, method: str, name_of: Callable[[Any, Any], str]) -> None:
        original = getattr(owner, method)

        def counted(owned: Any, *args: Any, **options: Any) -> Any:
            result = original(owned, *args, **options)
            self.counts[name_of(owned, result)] += 1
            return result

        self._monkeypatch.setattr(owner, method, counted)


def _kind_of(leadership: Any) -> str:
    return "decisions" if leadership.replica.topic == "__transaction_state" else "batches"


async def write(producer: Producer) -> None:
    async with producer.transaction() as transaction:
        for number in range(10):
            transaction.send_nowait("t", b"value", partition=number % PARTITIONS)


async def measure(client: Client, steps: Steps, producers: int) -> dict[str, float]:
    """Steps for each transaction of producers that are all busy."""
    assignments = [[0, 1, 2], [1, 2, 0], [2, 0, 1]]
    await client.admin.create_topic("t", assignments=assignments, config={"flush.mode": "async"})

    async def work(name: str, start: asyncio.Barrier) -> None:
        async with client.producer(transactional_id=name) as producer:
            for _ in range(3):
                await write(producer)
            await start.wait()
            for _ in range(TRANSACTIONS):
                await write(producer)
            await start.wait()

    barrier = asyncio.Barrier(producers + 1)
    tasks = [asyncio.create_task(work(f"busy-{number}", barrier)) for number in range(producers)]
    await barrier.wait()
    steps.counts.clear()
    await barrier.wait()
    counts = dict(steps.counts)
    for task in tasks:
        await task
    return {name: count / producers / TRANSACTIONS for name, count in counts.items()}


def play(monkeypatch: pytest.MonkeyPatch, producers: int) -> dict[str, float]:
    steps = Steps(monkeypatch)
    settings = {"transactions.partitions": 1}
    world = World(1, WorldOptions(settings=settings, link_delay_ms=(0.05, 0.1), disk_latency_ms=(0.1, 0.2)))

    async def main() -> dict[str, float]:
        await world.start()
        process = world.process("client")

        async def use() -> dict[str, float]:
            async with world.connect(process) as client:
                return await measure(client, steps, producers)

        return await process.spawn(use(), name="use")

    return world.run(main)


def test_the_steps_of_one_transaction_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    found = play(monkeypatch, 1)
    # A batch and a marker in each partition; one record of the coordinator. A marker is copied with the next batch.
    assert found["batches"] == pytest.approx(2 * PARTITIONS, abs=0.2)
    assert found["decisions"] == pytest.approx(1, abs=0.1)
    assert found["copies"] <= 2 * (PARTITIONS + 1) + 1.5
    assert found["messages"] <= found["copies"]
    # The coordinator leads one of the partitions.
    assert (found["Produce"], found["EndTransaction"]) == (PARTITIONS, 1)
    assert found["WriteMarkers"] == pytest.approx(PARTITIONS - 1, abs=0.2)
    assert found.get("AddToTransaction", 0) == 0


def test_many_transactions_share_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    rhythms = [play(monkeypatch, producers) for producers in (17, 20, 22)]
    # In no rhythm may batches overtake the markers that open their transactions.
    found = max(rhythms, key=lambda steps: steps.get("AddToTransaction", 0))
    assert found["WriteMarkers"] <= 0.5
    assert found.get("AddToTransaction", 0) <= 0.05
    assert found["decisions"] <= 1
    assert found["copies"] <= 3.5
    assert found["messages"] <= 1.6
