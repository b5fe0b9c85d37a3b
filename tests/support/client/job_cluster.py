"""A fake cluster with queues and transactions."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from logcluster.client.producer import Producer
from logcluster.client.queue.queue import Queue
from logcluster.model import errors
from logcluster.wire.status import error_detail
from support.client.queue_cluster import QueueCluster
from support.client.transaction_cluster import COMMIT, TransactionCluster


class JobCluster(TransactionCluster, QueueCluster):
    """What a transaction accepts is "in transaction" until it ends."""

    def __init__(self) -> None:
        super().__init__()
        self.accepted: dict[int, list[Any]] = {}
        """Records by producer epoch."""
        self.gate = asyncio.Event()
        self.gate.set()

    async def _SettleRecords(self, broker_id: int, request: Any) -> Any:
        await self.gate.wait()
        response = super()._SettleRecords(broker_id, request)
        if request.HasField("transaction"):
            identity = request.transaction
            try:
                self._current(identity.transactional_id, identity.producer_id, identity.producer_epoch)
            except errors.LogClusterError as error:
                response.partitions[0].error.CopyFrom(error_detail(error))
                return response
            for item, result in zip(request.partitions, response.partitions, strict=True):
                if not result.refused:
                    for settlement in item.settlements:
                        for offset in range(settlement.first_offset, settlement.last_offset + 1):
                            record = self.record(item.topic, item.partition, offset)
                            record.state = "in transaction"
                            self.accepted.setdefault(identity.producer_epoch, []).append(record)
        return response

    def _EndTransaction(self, broker_id: int, request: Any) -> Any:
        response = super()._EndTransaction(broker_id, request)
        for record in self.accepted.pop(request.transaction.producer_epoch, []):
            record.state = "accepted" if request.outcome == COMMIT else "available"
        return response


@asynccontextmanager
async def working(records: int = 4) -> AsyncIterator[tuple[JobCluster, Producer, Queue]]:
    cluster = JobCluster()
    cluster.add_topic("jobs", 1)
    cluster.add_topic("done", 1)
    cluster.fill("jobs", 0, [b"%d" % number for number in range(records)])
    async with (
        cluster.client() as client,
        client.producer(transactional_id="t1") as producer,
        client.queue("jobs", group="workers", prefetch=records) as queue,
    ):
        yield cluster, producer, queue
