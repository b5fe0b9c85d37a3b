"""The state of queues in real shards of one broker, whose leadership comes and goes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Any, TypeVar

import pytest
from state_bench import CODEC, RETENTION_MS, change, failed
from support.broker.coordinator_bench import Roles, in_virtual_time, make_partition
from support.broker.coordinator_broker import Broker, running

from logcluster.broker.coordinators.queues import stored_queues
from logcluster.broker.coordinators.queues.host import LocalQueueStates
from logcluster.broker.coordinators.queues.stored_queues import StoredQueues
from logcluster.core.coordinators.queues.coordinator import QueueCoordinator
from logcluster.core.metadata.records import TopicRecord
from logcluster.model.errors import LogClusterError, NotCoordinator
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.model.queues import QueuePartitionKey

Answer = TypeVar("Answer")
SHARD = TopicIdPartition(TopicId(b"q" * 16), 0)
ORDERS = TopicId(b"o" * 16)
QUEUE = QueuePartitionKey("workers", ORDERS, 0)


class Kept:
    """The state of queues on a broker that has replicas of the only shard."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        coordinator = QueueCoordinator(retention_ms=RETENTION_MS)
        self.runtime = broker.build(coordinator, CODEC)
        self.runtime.start()
        broker.runtimes.append(self.runtime)
        self.partition = make_partition(broker.clock, topic=QUEUE_TOPIC, topic_id=SHARD.topic_id)
        broker.others[SHARD] = self.partition
        broker.learn(
            TopicRecord(name=QUEUE_TOPIC, topic_id=SHARD.topic_id), broker.place(0, 1, 2, topic_id=SHARD.topic_id)
        )
        self.roles = Roles(self.partition)
        self.host = LocalQueueStates(
            coordinator,
            self.runtime,
            image=lambda: broker.image,
            clock=broker.clock,
            stored=StoredQueues(broker.store, CODEC),
            sweep_interval_ms=1_000,
        )

    async def lead(self, epoch: int) -> None:
        """Another leadership begins; no queue is in memory then."""
        self.roles.lead(epoch)
        self.roles.commit()
        await self.broker.pass_time(1_000)
        (shard,) = self.runtime.shards
        assert shard.state == "active" and shard.held == {}

    async def committed(self, asked: Awaitable[Answer]) -> Answer:
        task = asyncio.ensure_future(asked)
        await self.broker.pass_time()
        assert not task.done(), "nothing is said before it is committed"
        self.roles.commit()
        return await task

    async def write(self, version: int, changed: Any) -> None:
        await self.committed(self.host.write(QUEUE, 1, version, changed, timeout_ms=5_000))


@in_virtual_time
async def test_a_leader_of_the_shard_changes_between_two_writes() -> None:
    async with running() as broker:
        kept = Kept(broker)
        await kept.lead(1)
        stored = await kept.committed(kept.host.read(QUEUE, 1, timeout_ms=5_000))
        await kept.write(stored.version + 1, change(1, *failed(0)))
        lost = asyncio.ensure_future(kept.host.write(QUEUE, 1, 3, change(2, *failed(1)), timeout_ms=5_000))
        await broker.pass_time()
        kept.roles.follow(2)
        await broker.pass_time()
        error = lost.exception()
        assert isinstance(error, LogClusterError) and not error.definite
        with pytest.raises(NotCoordinator):
            await kept.host.write(QUEUE, 1, 3, change(2), timeout_ms=5_000)
        await kept.lead(3)
        # What was under way is in this log, and the new leader has committed it: said again, it is done.
        await kept.write(3, change(2, *failed(1)))
        await kept.write(4, change(3, removed=(0,)))
        stored = await kept.committed(kept.host.read(QUEUE, 1, timeout_ms=5_000))
        assert (stored.progress, stored.records) == (change(3).progress, failed(1))


@in_virtual_time
async def test_groups_of_a_partition_are_named_only_by_who_leads_for_certain() -> None:
    async with running() as broker:
        kept = Kept(broker)
        await kept.lead(1)
        await kept.committed(kept.host.read(QUEUE, 1, timeout_ms=5_000))
        partition = TopicIdPartition(ORDERS, 0)
        assert await kept.committed(kept.host.groups_of(partition, timeout_ms=5_000)) == ["workers"]
        await kept.lead(2)  # now it is in the store alone
        assert await kept.committed(kept.host.groups_of(partition, timeout_ms=5_000)) == ["workers"]
        # Somebody else may have led, and taken queues in, while the store was read.
        broker.disk.hold()
        asked = asyncio.ensure_future(kept.host.groups_of(partition, timeout_ms=5_000))
        await broker.pass_time()
        kept.roles.lead(4)
        kept.roles.commit()
        broker.disk.release()
        await broker.pass_time(1_000)
        kept.roles.commit()
        with pytest.raises(NotCoordinator):
            await asked
        # Somebody else does, and this broker does not know it yet.
        asked = asyncio.ensure_future(kept.host.groups_of(partition, timeout_ms=5_000))
        await broker.pass_time(1_000)
        assert not asked.done()
        kept.roles.follow(5)
        with pytest.raises(NotCoordinator):
            await asked


@pytest.mark.parametrize("length_max", [1, 2, 3, 1_000])
@in_virtual_time
async def test_stored_queues_come_in_pages_each_once(monkeypatch: pytest.MonkeyPatch, length_max: int) -> None:
    monkeypatch.setattr(stored_queues, "PAGE_LENGTH_MAX", length_max)
    async with running() as broker:
        kept = Kept(broker)
        await kept.lead(1)
        queues = [QueuePartitionKey(group, ORDERS, index) for index in (1, 10, 2) for group in ("a", "b")]
        for queue in queues:
            stored = await kept.committed(kept.host.read(queue, 1, timeout_ms=5_000))
            written = kept.host.write(queue, 1, stored.version + 1, change(1, *failed(1, 2)), timeout_ms=5_000)
            await kept.committed(written)
        await broker.pass_time(1_000)
        found = StoredQueues(broker.store, CODEC)
        pages = [page async for page in found.pages(SHARD)]
        assert [len(page) for page in pages] == {1: [1] * 6, 2: [2] * 3, 3: [3] * 2, 1_000: [6]}[length_max]
        names = [queue.name.removeprefix(ORDERS.hex()) for page in pages for queue in page]
        assert names == ["-1/a", "-1/b", "-10/a", "-10/b", "-2/a", "-2/b"]
        assert all(queue.value.version == 2 for page in pages for queue in page)
        only = [queue.name async for page in found.pages(SHARD, f"{ORDERS.hex()}-1/") for queue in page]
        assert [name[-4:] for name in only] == ["-1/a", "-1/b"]


@in_virtual_time
async def test_a_queue_that_leaves_memory_while_the_store_is_read_is_not_overlooked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as broker:
        kept = Kept(broker)
        await kept.lead(1)
        await kept.committed(kept.host.read(QUEUE, 1, timeout_ms=5_000))
        (shard,) = kept.runtime.shards
        assert shard.leader is not None
        held = shard.leader.held

        async def pages(*_: object) -> AsyncIterator[list[object]]:
            held.clear()  # it has come to the store, after that was looked at
            yield []

        monkeypatch.setattr(kept.host._stored, "pages", pages)
        partition = TopicIdPartition(ORDERS, 0)
        assert await kept.committed(kept.host.groups_of(partition, timeout_ms=5_000)) == ["workers"]
