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

from logcluster.core.controller.partitions import (
    ElectionOptions,
    LiveBrokers,
    PartitionRules,
    change_partition,
    unchanged,
)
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
SCANNED_PER_TURN_MAX: Final = 2_000
"""The partitions that a scan checks in one turn of the event loop."""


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
        self._previously_movable: dict[PartitionKey, None] = {}
        self._movable: dict[PartitionKey, None] = {}
        self._ready: dict[PartitionKey, None] = {}
        """Found movable in two consecutive scans. They are moved in batches."""
        self._next_moves_ms = now_ms
        self._scan: Iterator[PartitionKey] | None = None
        self._changes_max = changes_max
        self._trust_synced_logs = trust_synced_logs

    def set_interval(self, interval_ms: int | None, *, now_ms: int) -> None:
        """Change the rebalance interval. A shorter one does not wait for the end of the current one."""
        self._scan_interval_ms = None if interval_ms is None else max(1, interval_ms // 2)
        self._next_scan_ms = min(self._next_scan_ms, now_ms + (self._scan_interval_ms or 0))

    def due(self, now_ms: int) -> RebalanceLeaders | None:
        """Continue the periodic scan, and return the next batch of leaderships to move, if one is due."""
        if self._scan_interval_ms is None:
            return None
        if self._scan is not None or now_ms >= self._next_scan_ms:
            self._continue_scan(now_ms, self._scan_interval_ms)
        if not self._ready or now_ms < self._next_moves_ms:
            return None
        self._next_moves_ms = now_ms + MOVES_PAUSE_MS
        batch = tuple(islice(self._ready, MOVES_AT_ONCE_MAX))
        for key in batch:
            del self._ready[key]
        return RebalanceLeaders(partitions=batch)

    def _continue_scan(self, now_ms: int, interval_ms: int) -> None:
        """Scan the next partitions. When the scan ends, those that the previous one also found are ready to move."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        if self._scan is None:
            self._next_scan_ms = now_ms + interval_ms
            brokers = sorted(live.draining | live.full)
            self._scan = chain(self._state.misplaced_keys(), *map(self._state.hosted_keys, brokers))
            self._movable = {}
        if self._collect_movable(self._scan, live):
            movable, self._scan = self._movable, None
            self._ready.update({key: None for key in movable if key in self._previously_movable})
            self._previously_movable = {key: None for key in movable if key not in self._ready}

    def _collect_movable(self, scan: Iterator[PartitionKey], live: LiveBrokers) -> bool:
        """Collect the next partitions that should have another leader. Return whether the scan is complete."""
        scanned_count = 0
        for key in islice(scan, SCANNED_PER_TURN_MAX):
            scanned_count += 1
            partition = self._state.image.partition(*key)
            if partition is None or (
                partition.leader_id == partition.preferred_leader_id
                and partition.leader_id not in live.draining
                and partition.leader_id not in live.full
            ):
                continue
            if self._best_leader(partition, live) not in (None, partition.leader_id):
                self._movable[key] = None
        return scanned_count < SCANNED_PER_TURN_MAX

    def rebalance(self, request: RebalanceLeaders) -> Result:
        """Move the requested leaderships, unless the reason for a move has gone."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        records: list[MetadataRecord] = []
        for topic_id, index in request.partitions:
            partition = self._state.image.partition(topic_id, index)
            target = None if partition is None else self._best_leader(partition, live)
            if partition is None or target is None:
                continue
            record = self._change(partition, live, ElectionOptions(preferred=target), "automatic leader rebalance")
            if record is not None:
                probe("controller.leadership.evened_out")
                records.append(record)
        return Result(records=tuple(records), response=None)

    def elect(self, request: ElectLeaders) -> Result:
        """Run the elections that an operator has requested."""
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        records: list[MetadataRecord] = []
        results: list[ElectResult] = []
        seen: set[tuple[str, int]] = set()
        requested = self._requested_partitions(request)
        for name, index in requested[: self._changes_max]:
            if (name, index) in seen:
                continue
            seen.add((name, index))
            try:
                partition = self._require_partition(name, index)
                change = self._elect_unclean if request.unclean else self._elect_preferred
                record = change(partition, live)
            except LogClusterError as error:
                # A traceback would keep this step's copy of the whole request until the last step.
                results.append(ElectResult(topic=name, partition=index, error=error.with_traceback(None)))
                continue
            records.append(record)
            results.append(ElectResult(topic=name, partition=index, leader_id=record.leader_id))
        done = (*request.done, *results)
        rest = tuple(requested[self._changes_max :])
        more = replace(request, partitions=rest, done=done) if rest else None
        return Result(records=tuple(records), response=done, more=more)

    def _requested_partitions(self, request: ElectLeaders) -> list[tuple[str, int]]:
        if request.partitions is not None:
            return list(request.partitions)
        needing = self._state.leaderless_keys() if request.unclean else self._state.misplaced_keys()
        return [(self._state.topic_name(topic_id), index) for topic_id, index in needing]

    def _require_partition(self, name: str, index: int) -> PartitionRegistration:
        topic = self._state.image.topic_by_name(name)
        partition = None if topic is None else topic.partitions.get(index)
        if partition is None:
            raise UnknownTopicOrPartition(f"partition {name}-{index} does not exist", topic=name, partition=index)
        return partition

    def _elect_preferred(self, partition: PartitionRegistration, live: LiveBrokers) -> PartitionChangeRecord:
        preferred = partition.preferred_leader_id
        if partition.leader_id == preferred:
            raise ElectionNotNeeded(leader_id=preferred)
        record = self._change(
            partition, live, ElectionOptions(preferred=preferred), "preferred leader election requested"
        )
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
        record = self._change(partition, live, ElectionOptions(allow_unclean=True), "unclean leader election requested")
        if record is None or record.leader_id is None:
            raise LeaderNotAvailable("no replica of the partition is active")
        return record

    def _best_leader(self, partition: PartitionRegistration, live: LiveBrokers) -> int | None:
        """Return the best leader: the preferred one, else the current one, else any in-sync replica.

        Draining and impaired brokers are excluded. One with a full disk is chosen only if all candidates are full.
        """
        healthy = live.active - live.draining - live.impaired
        candidates = [
            member for member in partition.replicas if member in partition.in_sync_replicas and member in healthy
        ]
        if live.full:
            candidates = [member for member in candidates if member not in live.full] or candidates
        if not candidates or partition.leader_id is None:
            return None
        if partition.preferred_leader_id in candidates:
            return partition.preferred_leader_id
        return partition.leader_id if partition.leader_id in candidates else candidates[0]

    def _change(
        self, partition: PartitionRegistration, live: LiveBrokers, options: ElectionOptions, reason: str
    ) -> PartitionChangeRecord | None:
        rules = PartitionRules.of(self._state.config_of(partition.topic_id), trust_synced_logs=self._trust_synced_logs)
        return change_partition(
            partition, in_sync=partition.in_sync_replicas, live=live, rules=rules, options=options, reason=reason
        )
