"""Writes transaction markers on partition leaders, and responds to the coordinator once they are committed."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests.partitions import PartitionFinder
from logcluster.model.errors import Disconnected, LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import REQUEST_DEADLINE_MS_DEFAULT
from logcluster.runtime.clock import Clock

Results = list[LogClusterError | None]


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
        future: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
        self.start(markers, lambda results: None if future.done() else future.set_result(results), timeout_ms)
        return await future

    def start(
        self,
        markers: Iterable[tuple[TransactionEnd, TopicIdPartition]],
        on_done: Callable[[Results], None],
        timeout_ms: int,
    ) -> None:
        """As `write`, but pass the results to `on_done`, now or later."""
        deadline_ms = self._clock.monotonic_ms() + (timeout_ms or REQUEST_DEADLINE_MS_DEFAULT)
        unsettled: defaultdict[TopicIdPartition, dict[int, TransactionEnd]] = defaultdict(dict)
        results: Results = []
        for end, partition in markers:
            unsettled[partition][len(results)] = end
            results.append(None)

        def settle(partition: TopicIdPartition, error: LogClusterError | None) -> None:
            for index in unsettled.pop(partition):
                results[index] = results[index] or error
            if not unsettled:
                on_done(results)

        if not unsettled:
            on_done(results)
        for partition, ends in list(unsettled.items()):
            try:
                leadership = self._partitions.partition_by_id(*partition).require_leader()
            except LogClusterError as error:
                settle(partition, error)
                continue
            errors = leadership.transactions.end(list(ends.values()))
            for index, refusal in zip(ends, errors, strict=True):
                results[index] = refusal
            end_offset, notify = leadership.replica.log.log_end_offset, partial(settle, partition)
            if leadership.is_over:  # a write has failed, and nobody would complete the wait for earlier ones
                notify(Disconnected("the leader changed before the marker was committed"))
            elif None not in errors or not leadership.when_committed(end_offset, deadline_ms, notify):
                notify(None)
