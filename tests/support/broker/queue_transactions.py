"""Transactions that acknowledge records of a queue."""

from __future__ import annotations

import asyncio
from typing import Any

from logcluster.broker.requests.fetch import FetchPartition
from logcluster.core.queues.deliveries import Refusal, Settlement
from logcluster.model.errors import (
    LogClusterError,
)
from logcluster.model.transactions import TransactionIdentity
from support.broker.queue_broker import TOPIC, QueueBroker

FIRST, SECOND = TransactionIdentity("a", 7, 0), TransactionIdentity("a", 7, 1)


def accept(
    bench: QueueBroker, *offsets: int, transaction: TransactionIdentity = FIRST
) -> asyncio.Future[list[Refusal]]:
    """What worker `w1` is told."""
    told: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def notify(refused: list[Refusal], error: LogClusterError | None) -> None:
        if error is None:
            told.set_result(refused)
        else:
            told.set_exception(error)

    settlements = [Settlement(offsets, 1, "accept")]
    bench.queues.settle("g", "w1", FetchPartition(TOPIC, 0, 0), settlements, notify, transaction)
    return told


async def begin(bench: QueueBroker) -> None:
    bench.produce(b"a", b"b", b"c")
    await bench.join()
    assert await bench.values() == [b"a", b"b", b"c"]
