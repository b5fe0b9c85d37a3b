"""Applies each committed metadata change to the hosted partitions: delete, host, lead or follow.

A change of a few dozen partitions is applied at once. A larger one is spread over several turns of the event loop, so
that heartbeats, votes and acknowledgements are not delayed. A partition keeps its old role until its change is applied,
which also waits while a thread truncates or otherwise changes its log (`log_changes`).

Invariants: no role is applied before this process's own registration is in the metadata, because an older image may
name an earlier process of this broker as leader, and this one must not write under that epoch. Nor is a replica deleted
before then, because the partition may have moved here later. A role changes only for a newer leader epoch or partition
epoch. A replica with a damaged log rejects all requests until it may start a new log (P8).

Related modules: `metadata.loader` delivers the images, `pending_roles` orders the changes, `partition` changes its
role, and `hosted` has the table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from typing import Final

from logcluster.broker.replication.damaged import DamagedReplicas
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.hosted import DELETION_COST, HostedPartitions
from logcluster.broker.replication.isr_updates import IsrUpdates
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.pending_roles import PendingRoles
from logcluster.broker.replication.removals import ReplicaRemovals, succeeds
from logcluster.broker.replication.role_events import RoleEvents
from logcluster.broker.replication.streams import LeaderStreams
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.copies import copy_throttle
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.model.errors import (
    CorruptLog,
    Disconnected,
    DiskFull,
    LogClusterError,
    OffsetNotAvailable,
    Overloaded,
    StorageFailure,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import LoopBudget

log = get_logger("replicas")

ROLE_COST: Final = 25
"""The `LoopBudget` cost of one role change: 240 fit into a turn."""
HOSTING_COST: Final = 100
"""The cost of a role change that also opens a log: 60 fit into a turn."""
RECHECK_COST: Final = 10
"""The cost of checking a partition that keeps its role."""
ROLE_RETRY_MS: Final = 1_000
"""The delay before retrying a role change whose log could not be prepared."""


class RoleChanges:
    """Brings the roles of this broker's partitions in line with the metadata.

    Args:
        broker_epoch: the epoch of this process's registration; None before it has registered.
        on_applied: called when deferred role changes have been applied.

    Attributes:
        applied_image: the newest metadata whose roles have all been applied.
        on_leaderless: called when a hosted partition has no leader.
    """

    def __init__(
        self,
        hosted: HostedPartitions,
        damaged: DamagedReplicas,
        removals: ReplicaRemovals,
        *,
        streams: LeaderStreams,
        isr_updates: IsrUpdates,
        broker_id: int,
        broker_epoch: Callable[[], int | None],
        replica_lag_time_ms_max: int,
        clock: Clock,
        on_applied: Callable[[], None] = lambda: None,
    ) -> None:
        self.applied_image: MetadataImage = EMPTY
        self.on_leaderless: Callable[[TopicIdPartition], None] = lambda _: None
        self._on_applied = on_applied
        self._pending = PendingRoles(broker_id=broker_id)
        self._deferred_work: dict[Hashable, Iterator[int]] = {}
        """Work that runs after the pending role changes, by subject. Each step yields its cost."""
        self._turns = LoopBudget()
        self._waiter: asyncio.Future[None] | None = None
        self._is_behind = False
        self._hosted = hosted
        self._damaged = damaged
        self._removals = removals
        removals.on_released = self._requeue
        self._changes = hosted.changes
        self._streams = streams
        self._isr_updates = isr_updates
        self._broker_id = broker_id
        self._broker_epoch = broker_epoch
        self._replica_lag_time_ms_max = replica_lag_time_ms_max
        self._clock = clock
        self._events = RoleEvents(clock)
        self._is_live = False
        self._has_stopped = False
        self._active_broker_epochs: dict[int, int] = {}
        self._impaired: list[int] = []

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Apply the next committed image. What does not fit into this turn of the event loop is left to `run`."""
        before, self._hosted.image = self._hosted.image, image
        self._impaired[:] = [broker_id for broker_id, broker in image.brokers.items() if broker.impairment]
        self._active_broker_epochs.clear()
        for broker in image.brokers.values():
            # ablation shutting-down-stays-out: not broker.is_fenced
            if broker.is_active:
                self._active_broker_epochs[broker.broker_id] = broker.broker_epoch
        if not self._is_live and not self._has_stopped:
            own_epoch = self._broker_epoch()
            own = image.brokers.get(self._broker_id)
            # ablation deletion-by-tombstone, removal-after-registration: own_epoch is None
            if own_epoch is None or own is None or own.broker_epoch != own_epoch:
                self.applied_image = image
                return
            self._is_live = True
            delta = image.delta_since(EMPTY)
            self._hosted.note_assigned_at_startup(
                one for one in delta.changed_partitions if self._broker_id in one.replicas
            )
            self._deferred_work["missed deletions"] = self._hosted.delete_removed_topics()
        if self._has_stopped:
            self.applied_image = image
            return
        self._change_topics(delta)
        self._events.begin(before, image, len(delta.changed_partitions))
        for registration in delta.changed_partitions:
            self._enqueue(registration)
        if delta.changed_broker_ids:
            self._streams.on_registrations(delta.changed_broker_ids)
            self._deferred_work["out-of-sync replicas"] = self._recheck_out_of_sync_replicas()
        self._apply_pending()
        if self._pending:
            probe("replication.roles.taken_later")
            self._is_behind = True
        if self._has_work:
            self._wake()

    def _change_topics(self, delta: MetadataDelta) -> None:
        for topic in delta.removed_topics:
            self._hosted.hide_topic(topic)
            self._deferred_work["removed", topic.topic_id] = self._hosted.delete_topic(topic)
        for topic_id in delta.config_changed_topic_ids:
            self._deferred_work["config", topic_id] = self._hosted.set_config(topic_id)
        for key in delta.changed_remote_logs:
            self._hosted.update_remote_log(key)

    @property
    def is_live(self) -> bool:
        """Whether the metadata contains this process's registration, and so is newer than the broker's files."""
        return self._is_live

    def _enqueue(self, registration: PartitionRegistration) -> None:
        key = TopicIdPartition(registration.topic_id, registration.partition)
        # ablation missed-removal: self._broker_id in registration.replicas or key in self._hosted.by_id
        if self._broker_id in registration.replicas or self._removals.has_log(key):
            self._pending.add(registration)
        else:
            self._pending.drop(key)
            self._damaged.forget(key)

    def _requeue(self, key: TopicIdPartition) -> None:
        """Queue the partition's newest registration, after its log has stopped blocking the role change."""
        registration = self._hosted.image.partition(key.topic_id, key.partition)
        if registration is not None and not self._has_stopped:
            self._enqueue(registration)
            self._wake()

    def _on_log_prepared(self, registration: PartitionRegistration, error: LogClusterError | None) -> None:
        """Retry a role change after the disk work that it waited for: at once, or after a delay if that failed."""
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if error is None:
            self._requeue(key)
            return
        self._events.role_failed(registration, error)
        asyncio.get_running_loop().call_later(ROLE_RETRY_MS / 1000, self._requeue, key)

    # -- applying the changes in turns ---------------------------------------------------------------------------

    @property
    def _has_work(self) -> bool:
        return bool(self._pending or self._deferred_work)

    async def run(self) -> None:
        """Apply the changes that `on_metadata` left pending, until cancelled."""
        while True:
            if self._has_work:
                await self._turns.next()
                self._apply_pending()
                continue
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
            self._waiter = None

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _apply_pending(self) -> None:
        """Apply pending role changes, and then deferred work, until this turn's budget is spent."""
        turns = self._turns
        # ablation roles-in-turns: self._pending
        while self._pending and not turns.is_full:
            registration = self._pending.next()
            turns.spend(self._cost_of(registration))
            self.apply_role(registration)
        if not self._pending and self.applied_image is not self._hosted.image:
            self.applied_image = self._hosted.image
            self._events.end()
            if self._is_behind:
                self._is_behind = False
                self._on_applied()
        while self._deferred_work and not turns.is_full:
            subject, steps = next(iter(self._deferred_work.items()))
            cost = next(steps, None)
            if cost is None:
                del self._deferred_work[subject]
            else:
                turns.spend(cost)

    def _cost_of(self, registration: PartitionRegistration) -> int:
        if registration.topic_id not in self._hosted.image.topics:
            return 1  # the topic has been deleted
        if self._broker_id not in registration.replicas:
            return DELETION_COST
        key = TopicIdPartition(registration.topic_id, registration.partition)
        return ROLE_COST if key in self._hosted.by_id else HOSTING_COST

    def apply_role(self, registration: PartitionRegistration) -> None:
        """Apply one role change. A failure affects only this partition."""
        try:
            self._apply_role(registration)
        except CorruptLog as error:
            self._events.role_failed(registration, error)
            self._damaged.note(registration)
        except (StorageFailure, DiskFull) as error:
            self._events.role_failed(registration, error)
        except (Overloaded, OffsetNotAvailable) as error:  # descriptors or memory have run out
            self._on_log_prepared(registration, error)

    def _apply_role(self, registration: PartitionRegistration) -> None:
        topic = self._hosted.image.topics.get(registration.topic_id)
        if topic is None:
            return  # deleted by the same batch
        key = TopicIdPartition(registration.topic_id, registration.partition)
        if (damage := self._hosted.new_damage(key)) is not None:
            self.on_damage(key, damage)  # the notification from the reader's thread may not have arrived yet
        # ablation role-after-truncation: False
        if self._changes.is_busy(key):
            self._changes.when_idle(key, partial(self._requeue, key))
            return
        partition = self._hosted.by_id.get(key)
        if self._broker_id not in registration.replicas:
            # A rebuilt quorum may lack the move that made this broker a replica.
            last_epoch = self._damaged.reports.get(key) if partition is None else partition.role.leader_epoch
            was_replica = last_epoch is not None and succeeds(registration, last_epoch)
            self._damaged.forget(key)
            self._stop_hosting(partition, registration)
            self._removals.remove(f"{topic.name}-{key.partition}", registration, was_replica=was_replica)
            return
        if partition is None and self._removals.must_wait(topic.name, key):
            return
        if partition is None and self._removals.has_damaged_log(key) and self._damaged.may_begin_new_log(registration):
            self._removals.replace_damaged(f"{topic.name}-{key.partition}", registration)
            self._damaged.forget(key)
            return
        if partition is None or partition.log.failure is not None:
            partition = self._hosted.open(topic, registration)
        if registration.move is not None and self._may_lack_tombstones(partition, registration):
            probe("replication.move.compacted_copy_restarted")
            log.info("replica_copy_restarted", partition=str(partition.topic_partition))
            self._stop_hosting(partition, registration)
            self._removals.delete(key)
            return
        if partition.log.files.lacks_name:
            self._changes.run(key, partition.log.make_directory, partial(self._on_log_prepared, registration))
            return
        self._change_role(partition, topic, registration)

    def _change_role(self, partition: Partition, topic: TopicImage, registration: PartitionRegistration) -> None:
        if self._broker_id in registration.in_sync_replicas:
            self._hosted.note_in_sync(partition.log.topic_id_partition)
        known_epoch = partition.role.leader_epoch
        if known_epoch is not None and registration.leader_epoch < known_epoch:
            probe("broker.metadata.older_leader_epoch_ignored")
        elif registration.leader_id == self._broker_id:
            if ("config", topic.topic_id) in self._deferred_work:
                # A new leader must not accept writes to a topic that its predecessor has reported as read-only.
                self._hosted.catch_up_config(partition, topic)
            self._lead(partition, registration)
        elif registration.leader_id is None:
            partition.clear_role(None, registration.leader_epoch)
            self._events.without_leader(partition.replica, registration.leader_epoch)
            self.on_leaderless(partition.topic_id_partition)
        else:
            before = partition.role
            throttle = copy_throttle(registration, self._broker_id)
            following = partition.follow(registration, self._streams.to(registration.leader_id), throttle)
            if following is not before:
                self._events.followed(following)

    def _stop_hosting(self, partition: Partition | None, registration: PartitionRegistration) -> None:
        if partition is not None:
            partition.clear_role(registration.leader_id, registration.leader_epoch)
            self._hosted.remove(partition)

    def _may_lack_tombstones(self, partition: Partition, registration: PartitionRegistration) -> bool:
        """Whether the incomplete copy of a compacted partition must start again.

        Tombstones are kept only for current replicas. A log from before a removal that this broker missed may hold
        records whose tombstones no longer exist. Every removal starts a leader epoch, so a copy is known to be
        complete only within one.
        """
        role = partition.role
        return (
            partition.replica.config.is_compacted
            and partition.log.size_bytes > 0
            and registration.leader_id is not None
            and copy_throttle(registration, self._broker_id) is not None
            and self._broker_id not in (*registration.eligible_leader_replicas, *registration.last_known_leaders)
            and not (isinstance(role, Following) and role.leader_epoch >= registration.leader_epoch)
        )

    def _lead(self, partition: Partition, registration: PartitionRegistration) -> None:
        before = partition.leadership
        is_new = before is None or before.leader_epoch != registration.leader_epoch
        in_sync_before = () if before is None else before.state.in_sync_replicas
        # ablation new-epoch-after-restart: False
        if is_new and partition.log.leader_epochs.latest == registration.leader_epoch:
            probe("replication.leader.refused_to_lead_twice")
            # An earlier process of this broker, or another broker, has written in this epoch. An offset and an epoch
            # would no longer identify one record, so the controller must assign a new epoch.
            epoch = registration.leader_epoch
            log.error("leading_twice_refused", partition=str(partition.topic_partition), leader_epoch=epoch)
            partition.clear_role(None, epoch)
            return
        if is_new and partition.replica.contradicts_remote():
            self._continue_after_remote(partition, registration)
            return
        settings = LeaderSettings(
            local_broker_id=self._broker_id,
            local_broker_epoch=self._broker_epoch() or 0,
            min_in_sync_replicas=partition.replica.config.min_insync_replicas,
            replica_lag_time_ms_max=self._replica_lag_time_ms_max,
            active_broker_epochs=self._active_broker_epochs,
            impaired=self._impaired,
        )
        leadership = partition.lead(registration, settings)
        if is_new:
            self._events.led(leadership)
            self._hosted.on_leadership(leadership)
        else:
            self._events.isr_updated(leadership, in_sync_before)
        self._isr_updates.request(leadership)

    def _continue_after_remote(self, partition: Partition, registration: PartitionRegistration) -> None:
        """Restart the log after the committed records in the object store, so that their offsets are not reused."""
        probe("tiering.leader.restarted_after_remote")
        offset = partition.replica.remote.covered_offset
        name, end_offset = str(partition.topic_partition), partition.log.log_end_offset
        log.warning("log_restarted_after_remote", partition=name, from_offset=end_offset, to_offset=offset)
        partition.clear_role(self._broker_id, partition.role.leader_epoch)
        truncation = partition.log.begin_restart(offset)

        def complete() -> None:
            try:
                partition.replica.complete_truncation(truncation)
            except LogClusterError as error:
                self._on_log_prepared(registration, error)
            else:
                self._on_log_prepared(registration, None)

        self._changes.truncate(truncation, complete)

    def _recheck_out_of_sync_replicas(self) -> Iterator[int]:
        """Recheck each ISR and high watermark after a broker change, which affects who is eligible for the ISR."""
        for leadership in list(self._hosted.led()):
            yield RECHECK_COST
            if leadership.state.has_out_of_sync_replicas and not leadership.is_over:
                leadership.recheck(self._clock.monotonic_ms())
                self._isr_updates.request(leadership)

    # -- failures ------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Stop applying role changes, because the logs are about to be closed."""
        self._has_stopped = True
        self._pending.clear()
        self._deferred_work.clear()

    def stop(self, error: LogClusterError) -> None:
        """End all roles and apply no more, because the log directory has failed."""
        self.close()
        for partition in list(self._hosted):
            partition.fail(error)

    def on_damage(self, key: TopicIdPartition, error: CorruptLog) -> None:
        """Durably mark a log as damaged. Then stop hosting the replica, and notify the controller."""
        self._hosted.mark_damaged(key, partial(self._remove_damaged_replica, key, error))

    def _remove_damaged_replica(self, key: TopicIdPartition, error: CorruptLog) -> None:
        partition = self._hosted.by_id.get(key)
        if partition is None or partition.log.failure is None:
            return
        last_epoch = partition.role.leader_epoch
        log.error(
            "replica_damaged", partition=str(partition.topic_partition), leader_epoch=last_epoch, error=error.message
        )
        failpoint("replication.damaged_log.before_step_aside")
        # Other replicas may have the records appended here, so the error must be indefinite (P9).
        partition.fail(Disconnected("the replica's log is damaged", topic=partition.topic, partition=partition.index))
        self._hosted.remove(partition)
        registration = self._hosted.image.partition(key.topic_id, key.partition)
        if registration is not None:
            self._damaged.note(registration, last_epoch=registration.leader_epoch if last_epoch is None else last_epoch)

    def set_replica_lag_time_ms_max(self, lag_time_ms_max: int) -> None:
        """Change the limit for current and future leaderships."""
        self._replica_lag_time_ms_max = lag_time_ms_max
        for partition in self._hosted:
            if partition.leader is not None:
                partition.leader.replica_lag_time_ms_max = lag_time_ms_max

    def on_log_intact(self, key: TopicIdPartition) -> None:
        """Restore the role of a replica whose damaged log has proved intact, and notify the controller."""
        self._damaged.forget(key)
        self._pending.drop(key)
        registration = self._hosted.image.partition(key.topic_id, key.partition)
        if registration is not None:
            log.warning("replica_sound_again", partition=self._events.name(key.topic_id, key.partition))
            self.apply_role(registration)
