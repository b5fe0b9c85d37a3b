"""Metrics of this broker's coordinator shards and groups."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from logcluster.broker.coordinators.groups.host import LocalGroupHost
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.coordinators.machine import Result
from logcluster.model.ids import TopicPartition
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.histogram import Histogram
from logcluster.runtime.clock import Clock

SHARD_STATES: Final = ("standby", "loading", "active")
GROUP_STATES: Final = ("empty", "assigning", "reconciling", "stable")
LOAD_BOUNDS_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)


class GroupChanges(Listener):
    """Counts new group epochs.

    After a start or a coordinator change, a group whose previous epoch is unknown is counted from its next epoch.
    """

    def __init__(self) -> None:
        self._epochs: dict[str, int] = {}
        self.rebalance_count = 0

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Take in a committed change of a group."""
        epoch = entity.epoch
        known = self._epochs.get(key)
        if epoch == 0:
            self._epochs.pop(key, None)
        elif known != epoch:
            # A new group begins at 1.
            self.rebalance_count += epoch - known if known is not None and epoch > known else int(epoch == 1)
            self._epochs[key] = epoch

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """When a leadership ends, another broker counts the shard's groups from here on."""
        if state == "standby":
            self._epochs.clear()


class ShardLoads(Listener):
    """Measures the time from becoming a shard's leader to being ready to serve it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._began_ms: dict[TopicPartition, int] = {}
        self.durations = Histogram(LOAD_BOUNDS_SECONDS)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """Take in a shard's new state."""
        if state == "loading":
            self._began_ms[shard] = self._clock.monotonic_ms()
            return
        began_ms = self._began_ms.pop(shard, None)
        if began_ms is not None and state == "active":
            self.durations.observe((self._clock.monotonic_ms() - began_ms) / 1000)

    def longest_seconds(self) -> float:
        """Age of the oldest load under way."""
        return (self._clock.monotonic_ms() - min(self._began_ms.values())) / 1000 if self._began_ms else 0.0


class GroupSource:
    """Reports shard and group metrics at scrape time."""

    def __init__(
        self, shards: Callable[[], Iterable[Shard]], *, host: LocalGroupHost, changes: GroupChanges, loads: ShardLoads
    ) -> None:
        self._shards = shards
        self._host = host
        self._changes = changes
        self._loads = loads

    def collect(self, sink: Sink) -> None:
        """Put them."""
        shards = dict.fromkeys(SHARD_STATES, 0)
        groups = dict.fromkeys(GROUP_STATES, 0)
        member_count = 0
        for shard in self._shards():
            shards[shard.state] += 1
            for held in shard.held.values() if shard.state == "active" else ():
                if held.entity.key_count:
                    groups[held.entity.state] += 1
                    member_count += held.entity.member_count
        for state, count in shards.items():
            sink.put("logcluster_coordinator_shards", count, state)
        for state, count in groups.items():
            sink.put("logcluster_groups", count, state)
        sink.put("logcluster_group_members", member_count)
        sink.put("logcluster_group_rebalances_total", self._changes.rebalance_count)
        sink.put("logcluster_group_commits_total", self._host.committed_count)
        sink.put_histogram("logcluster_coordinator_load_duration_seconds", self._loads.durations)
        sink.put("logcluster_coordinator_loading_seconds", self._loads.longest_seconds())
