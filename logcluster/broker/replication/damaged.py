"""Replicas of this broker whose log is damaged: how they are reported to the controller, and how they recover (P8).

If the partition has a leader, a damaged replica starts a new log and fetches from it. Otherwise, the partition is
offline until one of its logs proves to be intact. Read errors can be transient, so `Rechecks` reads those logs again at
growing intervals.

Invariants: a report names the newest leader epoch known here, because the controller ignores older ones. A new log
starts only when the cluster no longer relies on the replica, and in a later leader epoch than the last one in which the
damaged log took part. Until then, the leader could still propose the replica for the ISR based on the old log, which
would put an empty log in sync. The controller ends the epoch when it learns of the damage.

Related modules: `role_changes` records the damage, `hosted` starts new logs, and `metadata.session` sends the reports.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.backoff import Backoff
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.log_manager import LogManager

RECHECK_MS_MIN: Final = 1_000
RECHECK_MS_MAX: Final = 300_000
"""Limits how often a large damaged log is reread, and how long an operator waits after restoring it."""


class DamagedReplicas:
    """The damaged replicas of this broker, and their reports for the controller.

    Args:
        on_change: called whenever `reports` changes.
    """

    __slots__ = ("_broker_id", "_last_epochs", "_on_change", "_reports")

    def __init__(self, *, broker_id: int, on_change: Callable[[], None]) -> None:
        self._broker_id = broker_id
        self._on_change = on_change
        self._reports: dict[TopicIdPartition, int] = {}
        self._last_epochs: dict[TopicIdPartition, int] = {}

    @property
    def reports(self) -> Mapping[TopicIdPartition, int]:
        """The leader epoch to report for each damaged replica, in the order in which the damage was found."""
        return self._reports

    def note(self, registration: PartitionRegistration, *, last_epoch: int | None = None) -> None:
        """Record that the replica's log is damaged, as of this registration.

        Args:
            last_epoch: the leader epoch in which the log last took part in replication; None when this process never
                used it, or has already recorded the epoch.
        """
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if last_epoch is not None:
            self._last_epochs[key] = last_epoch
        if self._reports.get(key, -1) < registration.leader_epoch:
            self._reports[key] = registration.leader_epoch
            self._on_change()

    def forget(self, key: TopicIdPartition) -> None:
        """Stop reporting a replica, because its log is replaced or intact, or the broker no longer hosts it."""
        self._last_epochs.pop(key, None)
        if self._reports.pop(key, None) is not None:
            self._on_change()

    def may_begin_new_log(self, registration: PartitionRegistration) -> bool:
        """Whether there is a leader to replicate from, and the cluster no longer relies on the damaged log."""
        key = TopicIdPartition(registration.topic_id, registration.partition)
        is_counted = self._broker_id in (
            *registration.in_sync_replicas,
            *registration.eligible_leader_replicas,
            *registration.last_known_leaders,
        )
        return (
            registration.leader_id is not None
            and not is_counted
            and registration.leader_epoch > self._last_epochs.get(key, -1)
        )


class Rechecks:
    """Reads damaged logs again while their partitions have no leader. Call `run` in a task scope.

    Args:
        has_no_leader: whether a partition has no leader according to this broker's metadata.
        on_log_intact: called when a log is in use again.
    """

    def __init__(
        self,
        damaged: DamagedReplicas,
        *,
        log_manager: LogManager,
        has_no_leader: Callable[[TopicIdPartition], bool],
        on_log_intact: Callable[[TopicIdPartition], None],
        clock: Clock,
        disk: DiskExecutor,
    ) -> None:
        self._damaged = damaged
        self._log_manager = log_manager
        self._has_no_leader = has_no_leader
        self._on_log_intact = on_log_intact
        self._clock = clock
        self._disk = disk
        self._backoffs: dict[TopicIdPartition, Backoff] = {}
        self._due_ms: dict[TopicIdPartition, int] = {}

    async def run(self) -> None:
        """Recheck the damaged logs periodically until cancelled."""
        while True:
            await self._clock.sleep_ms(RECHECK_MS_MIN)
            await self.turn()

    async def turn(self) -> None:
        """Recheck the logs whose backoff has elapsed."""
        now_ms = self._clock.monotonic_ms()
        offline = [key for key in self._damaged.reports if self._has_no_leader(key)]
        self._backoffs = {key: self._backoffs.get(key) or Backoff(RECHECK_MS_MIN, RECHECK_MS_MAX) for key in offline}
        self._due_ms = {key: self._due_ms.get(key, now_ms) for key in offline}
        for key in offline:
            if self._due_ms[key] > now_ms:
                continue
            await self._recheck(key)
            self._due_ms[key] = self._clock.monotonic_ms() + self._backoffs[key].next_ms()

    async def _recheck(self, key: TopicIdPartition) -> None:
        recheck = self._log_manager.prepare_recheck(key)
        if recheck is not None:
            try:
                log = await self._disk.run(recheck.run)
            except LogClusterError:
                return  # the log directory has failed, and reports that itself
            if log is not None and self._log_manager.readmit(recheck, log):
                self._on_log_intact(key)
