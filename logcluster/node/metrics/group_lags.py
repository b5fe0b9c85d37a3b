"""The lag of the groups that this broker coordinates, sampled every 15 seconds.

Lag is defined as in `logcluster group lag`: the records between the committed offset and the high watermark, and the
age of the batch that contains the first unread record (`batch_times`). Both come from local replicas, leader or
follower. A partition without a local replica is counted as unknown and never estimated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.replication.partition import Partition
from logcluster.core.coordinators.groups.group import Group
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.node.metrics.batch_times import BatchTimes, Unread
from logcluster.node.metrics.exposition import Sink
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor

INTERVAL_MS: Final = 15_000


@dataclass(slots=True)
class TopicLag:
    """The lag of one group in one topic."""

    records: int = 0
    oldest_ms: int | None = None
    """When the oldest first unread batch was made, by its producer's clock; None: nothing is unread, or not known."""
    unknown_count: int = 0


class GroupLags:
    """Samples the lag of this broker's groups. Call `run` in a scope.

    Args:
        shards: returns all hosted shards.
        find: returns the local replica, or raises a LogClusterError if there is none.
        topic_name: returns None if the topic was deleted.
        series_max: the maximum number of group and topic pairs to export; those with the highest lag are chosen.
    """

    def __init__(
        self,
        shards: Callable[[], Iterable[Shard]],
        *,
        find: Callable[[TopicIdPartition], Partition],
        topic_name: Callable[[TopicIdPartition], str | None],
        clock: Clock,
        disk: DiskExecutor,
        series_max: int,
    ) -> None:
        self._shards = shards
        self._find = find
        self._topic_name = topic_name
        self._clock = clock
        self._series_max = series_max
        self._times = BatchTimes(disk)
        self.lags: dict[tuple[str, str], TopicLag] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await self.look()
            await self._clock.sleep_ms(INTERVAL_MS)

    async def look(self) -> None:
        """Look once. Cancellation: atomic."""
        lags: dict[tuple[str, str], TopicLag] = {}
        behind: list[tuple[TopicLag, Unread]] = []
        for group in _groups(self._shards()):
            for key, offset in group.offsets.items():
                name = self._topic_name(key)
                if name is None or offset.offset < 0:
                    continue
                lag = lags.setdefault((group.name, name), TopicLag())
                found = self._measure(group.name, key, offset.offset, lag)
                if found is not None:
                    behind.append((lag, found))
        times_ms = await self._times.look([found for _, found in behind])
        for lag, found in behind:
            time_ms = times_ms.get(found.key)
            if time_ms is not None:
                lag.oldest_ms = time_ms if lag.oldest_ms is None else min(lag.oldest_ms, time_ms)
        self.lags = lags

    def _measure(self, group: str, key: TopicIdPartition, committed: int, lag: TopicLag) -> Unread | None:
        try:
            partition = self._find(key)
        except LogClusterError:
            lag.unknown_count += 1
            return None
        first_unread = max(committed, partition.replica.start_offset)
        records = partition.high_watermark - first_unread
        if records <= 0:
            return None
        lag.records += records
        return Unread((group, key), partition.replica, first_unread)

    def set_series_max(self, series_max: int) -> None:
        """Use another limit from the next scrape on."""
        self._series_max = series_max

    def collect(self, sink: Sink) -> None:
        """Put what the last look found; ages are of now."""
        now_ms = self._clock.now_ms()
        ranked = sorted(self.lags.items(), key=lambda item: (-item[1].records, item[0]))
        sink.put("logcluster_series_left_out", max(0, len(ranked) - self._series_max), "group_topic")
        for (group, topic), lag in ranked[: self._series_max]:
            sink.put("logcluster_group_lag_records", lag.records, group, topic)
            sink.put("logcluster_group_lag_unknown", lag.unknown_count, group, topic)
            if lag.oldest_ms is not None:
                sink.put("logcluster_group_lag_seconds", max(0, now_ms - lag.oldest_ms) / 1000, group, topic)
            elif not lag.records:
                sink.put("logcluster_group_lag_seconds", 0, group, topic)


def _groups(shards: Iterable[Shard]) -> Iterable[Group]:
    """Groups in memory: those with members, and those that were used lately."""
    for shard in shards:
        if shard.state == "active":
            for held in shard.held.values():
                yield held.entity
