"""Chooses the leader of a partition without an ISR by what the replicas report of their logs (ADR 58 and 66).

An eligible replica has all committed records, unless its disk has lost some: recovery truncated corruption as a torn
write, or the disk is an old copy. Its broker cannot tell, so a replica is *unverified* from an unclean start until it
is in sync again. A verified eligible replica is elected at once. Otherwise, the logs are compared.

A timeout never elects a log that may lack records of an absent replica. To elect without an absent eligible replica,
at least two replicas that were in sync until the outage must have reported their logs.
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

COMPARED_LOGS_MIN: Final = 2
"""The logs to compare while an eligible replica is absent. One is too few: a disk can lose records without a trace."""


@dataclass(frozen=True, slots=True)
class _Entry:
    report: ReplicaReport
    since_ms: int
    """When this process first reported the log in this leader epoch."""
    disputes: bool
    """The replica refuses to follow the leader, or refused to follow the last one."""
    is_torn: bool
    """Recovery has cut an incomplete write from the end of the log."""


class LogReports:
    """What brokers have reported to the active controller about their logs.

    Args:
        initial: the metadata with which this controller started. Until a broker's first heartbeat, any of its logs
            may be unverified.
        wait_ms: how long an unverified log waits for the reports of other replicas.
    """

    def __init__(self, initial: MetadataImage = EMPTY, *, wait_ms: int = 0) -> None:
        self._initial = initial
        self._not_restarted: set[int] = set()
        """Brokers that have sent a heartbeat without restarting since the initial metadata."""
        self._with_new_disk: set[int] = set()
        self._elected_partitions: set[PartitionKey] = set()
        """Partitions of the initial metadata for which `choose` has found a leader."""
        self._unverified_brokers = set(initial.brokers)
        """Brokers whose logs count as unverified unless a report says otherwise."""
        self._registering: set[int] = set()
        """Brokers that are about to become active."""
        self._entries: dict[PartitionKey, dict[int, _Entry]] = {}
        self._reported: dict[int, set[PartitionKey]] = {}
        self._wait_ms = wait_ms
        self._now_ms = 0

    def record_heartbeat(self, heartbeat: Heartbeat, image: MetadataImage, *, now_ms: int) -> bool:
        """Record the reports in a heartbeat. Return whether the broker's unreported logs have become verified."""
        broker_id, self._now_ms = heartbeat.broker_id, now_ms
        if (initial := self._initial.brokers.get(broker_id)) is not None:
            if initial.broker_epoch == heartbeat.broker_epoch:
                self._not_restarted.add(broker_id)
            if initial.directory_id != image.brokers[broker_id].directory_id:
                self._with_new_disk.add(broker_id)
        has_become_verified = broker_id in self._unverified_brokers and not heartbeat.has_unverified_logs
        self._unverified_brokers.discard(broker_id)
        if heartbeat.has_unverified_logs:
            self._unverified_brokers.add(broker_id)
        self._registering.discard(broker_id)
        if image.brokers[broker_id].is_fenced and not heartbeat.log_directory_failed:
            self._registering.add(broker_id)
        reports = reports_in(heartbeat, image)
        if not reports:
            self.forget(broker_id)
        for partition, report in reports:
            self._record_report(heartbeat, partition, report)
        return has_become_verified

    def _record_report(self, heartbeat: Heartbeat, partition: PartitionRegistration, report: ReplicaReport) -> None:
        broker_id, key = heartbeat.broker_id, (partition.topic_id, partition.partition)
        entries = self._entries.setdefault(key, {})
        since_ms, disputes = self._now_ms, report.refuses
        if (before := entries.get(broker_id)) is not None:
            age = report.partition_leader_epoch - before.report.partition_leader_epoch
            since_ms = before.since_ms if age == 0 else since_ms
            disputes = disputes or (before.disputes and age <= 1 and partition.leader_id is None)
        entries[broker_id] = _Entry(report, since_ms, disputes, key in heartbeat.torn_logs)
        self._reported.setdefault(broker_id, set()).add(key)

    def await_reports(self, broker_id: int) -> None:
        """A new process is registering with the broker's disk. Elections wait for its reports."""
        self.forget(broker_id)
        self._registering.add(broker_id)

    def forget(self, broker_id: int) -> None:
        """Drop the reports of a broker, for example because its process has been replaced."""
        for key in self._reported.pop(broker_id, ()):
            del self._entries[key][broker_id]
            if not self._entries[key]:
                del self._entries[key]

    def has_reports(self, key: PartitionKey) -> bool:
        """Whether any replica of this partition has reported, so that its election needs a decision of its own."""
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
        """Return the replica that should lead, or None if no eligible one is active or the election must wait.

        The choice is remembered as an election.
        """
        chosen = self._choose(partition, eligible, active, may_wait=may_wait)
        if chosen is not None and self._initial.partition(partition.topic_id, partition.partition) is not None:
            self._elected_partitions.add((partition.topic_id, partition.partition))
        return chosen

    def _choose(
        self, partition: PartitionRegistration, eligible: Sequence[int], active: Set[int], *, may_wait: bool
    ) -> int | None:
        """Elect the first verified candidate. Without one, compare the logs once enough replicas have reported."""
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
                # ablation unverified-log-waits: member in logs or member not in self._unverified_brokers
                if logs[member].is_verified if member in logs else member not in self._unverified_brokers:
                    return member
        best = _best_replica(partition, eligible, {member: log for member, log in logs.items() if member in active})
        # ablation torn-log-waits: True
        if not may_wait:
            return candidates[0] if best is None else best
        if best is not None and partition.leader_id is None and not _lacks_committed(partition, logs[best], logs):
            # ablation election-awaits-registration: (member for member in partition.replicas if member in active)
            present = (member for member in partition.replicas if member in active or member in self._registering)
            awaited = {*eligible, *present}
            are_all_torn = all(member in entries and entries[member].is_torn for member in eligible)
            if are_all_torn:
                # A replica that was fenced just before the others may have the only intact log.
                awaited.update(partition.replicas if partition.move is None else partition.move.original)
            waited_ms = self._now_ms - min(entries[member].since_ms for member in candidates if member in entries)
            if waited_ms < self._wait_ms:
                # Before the timeout, every awaited replica must have reported.
                overall = _best_replica(partition, eligible, logs)  # its broker may have failed again
                is_decided = awaited <= logs.keys() and overall is not None and _contains(logs[best], logs[overall])
            elif not all(member in logs for member in candidates):
                is_decided = False
            elif len(candidates) == len(eligible):
                # The whole ELR is active and has reported.
                is_decided = not are_all_torn or awaited <= {*logs, *active, *self._registering}
            else:
                # A member of the ELR is absent, so other logs must show that nothing is missing.
                complete = [entries[one] for one in {*eligible, *self._in_sync_at_outage(partition)} & active & {*logs}]
                # ablation absent-replica-is-awaited, fsync-before-ack: True
                # ablation middle-corruption-quarantine, unclean-restart-detection: True
                has_enough_logs = len(complete) >= COMPARED_LOGS_MIN and not all(entry.is_torn for entry in complete)
                is_decided = has_enough_logs and not _lacks_later_records(partition, logs[best], logs)
            if is_decided:
                probe("controller.election.logs_compared")
                return best
        probe("controller.election.torn_log_waits")
        return None

    def returned_only_copy(self, partition: PartitionRegistration) -> int | None:
        """Return the only replica, if its original disk is back after its broker had registered with another one.

        The other disk received no records, because there was no leader. With several replicas it may have received
        some, and then any log may be outdated.
        """
        is_back = len(partition.replicas) == 1 and self._current_logs(partition, partition.replicas)
        return partition.replicas[0] if is_back else None

    def best_known(self, partition: PartitionRegistration, candidates: Sequence[int]) -> Sequence[int]:
        """The candidates with which an unclean election loses least: those with the best reported log, or else all."""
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
        """The ISR in the initial metadata, if all its brokers have restarted and no leader has been elected since.

        The members that were removed first are not in the ELR, although nothing was committed without them.
        """
        key = partition.topic_id, partition.partition
        initial = self._initial.partition(*key)
        if initial is None or key in self._elected_partitions or initial.history_epoch != partition.history_epoch:
            return frozenset()
        members = frozenset(initial.in_sync_replicas)
        return frozenset() if members & self._not_restarted else members - self._with_new_disk


def reports_in(heartbeat: Heartbeat, image: MetadataImage) -> list[tuple[PartitionRegistration, ReplicaReport]]:
    """Return the heartbeat's reports that refer to the current leader epoch of their partition."""
    found = []
    for key, report in heartbeat.replica_reports.items():
        partition = image.partition(*key)
        if partition is None or heartbeat.broker_id not in partition.replicas:
            continue
        if report.partition_leader_epoch == partition.leader_epoch:
            found.append((partition, report))
    return found


def _best_replica(
    partition: PartitionRegistration, eligible: Sequence[int], logs: Mapping[int, ReplicaReport]
) -> int | None:
    """The replica with the best eligible log, or with a log that extends it. Others may lack committed records."""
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
            and _contains(log, logs[best])
        ):
            best = member
    return best


def _contains(log: ReplicaReport, other: ReplicaReport) -> bool:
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
