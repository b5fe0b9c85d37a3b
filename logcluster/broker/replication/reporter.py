"""Tells the controller what this broker's logs hold, so that it can elect by their contents (ADR 66).

A log is reported while its partition has no leader, and while the replica refuses to follow the leader. Each heartbeat
carries a bounded number of reports: new ones first, then the others in rotation, which makes the controller try again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping
from itertools import chain, islice
from typing import Final

from logcluster.broker.replication.following import Following
from logcluster.broker.replication.partition import Partition
from logcluster.model.ids import TopicIdPartition
from logcluster.model.replica_reports import ReplicaReport

REPORTS_PER_HEARTBEAT_MAX: Final = 100
EPOCHS_PER_REPORT_MAX: Final = 16


class ReplicaReporter:
    """The reports of one broker.

    Args:
        unverified: the replicas that may have lost records, and have not been in sync since.
        on_change: asks for a heartbeat.
    """

    def __init__(
        self,
        partitions: Mapping[TopicIdPartition, Partition],
        unverified: Container[TopicIdPartition],
        *,
        on_change: Callable[[], None],
    ) -> None:
        self._partitions = partitions
        self._unverified = unverified
        self._on_change = on_change
        self._new: dict[TopicIdPartition, None] = {}
        self._sent: dict[TopicIdPartition, None] = {}
        self._refused: set[TopicIdPartition] = set()

    def add(self, key: TopicIdPartition) -> None:
        """Report a log for as long as its partition has no leader, or the replica refuses to truncate."""
        self._sent.pop(key, None)
        self._new[key] = None
        if self._is_refusing(key):
            self._refused.add(key)
        self._on_change()

    def refusing_count(self) -> int:
        """The number of replicas that refuse to follow their leader."""
        self._refused = set(filter(self._is_refusing, self._refused))
        return len(self._refused)

    def _is_refusing(self, key: TopicIdPartition) -> bool:
        partition = self._partitions.get(key)
        return partition is not None and isinstance(partition.role, Following) and partition.role.refusal is not None

    def take(self, is_new_session: bool) -> dict[TopicIdPartition, ReplicaReport]:
        """Return the reports for the next heartbeat."""
        if is_new_session:
            self._new, self._sent = self._new | self._sent, {}
        reports = {}
        for key in list(islice(chain(self._new, self._sent), REPORTS_PER_HEARTBEAT_MAX)):
            self._new.pop(key, None)
            self._sent.pop(key, None)
            if (report := self._report(key)) is not None:
                reports[key] = report
                self._sent[key] = None
        if self._new:
            asyncio.get_running_loop().call_soon(self._on_change)
        return reports

    def _report(self, key: TopicIdPartition) -> ReplicaReport | None:
        partition = self._partitions.get(key)
        if partition is None or partition.leader_epoch is None:
            return None
        refusal = partition.role.refusal if isinstance(partition.role, Following) else None
        if partition.leader_id is not None and refusal is None:
            return None
        return ReplicaReport(
            partition_leader_epoch=partition.leader_epoch,
            end_offset=partition.log.log_end_offset,
            high_watermark=partition.high_watermark,
            leader_epochs=partition.log.leader_epochs.entries[-EPOCHS_PER_REPORT_MAX:],
            is_verified=key not in self._unverified,
            refuses=refusal is not None,
            holds_leader_log=refusal is not None and refusal.holds_leader_log,
        )
