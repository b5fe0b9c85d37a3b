"""Writes transaction markers on partition leaders, and responds to the coordinator once they are committed."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.runtime.clock import Clock


class MarkerHandler:
    """Writes markers to the partitions that this broker leads. Those of one partition share a write and a wait."""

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
        by_partition: defaultdict[TopicIdPartition, dict[int, TransactionEnd]] = defaultdict(dict)
        results: list[LogClusterError | None] = []
        for end, partition in markers:
            by_partition[partition][len(results)] = end
            results.append(None)
        commits: list[asyncio.Future[LogClusterError | None]] = []
        for partition, ends in by_partition.items():
            commit = asyncio.get_running_loop().create_future()
            commits.append(commit)
            try:
                leadership = self._partitions.partition_by_id(*partition).require_leader()
            except LogClusterError as error:
                commit.set_result(error)
                continue
            errors = leadership.transactions.end(list(ends.values()))
            for index, refusal in zip(ends, errors, strict=True):
                results[index] = refusal
            end_offset = leadership.replica.log.log_end_offset
            if leadership.is_over:  # a write has failed, and nobody would complete the wait for earlier ones
                commit.set_result(Disconnected("the leader changed before the marker was committed"))
            elif None not in errors or not leadership.when_committed(end_offset, deadline_ms, partial(_settle, commit)):
                commit.set_result(None)
        for ends, commit in zip(by_partition.values(), commits, strict=True):
            if (failure := await commit) is not None:
                for index in ends:
                    results[index] = results[index] or failure
        return results


def _settle(commit: asyncio.Future[LogClusterError | None], error: LogClusterError | None) -> None:
    if not commit.done():  # nobody waits any more
        commit.set_result(error)
