"""Planned leadership moves: elections that an operator requests, and automatic rebalancing to preferred leaders.

The first replica of an assignment is the preferred leader. Placement spreads preferred leaders evenly, so
returning leadership to them balances the load after a failure. A partition is moved automatically when its
preferred leader was electable in two scans half an interval apart. A move pauses writers briefly, so at most
`MOVES_AT_ONCE_MAX` partitions move at a time, `MOVES_PAUSE_MS` apart. In the same way, a draining broker loses its
leaderships as soon as another replica is in sync, and a broker with a full disk loses those of user topics.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Final

from logcluster.core.controller.partitions import LiveBrokers, PartitionRules, Wish, change_partition, unchanged
from logcluster.core.controller.requests import ElectLeaders, ElectResult, RebalanceLeaders, Result
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState, PartitionKey
from logcluster.core.metadata.records import MetadataRecord, PartitionChangeRecord
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import (
    ElectionNotNeeded,
    LeaderNotAvailable,
    LogClusterError,
    PreferredLeaderNotAvailable,
    UnknownTopicOrPartition,
)
from logcluster.model.probes import probe

MOVES_AT_ONCE_MAX: Final = 200
MOVES_PAUSE_MS: Final = 500
LOOKS_PER_TURN_MAX: Final = 2_000
"""Partitions that one turn of the event loop looks at; a scan of more takes several."""


class Leaders:
    """Runs requested and periodic elections. It reads the state and the brokers' sessions."""

    def __init__(
        self,
        state: ControllerState,
        sessions: BrokerSessions,
        *,
        interval_ms: int | None,
        now_ms: int,
        trust_synced_logs: bool,
        changes_max: int,
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._scan_interval_ms = None if interval_ms is None else max(1, interval_ms // 2)
        self._next_scan_ms = now_ms + (self._scan_interval_ms or 0)
        self._ripe: dict[PartitionKey, None] = {}
        self._movable: dict[PartitionKey, None] = {}
        self._ready: dict[PartitionKey, None] = {}
        """To be moved, some at a time."""
        self._next_moves_ms = now_ms
        self._scan: Iterator[PartitionKey] | None = None
        self._changes_max = changes_max
        self._trust_synced_logs = trust_synced_logs

    def set_interval(self, interval_ms: int | None, *, now_ms: int) -> None:
        """Change the rebalance interval. A shorter one does not wait for the end of the current one."""
        self._scan_interval_ms = None if interval_ms is None else max(1, interval_ms // 2)
        self._next_scan_ms = min(self._next_scan_ms, now_ms + (self._scan_interval_ms or 0))

    def due(self, now_ms: int) -> RebalanceLeaders | None:
        """Which partitions should be moved now, if it is time to look or to move, and there are any."""
        if self._scan_interval_ms is None:
            return None
        if self._scan is not None or now_ms >= self._next_scan_ms:
            self._go_on_scanning(now_ms, self._scan_interval_ms)
        if not self._ready or now_ms < self._next_moves_ms:
            return None
        self._next_moves_ms = now_ms + MOVES_PAUSE_MS
        some = tuple(islice(self._ready, MOVES_AT_ONCE_MAX))
        for key in some:
            del self._ready[key]
        return RebalanceLeaders(partitions=some)

    def _go_on_scanning(self, now_ms: int, interval_ms: int) -> None:
        """Look at the next few partitions; after the last one, those that were found twice are ready."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        if self._scan is None:
            self._next_scan_ms = now_ms + interval_ms
            brokers = sorted(live.draining | live.full)
            self._scan = chain(self._state.misplaced_keys(), *map(self._state.hosted_keys, brokers))
            self._movable = {}
        if self._look_further(self._scan, live):
            movable, self._scan = self._movable, None
            self._ready.update({key: None for key in movable if key in self._ripe})
            self._ripe = {key: None for key in movable if key not in self._ready}

    def _look_further(self, scan: Iterator[PartitionKey], live: LiveBrokers) -> bool:
        """Look at the next few partitions for such as should be led by another; say whether these were the last."""
        looked_at = 0
        for key in islice(scan, LOOKS_PER_TURN_MAX):
            looked_at += 1
            partition = self._state.image.partition(*key)
            if partition is None or (
                partition.leader_id == partition.preferred_leader_id
                and partition.leader_id not in live.draining
                and partition.leader_id not in live.full
            ):
                continue
            if self._target(partition, live) not in (None, partition.leader_id):
                self._movable[key] = None
        return looked_at < LOOKS_PER_TURN_MAX

    def rebalance(self, request: RebalanceLeaders) -> Result:
        """Move the leaderships that still should move."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        records: list[MetadataRecord] = []
        for topic_id, index in request.partitions:
            partition = self._state.image.partition(topic_id, index)
            target = None if partition is None else self._target(partition, live)
            if partition is None or target is None:
                continue
            record = self._change(partition, live, Wish(preferred=target), "automatic leader rebalance")
            if record is not None:
                probe("controller.leadership.evened_out")
                records.append(record)
        return Result(records=tuple(records), response=None)

    def elect(self, request: ElectLeaders) -> Result:
        """Hold the elections that an operator asks for."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        records: list[MetadataRecord] = []
        results: list[ElectResult] = []
        seen: set[tuple[str, int]] = set()
        asked_for = self._asked_for(request)
        for name, index in asked_for[: self._changes_max]:
            if (name, index) in seen:
                continue
            seen.add((name, index))
            try:
                partition = self._find(name, index)
                change = self._elect_unclean if request.unclean else self._elect_preferred
                record = change(partition, live)
            except LogClusterError as error:
                # A traceback would keep this step's copy of the whole request until the last step.
                results.append(ElectResult(topic=name, partition=index, error=error.with_traceback(None)))
                continue
            records.append(record)
            results.append(ElectResult(topic=name, partition=index, leader_id=record.leader_id))
        done = (*request.done, *results)
        rest = tuple(asked_for[self._changes_max :])
        more = replace(request, partitions=rest, done=done) if rest else None
        return Result(records=tuple(records), response=done, more=more)

    def _asked_for(self, request: ElectLeaders) -> list[tuple[str, int]]:
        if request.partitions is not None:
            return list(request.partitions)
        needing = self._state.leaderless_keys() if request.unclean else self._state.misplaced_keys()
        return [(self._state.topic_name(topic_id), index) for topic_id, index in needing]

    def _find(self, name: str, index: int) -> PartitionRegistration:
        topic = self._state.image.topic_by_name(name)
        partition = None if topic is None else topic.partitions.get(index)
        if partition is None:
            raise UnknownTopicOrPartition(f"partition {name}-{index} does not exist", topic=name, partition=index)
        return partition

    def _elect_preferred(self, partition: PartitionRegistration, live: LiveBrokers) -> PartitionChangeRecord:
        preferred = partition.preferred_leader_id
        if partition.leader_id == preferred:
            raise ElectionNotNeeded(leader_id=preferred)
        record = self._change(partition, live, Wish(preferred=preferred), "preferred leader election requested")
        if record is None or record.leader_id != preferred:
            raise PreferredLeaderNotAvailable(
                f"the preferred leader, broker {preferred}, is not an active in-sync replica", broker_id=preferred
            )
        return record

    def _elect_unclean(self, partition: PartitionRegistration, live: LiveBrokers) -> PartitionChangeRecord:
        if partition.leader_id is not None:
            if not live.logs.is_disputed(partition):
                raise ElectionNotNeeded(leader_id=partition.leader_id)
            # The same leader in an unclean epoch: the replicas that refuse to follow it may then truncate.
            return replace(
                unchanged(partition, "unclean leader election requested"),
                in_sync_replicas=(partition.leader_id,),
                eligible_leader_replicas=(),
                leader_epoch=partition.leader_epoch + 1,
                recovering=True,
            )
        record = self._change(partition, live, Wish(allow_unclean=True), "unclean leader election requested")
        if record is None or record.leader_id is None:
            raise LeaderNotAvailable("no replica of the partition is active")
        return record

    def _target(self, partition: PartitionRegistration, live: LiveBrokers) -> int | None:
        """Who should lead: the preferred leader, or where that one cannot, somebody in place of a draining leader.

        Partitions are led where there is room for records, if there is anywhere.
        """
        willing = live.active - live.draining - live.impaired
        able = [member for member in partition.replicas if member in partition.in_sync_replicas and member in willing]
        if live.full:
            able = [member for member in able if member not in live.full] or able
        if not able or partition.leader_id is None:
            return None
        if partition.preferred_leader_id in able:
            return partition.preferred_leader_id
        return partition.leader_id if partition.leader_id in able else able[0]

    def _change(
        self, partition: PartitionRegistration, live: LiveBrokers, wish: Wish, reason: str
    ) -> PartitionChangeRecord | None:
        rules = PartitionRules.of(self._state.config_of(partition.topic_id), trust_synced_logs=self._trust_synced_logs)
        return change_partition(
            partition, in_sync=partition.in_sync_replicas, live=live, rules=rules, wish=wish, reason=reason
        )
