"""What joins a transaction in one turn of the event loop is asked for once, and everybody gets the answer."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest
from support.core.transaction_bench import parts

from logcluster.broker.coordinators.transactions.add_batcher import AddBatcher
from logcluster.model.errors import LogClusterError, ProducerFenced
from logcluster.model.ids import TopicIdPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import TransactionIdentity
from logcluster.runtime.scope import TaskScope

FIRST, SECOND = TransactionIdentity("a", 7, 0), TransactionIdentity("a", 7, 1)
QUEUE = QueuePartitionKey("workers", parts(0)[0].topic_id, 0)


class Coordinator:
    def __init__(self) -> None:
        self.asked: list[tuple[TransactionIdentity, Sequence[TopicIdPartition], Sequence[str], int]] = []
        self.gate = asyncio.Event()
        self.refusal: LogClusterError | None = None

    async def __call__(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        self.asked.append((transaction, partitions, groups, queues, timeout_ms))
        await self.gate.wait()
        if self.refusal is not None:
            raise self.refusal
        return len(self.asked)


async def test_one_question_for_each_transaction_and_turn() -> None:
    coordinator = Coordinator()
    async with TaskScope("test") as scope:
        add = AddBatcher(coordinator, scope=scope)
        asking = [
            asyncio.ensure_future(add(FIRST, partitions=parts(0), timeout_ms=100)),
            asyncio.ensure_future(add(FIRST, partitions=parts(1, 0), timeout_ms=300)),
            asyncio.ensure_future(add(FIRST, groups=["billing"], timeout_ms=200)),
            asyncio.ensure_future(add(FIRST, queues=[QUEUE], timeout_ms=200)),
            asyncio.ensure_future(add(SECOND, partitions=parts(2), timeout_ms=50)),
        ]
        while len(coordinator.asked) < 2:
            await asyncio.sleep(0)
        asking.append(asyncio.ensure_future(add(FIRST, partitions=parts(3), timeout_ms=100)))  # too late for the first
        asking.pop(0).cancel()  # which takes nothing from the others
        while len(coordinator.asked) < 3:
            await asyncio.sleep(0)
        assert not any(task.done() for task in asking)
        coordinator.gate.set()
        for task in asking:
            await task
    assert coordinator.asked == [
        (FIRST, parts(0, 1), ("billing",), (QUEUE,), 300),
        (SECOND, parts(2), (), (), 50),
        (FIRST, parts(3), (), (), 100),
    ]


async def test_a_refusal_is_everybodys() -> None:
    coordinator = Coordinator()
    coordinator.refusal = ProducerFenced()
    coordinator.gate.set()
    async with TaskScope("test") as scope:
        add = AddBatcher(coordinator, scope=scope)
        asking = [asyncio.ensure_future(add(FIRST, partitions=parts(index), timeout_ms=100)) for index in range(2)]
        for task in asking:
            with pytest.raises(ProducerFenced):
                await task
    assert len(coordinator.asked) == 1
