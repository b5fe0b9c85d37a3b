"""Queue workers on a fake cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import logcluster
from logcluster.client.queue.queue import Queue
from support.client.queue_cluster import QueueCluster


def make(*, partitions: int = 3, records: int = 10, brokers: int = 3) -> QueueCluster:
    """A topic "jobs" with so many records in each partition, whose value is "PARTITION-OFFSET"."""
    cluster = QueueCluster(brokers)
    cluster.add_topic("jobs", partitions)
    for partition in range(partitions):
        if records:
            cluster.fill("jobs", partition, [b"%d-%d" % (partition, offset) for offset in range(records)])
    return cluster


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():
            await asyncio.sleep(0.002)


async def take(queue: Queue, count: int) -> list[logcluster.Delivery]:
    taken: list[logcluster.Delivery] = []
    async with asyncio.timeout(20):
        while len(taken) < count:
            taken += await queue.read(count - len(taken))
    return taken
