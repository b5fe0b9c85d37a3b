"""Writes transaction markers on partition leaders, and responds to the coordinator once they are committed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.runtime.clock import Clock


class MarkerHandler:
    """Writes markers to the partitions that this broker leads. All markers of a request are written concurrently."""

    def __init__(self, partitions: PartitionFinder, *, clock: Clock) -> None:
        self._partitions = partitions
        self._clock = clock

    async def write(
        self, markers: Iterable[tuple[TransactionEnd, TopicIdPartition]], *, timeout_ms: int = 0
    ) -> Sequence[LogClusterError | None]:
        """Write markers and wait until they are committed; may be repeated.

        Args:
            timeout_ms: how long the replicas may take; 0: the default.

        Returns:
            For each marker, in their order, None or why it is not known to be committed: see `LedTransactions.end` and
            `Leadership.when_committed`; UnknownTopicId, NotLeaderOrFollower.
        Cancellation: markers may be written.
        """
        deadline_ms = self._clock.monotonic_ms() + (timeout_ms or REQUEST_DEADLINE_MS_DEFAULT)
        results = [self._write(end, partition, deadline_ms) for end, partition in markers]
        return [await result for result in results]

    def _write(
        self, end: TransactionEnd, partition: TopicIdPartition, deadline_ms: int
    ) -> asyncio.Future[LogClusterError | None]:
        result: asyncio.Future[LogClusterError | None] = asyncio.get_running_loop().create_future()
        try:
            leadership = self._partitions.partition_by_id(partition.topic_id, partition.partition).require_leader()
            next_offset = leadership.transactions.end(end)
            if not leadership.when_committed(next_offset, deadline_ms, partial(_settle, result)):
                result.set_result(None)
        except LogClusterError as error:
            _settle(result, error)
        return result


def _settle(result: asyncio.Future[LogClusterError | None], error: LogClusterError | None) -> None:
    if not result.done():  # nobody waits any more
        result.set_result(error)
