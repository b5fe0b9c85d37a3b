"""Chooses the leader of a partition without an ISR by what the replicas report of their logs (ADR 58 and 66).

An eligible replica has all committed records, unless its disk has lost some: recovery truncated corruption as a torn
write, or the disk is an old copy. Its broker cannot tell, so a replica is *unverified* from an unclean start until it
is in sync again. A verified eligible replica is elected at once. Otherwise, the logs are compared.

No timeout elects a log that may lack what an absent replica has. It takes two replicas that were in sync until the end
to do without an eligible one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final

from logcluster.core.controller.requests import Heartbeat
from logcluster.core.controller.state import PartitionKey
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.log_comparison import best_copies, common_end
from logcluster.model.probes import probe
from logcluster.model.replica_reports import ReplicaReport

WITNESSES_MIN: Final = 2
"""One disk can lose records without a trace."""


@dataclass(frozen=True, slots=True)
class _Entry:
    report: ReplicaReport
    since_ms: int
    """When this process first reported the log in this leader epoch."""
    disputes: bool
    """The replica refuses to follow the leader, or refused to follow the last one."""
    is_torn: bool


class LogReports:
    """What brokers have reported to the active controller about their logs.

    Args:
        initial: the metadata with which this controller started. Until a broker's first heartbeat, any of its logs
            may be unverified.
        wait_ms: how long an unverified log waits for the reports of other replicas.
    """

    def __init__(self, initial: MetadataImage = EMPTY, *, wait_ms: int = 0) -> None:
        self._initial = initial
        self._survivors: set[int] = set()
        """Brokers whose process of the initial metadata has sent a heartbeat."""
        self._with_new_disk: set[int] = set()
        self._resumed: set[PartitionKey] = set()
        """Partitions of the initial metadata for which `choose` has found a leader."""
        self._doubted = set(initial.brokers)
        """Brokers whose logs count as unverified unless a report says otherwise."""
        self._returning: set[int] = set()
        """Brokers that are about to become active."""
        self._entries: dict[PartitionKey, dict[int, _Entry]] = {}
        self._reported: dict[int, set[PartitionKey]] = {}
        self._wait_ms = wait_ms
        self._now_ms = 0

    def note(self, heartbeat: Heartbeat, image: MetadataImage, *, now_ms: int) -> bool:
        """Record the reports in a heartbeat. Returns whether logs that it does not name have become verified."""
        broker_id, self._now_ms = heartbeat.broker_id, now_ms
        if (initial := self._initial.brokers.get(broker_id)) is not None:
            if initial.broker_epoch == heartbeat.broker_epoch:
                self._survivors.add(broker_id)
            if initial.directory_id != image.brokers[broker_id].directory_id:
                self._with_new_disk.add(broker_id)
        has_gained_trust = broker_id in self._doubted and not heartbeat.has_unverified_logs
        self._doubted.discard(broker_id)
        if heartbeat.has_unverified_logs:
            self._doubted.add(broker_id)
        self._returning.discard(broker_id)
        if image.brokers[broker_id].is_fenced and not heartbeat.log_directory_failed:
            self._returning.add(broker_id)
        reports = reports_in(heartbeat, image)
        if not reports:
            self.forget(broker_id)
        for partition, report in reports:
            self._enter(heartbeat, partition, report)
        return has_gained_trust

    def _enter(self, heartbeat: Heartbeat, partition: PartitionRegistration, report: ReplicaReport) -> None:
        broker_id, key = heartbeat.broker_id, (partition.topic_id, partition.partition)
        entries = self._entries.setdefault(key, {})
        since_ms, disputes = self._now_ms, report.refuses
        if (before := entries.get(broker_id)) is not None:
            age = report.partition_leader_epoch - before.report.partition_leader_epoch
            since_ms = before.since_ms if age == 0 else since_ms
            disputes = disputes or (before.disputes and age <= 1 and partition.leader_id is None)
        entries[broker_id] = _Entry(report, since_ms, disputes, key in heartbeat.torn_logs)
        self._reported.setdefault(broker_id, set()).add(key)

    def expect(self, broker_id: int) -> None:
        """A new process is registering with the broker's disk. Elections wait for its reports."""
        self.forget(broker_id)
        self._returning.add(broker_id)

    def forget(self, broker_id: int) -> None:
        """Drop the reports of a broker, for example because its process has been replaced."""
        for key in self._reported.pop(broker_id, ()):
            del self._entries[key][broker_id]
            if not self._entries[key]:
                del self._entries[key]

    def concerns(self, key: PartitionKey) -> bool:
        """Whether an election depends on reports about this very partition."""
        return key in self._entries

    def is_disputed(self, partition: PartitionRegistration) -> bool:
        """Whether a replica has committed records that the leader lacks, or that the last leader lacked."""
        epoch_min = partition.leader_epoch - (partition.leader_id is None)
        entries = self._entries.get((partition.topic_id, partition.partition), {}).values()
        return any(entry.disputes and entry.report.partition_leader_epoch >= epoch_min for entry in entries)

    def newest_epoch(self, partition: PartitionRegistration) -> int:
        """The highest leader epoch in use. A log is ahead of the metadata if voters have returned with old copies."""
        entries = self._entries.get((partition.topic_id, partition.partition))
        if entries is None:
            return partition.leader_epoch
        return max(partition.leader_epoch, *(entry.report.leader_epoch for entry in entries.values()))

    def choose(
        self, partition: PartitionRegistration, eligible: Sequence[int], active: Set[int], *, may_wait: bool
    ) -> int | None:
        """Return the replica that should lead, or None if no eligible one is active or the election must wait."""
        chosen = self._choose(partition, eligible, active, may_wait=may_wait)
        if chosen is not None and self._initial.partition(partition.topic_id, partition.partition) is not None:
            self._resumed.add((partition.topic_id, partition.partition))
        return chosen

    def _choose(
        self, partition: PartitionRegistration, eligible: Sequence[int], active: Set[int], *, may_wait: bool
    ) -> int | None:
        candidates = [member for member in eligible if member in active]
        if not candidates or len(partition.replicas) == 1:
            return next(iter(candidates), None)
        key = (partition.topic_id, partition.partition)
        entries = {
            member: entry
            for member, entry in self._entries.get(key, {}).items()
            if entry.report.partition_leader_epoch == partition.leader_epoch
        }
        logs = {member: entry.report for member, entry in entries.items()}
        if not self.is_disputed(partition):
            for member in candidates:
                # ablation unverified-log-waits: member in logs or self._is_trusted(member, key)
                if logs[member].is_verified if member in logs else member not in self._doubted:
                    return member
        best = _best(partition, eligible, {member: log for member, log in logs.items() if member in active})
        # ablation torn-log-waits: True
        if not may_wait:
            return candidates[0] if best is None else best
        if best is not None and partition.leader_id is None and not _lacks_committed(partition, logs[best], logs):
            # ablation election-awaits-registration: (member for member in partition.replicas if member in active)
            present = (member for member in partition.replicas if member in active or member in self._returning)
            awaited = {*eligible, *present}
            are_all_torn = all(member in entries and entries[member].is_torn for member in eligible)
            if are_all_torn:
                # A replica that was fenced just before the others may have the only intact log.
                awaited.update(partition.replicas if partition.move is None else partition.move.original)
            waited_ms = self._now_ms - min(entries[member].since_ms for member in candidates if member in entries)
            if waited_ms < self._wait_ms:
                overall = _best(partition, eligible, logs)  # its broker may have failed again
                is_decided = awaited <= logs.keys() and overall is not None and _holds(logs[best], logs[overall])
            elif not all(member in logs for member in candidates):
                is_decided = False
            elif len(candidates) == len(eligible):
                is_decided = not are_all_torn or awaited <= {*logs, *active, *self._returning}
            else:
                complete = [entries[one] for one in {*eligible, *self._in_sync_at_outage(partition)} & active & {*logs}]
                # ablation absent-replica-is-awaited, fsync-before-ack: True
                # ablation middle-corruption-quarantine, unclean-restart-detection: True
                has_witnesses = len(complete) >= WITNESSES_MIN and not all(entry.is_torn for entry in complete)
                is_decided = has_witnesses and not _lacks_later_records(partition, logs[best], logs)
            if is_decided:
                probe("controller.election.logs_compared")
                return best
        probe("controller.election.torn_log_waits")
        return None

    def returned_only_copy(self, partition: PartitionRegistration) -> int | None:
        """The partition's only replica, if it has its records again after its broker had registered with another disk.

        That disk got none, for lack of a leader. With several replicas it may have, and any log may be outdated.
        """
        is_back = len(partition.replicas) == 1 and self._current_logs(partition, partition.replicas)
        return partition.replicas[0] if is_back else None

    def best_known(self, partition: PartitionRegistration, candidates: Sequence[int]) -> Sequence[int]:
        """The candidates for an unclean election that lose least: those with the best reported log, or else all."""
        logs = self._current_logs(partition, candidates)
        return best_copies(logs) if logs else candidates

    def _current_logs(self, partition: PartitionRegistration, members: Sequence[int]) -> dict[int, ReplicaReport]:
        """The reports of those members that have records of the partition's current history."""
        entries = self._entries.get((partition.topic_id, partition.partition), {})
        reports = {member: entries[member].report for member in members if member in entries}
        return {
            member: report
            for member, report in reports.items()
            if report.partition_leader_epoch == partition.leader_epoch and report.last_epoch >= partition.history_epoch
        }

    def _in_sync_at_outage(self, partition: PartitionRegistration) -> Set[int]:
        """The ISR that this controller found, if none of its processes has survived and nobody has led since.

        Those that left it first are not eligible, although nothing was committed without them.
        """
        key = partition.topic_id, partition.partition
        initial = self._initial.partition(*key)
        if initial is None or key in self._resumed or initial.history_epoch != partition.history_epoch:
            return frozenset()
        members = frozenset(initial.in_sync_replicas)
        return frozenset() if members & self._survivors else members - self._with_new_disk


def reports_in(heartbeat: Heartbeat, image: MetadataImage) -> list[tuple[PartitionRegistration, ReplicaReport]]:
    """The reports about current leader epochs."""
    found = []
    for key, report in heartbeat.replica_reports.items():
        partition = image.partition(*key)
        if partition is None or heartbeat.broker_id not in partition.replicas:
            continue
        if report.partition_leader_epoch == partition.leader_epoch:
            found.append((partition, report))
    return found


def _best(partition: PartitionRegistration, eligible: Sequence[int], logs: Mapping[int, ReplicaReport]) -> int | None:
    """The best eligible log, or another one that continues it. Any other log may lack committed records."""
    eligible_logs = {member: logs[member] for member in eligible if member in logs}
    if not eligible_logs:
        return None
    best = best_copies(eligible_logs)[0]
    for member in partition.replicas if partition.move is None else partition.move.original:
        log = logs.get(member)
        # ablation longer-log-leads: False
        if (
            log is not None
            and log.end_offset > logs[best].end_offset
            and log.last_epoch >= max(logs[best].last_epoch, partition.history_epoch)
            and _holds(log, logs[best])
        ):
            best = member
    return best


def _holds(log: ReplicaReport, other: ReplicaReport) -> bool:
    return common_end(log, other) == other.end_offset


def _lacks_committed(partition: PartitionRegistration, best: ReplicaReport, logs: Mapping[int, ReplicaReport]) -> bool:
    """Whether another log has committed records that `best` lacks."""
    # ablation contradicted-log-waits: ()
    for other in logs.values():
        if other.last_epoch >= partition.history_epoch and other.high_watermark > common_end(best, other):
            return True
    return False


def _lacks_later_records(
    partition: PartitionRegistration, best: ReplicaReport, logs: Mapping[int, ReplicaReport]
) -> bool:
    """Whether another log has records of a later leader, which may have been committed."""
    return any(
        other.last_epoch > best.last_epoch
        and other.last_epoch >= partition.history_epoch
        and best.high_watermark <= common_end(best, other) < other.end_offset
        for other in logs.values()
    )
