"""The leader role of one partition in one leader epoch, with all state that is valid only in that epoch.

A caller may append if it obtained the leadership from `Partition.require_leader` in the same turn of the event loop.
After an await, it must check `is_over`. The leadership owns the followers' progress and subscriptions, the requests
that wait for a commit, and attached state machines. All of them end with it. `core.replication.leader` makes the
decisions, and this module carries them out.

Invariants: an appended record that may still be committed never fails with a definite error (P9). The epoch history
contains the leader epoch before any request is served in it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NoReturn, Protocol

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.commit_waiters import CommitWaiters, Notify
from logcluster.broker.replication.ports import (
    Appended,
    AppendGuard,
    FollowerSubscription,
    FullQueue,
    LeaderTier,
    StateMachine,
    Times,
)
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.role import Role
from logcluster.broker.replication.transactions import LedTransactions
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.leader import LeaderState
from logcluster.model.disk_space_level import DiskSpaceLevel, disk_full
from logcluster.model.errors import (
    ConcurrentTransactions,
    CorruptLog,
    Disconnected,
    DiskFull,
    FencedLeaderEpoch,
    LeaderNotAvailable,
    LogClusterError,
    NotEnoughReplicasAfterAppend,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    RequestTimedOut,
)
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.control import ControlRecord
from logcluster.record.header import TRANSACTIONAL_FLAG, NewBatch, stamp_all
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.wakeups import Signal

START_COMMIT_TIMEOUT_MS: Final = 10_000
DELETION_TIMEOUT_MS: Final = 8_000
"""Shorter than a client's timeout, so that it learns which replicas are missing."""


class LeadershipHost(Protocol):
    """The services that a leadership needs from its broker."""

    def request_isr_change(self, leadership: Leadership) -> None:
        """Check soon whether the ISR must change, and propose the change to the controller."""

    def watch_waiters(self, leadership: Leadership) -> None:
        """Check the deadlines of the requests that wait for a commit, until none is left."""


class Leadership(Role[int]):
    """This broker's leadership of one partition.

    Raises:
        StorageFailure: the log has failed, and cannot add the leader epoch to its history.
    """

    __slots__ = (
        "_deletion_progress",
        "_disk_full_level",
        "_host",
        "full_queues",
        "guard",
        "is_being_deleted",
        "is_over",
        "machines",
        "replica",
        "state",
        "subscriptions",
        "tier",
        "transactions",
        "waiters",
    )

    def __init__(
        self, replica: Replica, registration: PartitionRegistration, settings: LeaderSettings, host: LeadershipHost
    ) -> None:
        super().__init__(settings.local_broker_id, registration.leader_epoch)
        self._host = host
        self.replica = replica
        # ablation reserve-from-internal-topics: len(DiskSpaceLevel) if replica.is_internal else DiskSpaceLevel.FULL
        self._disk_full_level = DiskSpaceLevel.EXHAUSTED if replica.is_internal else DiskSpaceLevel.FULL
        self.is_over = False
        self.waiters = CommitWaiters()
        self.subscriptions: dict[int, FollowerSubscription] = {}
        """By follower id."""
        self.machines: list[StateMachine] = []
        self.guard: AppendGuard | None = None
        self.full_queues: tuple[FullQueue, ...] = ()
        self.is_being_deleted = False
        """The queue is being deleted because it is empty or unused, so it must accept no record and no worker."""
        self.tier: LeaderTier | None = None
        self._deletion_progress: Signal | None = None
        self.transactions = LedTransactions(self)
        failpoint("replication.lead.before_epoch")
        # Record the epoch before any write, so that a follower that saw a later epoch finds where to truncate.
        replica.log.assign_leader_epoch(registration.leader_epoch)
        failpoint("replication.lead.after_epoch")
        replica.log.append_times.complete(replica.log.log_end_offset, stamp_ms(replica.clock))
        self.state = LeaderState(
            registration,
            settings,
            log_end_offset=replica.log.log_end_offset,
            reported_offset=replica.reported_offset,
            high_watermark=replica.high_watermark,
            now_ms=replica.clock.monotonic_ms(),
        )

    # -- lifecycle -----------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start leading: schedule a flush of unsynced records, and commit those that are already replicated."""
        if self.replica.log.is_dirty:
            self.replica.mark_dirty()
        if len(self.waiters):
            self._host.watch_waiters(self)
        self.recheck(self.replica.clock.monotonic_ms())
        self._fail_waiters_if_under_min_isr()

    def on_metadata(self, registration: PartitionRegistration) -> None:
        """Apply committed metadata of the same leader epoch, in which the in-sync set may have changed."""
        move = self.state.move
        if self.state.on_metadata(registration, self.replica.clock.monotonic_ms()):
            self._on_high_watermark()
        self._wake_deletions()
        if self.state.move != move:
            for subscription in self.subscriptions.values():
                subscription.on_move()
        self._fail_waiters_if_under_min_isr()

    def end(self, successor: Role[int | None], error: LogClusterError | None = None) -> None:
        """End the subscriptions, the waiting requests and the state machines.

        If this broker also leads the next epoch, the waiting requests move to it, because their records are still in
        the log. Under another leader, the records may or may not survive, so the error is not definite (P9).
        """
        self.is_over = True
        self._wake_deletions()
        refusal: LogClusterError
        if isinstance(successor, Leadership):
            refusal = FencedLeaderEpoch(leader_epoch=successor.leader_epoch)
            self.waiters, successor.waiters = successor.waiters, self.waiters
        else:
            refusal = NotLeaderOrFollower(leader_id=successor.leader_id, leader_epoch=successor.leader_epoch)
        subscriptions, self.subscriptions = self.subscriptions, {}
        for subscription in subscriptions.values():
            subscription.end(refusal)
        if len(self.waiters):
            probe("produce.leader_changed_before_commit")
            # ablation indefinite-after-append: self.waiters.fail_all(error or refusal)
            self.waiters.fail_all(
                error
                or Disconnected(
                    "the leader changed before the record was committed",
                    leader_id=successor.leader_id,
                    leader_epoch=successor.leader_epoch,
                )
            )
        machines, self.machines = self.machines, []
        for machine in machines:
            machine.end(error or refusal)

    # -- appending -----------------------------------------------------------------------------------------------

    def append(self, batch: bytes, header: BatchHeader, *, acks_all: bool) -> Appended:
        """Append a batch that this broker has built, from a coordinator's state or a client's records with message IDs.

        Batches that clients have built go through `Admission` and `write_all` instead.
        A duplicate returns the position of its original. Nothing is written after any error but `StorageFailure`.

        Raises:
            NotLeaderOrFollower: the leadership is over.
            LogClusterError: see `ProducerStates.check_append`, `LedTransactions.check`, `reserve_write`,
                `AppendGuard.reserve` and `write_all`.
        """
        replica = self.replica
        if self.is_over:
            raise NotLeaderOrFollower("the leader has changed", topic=replica.topic, partition=replica.index)
        if header.producer_id >= 0:
            if (original := replica.find_duplicate(header)) is not None:
                probe("producer.duplicate_answered")
                return original
            self.transactions.check(header)
        if (error := self.reserve_write(header.size_bytes, acks_all=acks_all)) is not None:
            raise error
        if self.guard is not None:
            self.guard.reserve((batch, header))
        return self.write_all([(batch, header)])[0]

    def full_queue_error(self, user: str) -> LogClusterError | None:
        """Refuse the owner of a full queue. A broker's own writes, without a user, may already be confirmed."""
        for queue in self.full_queues if user else ():
            if queue.owner == user:
                return queue.blocker()
        return None

    def reserve_write(self, size_bytes: int, *, acks_all: bool) -> LogClusterError | None:
        """Reserve disk space for a write and return None, or return why the partition accepts no writes now.

        The errors, in order:
            TopicReadOnly: the topic belongs to a standby.
            LeaderNotAvailable: the queue is being deleted.
            RemoteStorageUnavailable, DiskFull, LeaderNotAvailable: see `_reserve_disk_space`.
            NotEnoughReplicas, DiskFull: with `acks_all`, too few replicas could commit the write.
        """
        replica, state = self.replica, self.state
        try:
            replica.check_writable()
            if self.is_being_deleted:
                return LeaderNotAvailable("the queue is being deleted", topic=replica.topic, partition=replica.index)
            self._reserve_disk_space(size_bytes)
            # ablation min-insync-replicas: False
            if acks_all and (state.has_full_member or state.is_under_min):
                state.check_can_commit()
        except LogClusterError as error:
            return error.with_traceback(None)
        return None

    def write_all(
        self,
        batches: Sequence[NewBatch],
        markers: Mapping[int, ControlRecord | None] | None = None,
        times: Times | None = None,
        *,
        defers_send: bool = False,
        unreserved_bytes: int = 0,
    ) -> list[Appended]:
        """Assign offsets to admitted batches, append them in one write, and notify the followers' subscriptions.

        Args:
            markers: the control record of each batch by producer ID, if the batches end transactions.
            defers_send: more batches will follow soon, so the followers may wait for them.
            unreserved_bytes: the part of the batches for which `reserve_write` has not reserved disk space.

        Raises:
            DiskFull, LeaderNotAvailable: see `_raise_disk_full`; nothing was written.
            NotLeaderOrFollower: the log is damaged; nothing was written.
            StorageFailure: the disk failed; the outcome is unknown and the log directory stops.
        """
        replica, state = self.replica, self.state
        log, clock = replica.log, replica.clock
        base_offset = log.log_end_offset
        wall_ms, now_ms = times or (stamp_ms(clock), clock.monotonic_ms())
        append_time_ms = wall_ms if replica.stamps_append_time else -1
        data, headers = stamp_all(batches, base_offset, self.leader_epoch, append_time_ms)
        try:
            if unreserved_bytes:
                self._reserve_disk_space(unreserved_bytes)
            log.append(data, headers, wall_ms)
        except LogClusterError as error:
            if self.guard is not None:
                self.guard.release_unwritten()
            self._raise_append_error(error)
        failpoint("produce.after_append")
        next_offset = log.log_end_offset
        replica.appended_record_count += next_offset - base_offset
        replica.appended_size_bytes += len(data)
        appended: list[Appended] = []
        for header in headers:
            first_offset = header.base_offset
            end_offset = first_offset + header.last_offset_delta + 1
            # Calling the class would add 2 % to a leader's calls per batch.
            appended.append(tuple.__new__(Appended, (first_offset, end_offset, append_time_ms, False)))
            if header.producer_id >= 0:
                replica.producers.record(
                    header.producer_id,
                    header.producer_epoch,
                    header.base_sequence,
                    first_offset,
                    end_offset - 1,
                    header.max_timestamp_ms,
                    now_ms,
                )
                if header.attributes & TRANSACTIONAL_FLAG:
                    marker = None if markers is None else markers[header.producer_id]
                    self.transactions.on_append(header, first_offset, marker)
        state.on_append(next_offset, now_ms)
        for subscription in self.subscriptions.values():
            if defers_send:
                subscription.on_deferred_append()
            else:
                subscription.on_append()
        if not replica.is_dirty:
            replica.mark_dirty()
        if not replica.is_synced_before_report and state.on_local_report(next_offset, now_ms):
            self._on_high_watermark()
        return appended

    def append_restored(self, data: bytes, headers: Sequence[BatchHeader]) -> None:
        """Append batches from a backup or a standby's source at their own offsets, without checking their sequences.

        Raises: as `_reserve_disk_space`, `LeaderState.check_can_commit` and `write_all`.
        """
        replica, state = self.replica, self.state
        log, clock = replica.log, replica.clock
        self._reserve_disk_space(len(data))
        state.check_can_commit()
        try:
            log.append(data, headers, allow_gap=True, now_ms=stamp_ms(clock))
        except LogClusterError as error:
            self._raise_append_error(error)
        replica.appended_record_count += replica.record_producers(data, headers, clock.monotonic_ms())
        replica.appended_size_bytes += len(data)
        state.on_append(log.log_end_offset, clock.monotonic_ms())
        for subscription in self.subscriptions.values():
            subscription.on_append()
        if not replica.is_dirty:
            replica.mark_dirty()
        if not replica.is_synced_before_report and state.on_local_report(log.log_end_offset, clock.monotonic_ms()):
            self._on_high_watermark()

    def _raise_append_error(self, error: LogClusterError) -> NoReturn:
        """Raise the client's error for a failed append. After `DiskFull` or `CorruptLog`, nothing was written."""
        if isinstance(error, DiskFull):
            self._raise_disk_full()  # another process has used the reserved space
        if isinstance(error, CorruptLog):
            probe("produce.refused_by_damage_just_found")
            raise NotLeaderOrFollower(
                "the replica's log is damaged", topic=self.replica.topic, partition=self.replica.index
            ) from error
        raise error

    def _reserve_disk_space(self, size_bytes: int) -> None:
        """Account for an append. Raises as `LeaderTier.check_room` and `_raise_disk_full`."""
        if self.tier is not None:
            self.tier.check_room()
        space = self.replica.space
        # ablation reserve-for-others: False
        if space is not None and space.take(size_bytes) >= self._disk_full_level:
            self._raise_disk_full()

    def check_room_for_state(self) -> None:
        """Refuse a client's new state for an internal topic, to keep disk space for deletions and queries.

        Raises:
            DiskFull: this disk, or those of too many followers, are `CRITICAL`.
        """
        # ablation reserve-from-internal-topics: return
        space = self.replica.space
        if space is not None and space.room >= DiskSpaceLevel.CRITICAL:
            raise disk_full([self.leader_id], lacks_inodes=space.lacks_inodes)
        if self.state.has_follower_low_on_space():
            self.state.check_members_not_full()

    def _raise_disk_full(self) -> NoReturn:
        """Raise the error for a full local disk.

        Raises:
            LeaderNotAvailable: another replica has space, and is about to become the leader.
            DiskFull: no other replica can take over.
        """
        space = self.replica.space
        error = disk_full([self.leader_id], lacks_inodes=space is not None and space.lacks_inodes)
        if not self.replica.is_internal and self.state.has_successor_with_space():
            probe("produce.refused_until_another_leads")
            raise LeaderNotAvailable(
                f"{error.message}; leadership is moving to another replica", broker_id=self.leader_id
            )
        probe("produce.refused_by_full_disk")
        raise error

    def delete_records(self, before_offset: int | None) -> int:
        """Delete the records below `before_offset`, by default the last stable offset. Returns the new start offset.

        Raises:
            OffsetOutOfRange: the offset is beyond the high watermark.
            ConcurrentTransactions: it would delete records of an open transaction (P5).
        """
        replica = self.replica
        stable_offset = replica.last_stable_offset
        offset = stable_offset if before_offset is None else before_offset
        if offset > replica.high_watermark:
            raise OffsetOutOfRange(offset=offset, high_watermark=replica.high_watermark)
        if offset > stable_offset:
            raise ConcurrentTransactions(
                f"cannot delete records at or after offset {stable_offset}, where an open transaction starts",
                hint=(
                    f"delete only records below offset {stable_offset}, or wait for the transaction to "
                    "complete (see `logcluster txn ls`)"
                ),
                last_stable_offset=stable_offset,
            )
        probe("broker.records.deleted")
        if replica.is_tiered:
            replica.hide_below(offset)
            if self.tier is not None:
                self.tier.check()
        else:
            replica.log.advance_log_start(offset)
            self.announce_log_start()
        return replica.start_offset

    def announce_log_start(self) -> None:
        """Send the new log start offset to the followers."""
        for subscription in self.subscriptions.values():
            subscription.on_append()

    async def when_start_committed(self, timeout_ms: int = START_COMMIT_TIMEOUT_MS) -> None:
        """Wait until the deletions so far are in the metadata. Returns at once unless the partition is tiered.

        Raises:
            Disconnected, RequestTimedOut: the deletion may or may not last.
        """
        replica = self.replica
        # ablation tiering-deletion-committed: 0
        offset = replica.hidden_offset
        signal = self._deletion_progress = self._deletion_progress or Signal()
        await signal.until(lambda: self.is_over or replica.remote.start_offset >= offset, timeout_ms)
        if replica.remote.start_offset < offset:
            error = Disconnected if self.is_over else RequestTimedOut
            raise error("the controller has not committed the new start offset of the partition")

    async def replicate_deletion(self, offset: int) -> None:
        """Wait until no follower can serve the records below `offset` again, which this replica has deleted.

        Raises:
            Disconnected, RequestTimedOut: the deletion may or may not last.
        """
        state = self.state
        if offset > state.deleted_offset:
            state.deleted_offset = offset
            for subscription in self.subscriptions.values():
                subscription.on_deletion()
        # A replica that is elected later has the start of a tiered partition from the metadata.
        lacking = partial(state.replicas_lacking_deletion, offset, includes_eligible=not self.replica.is_tiered)
        signal = self._deletion_progress = self._deletion_progress or Signal()
        await signal.until(lambda: self.is_over or not lacking(), DELETION_TIMEOUT_MS)
        if self.is_over:
            raise Disconnected("the leader changed before the deletion was replicated")
        if broker_ids := lacking():
            raise RequestTimedOut(
                f"the records are deleted on the leader, but not yet on broker {', '.join(map(str, broker_ids))}",
                hint="they can return after a failover; repeat the deletion when the replicas are in sync",
            )

    def on_remote_log(self) -> None:
        """See `Role`."""
        self._wake_deletions()

    def _wake_deletions(self) -> None:
        if self._deletion_progress is not None:
            self._deletion_progress.notify()

    # -- committing ----------------------------------------------------------------------------------------------

    def when_committed(self, next_offset: int, deadline_ms: int, notify: Notify) -> bool:
        """Call `notify` when the high watermark reaches `next_offset`. If it already has, only return False.

        Args:
            deadline_ms: on the monotonic clock.
            notify: receives None, or an indefinite error: `RequestTimedOut`, `NotEnoughReplicasAfterAppend`,
                `Disconnected` (the leader changed) or `StorageFailure`. The record stays in the log.
        """
        if next_offset <= self.replica.high_watermark:
            return False
        if not self.waiters.queue:
            self._host.watch_waiters(self)
        self.waiters.add(next_offset, deadline_ms, notify)
        return True

    def expire_waiters(self, now_ms: int) -> bool:
        """Fail the requests whose deadline has passed. Returns whether any are still waiting."""
        return self.waiters.expire(now_ms, topic=self.replica.topic, partition=self.replica.index)

    def _on_high_watermark(self) -> None:
        """Publish a new high watermark, and complete the requests below it in offset order."""
        high_watermark = self.state.high_watermark
        self.replica.commit_to(high_watermark)
        self.waiters.complete_to(high_watermark)
        for subscription in self.subscriptions.values():
            subscription.on_high_watermark()
        for machine in self.machines:
            machine.on_high_watermark(high_watermark)

    def _fail_waiters_if_under_min_isr(self) -> None:
        """Fail the waiting requests if too few replicas are in sync, because nothing can be committed then."""
        # ablation min-insync-replicas: False
        if self.state.is_under_min and len(self.waiters):
            probe("produce.not_enough_replicas_after_append")
            # ablation indefinite-after-append: self.waiters.fail_all(NotLeaderOrFollower())
            self.waiters.fail_all(NotEnoughReplicasAfterAppend(in_sync_replicas=self.state.in_sync_replicas))

    def recheck(self, now_ms: int) -> None:
        """Recompute the high watermark after time has passed or a setting has changed."""
        if self.state.recheck(now_ms):
            self._on_high_watermark()

    def on_flushed(self) -> None:
        """Count the newly flushed records as this replica's progress, with `flush.mode=sync`."""
        replica = self.replica
        if replica.is_synced_before_report and self.state.on_local_report(
            replica.log.flushed_offset, replica.clock.monotonic_ms()
        ):
            self._on_high_watermark()

    def on_config(self) -> None:
        """Apply changes of `min.insync.replicas` and `flush.mode`."""
        state, now_ms = self.state, self.replica.clock.monotonic_ms()
        state.min_in_sync_replicas = self.replica.config.min_insync_replicas
        if state.on_local_report(self.replica.reported_offset, now_ms) or state.recheck(now_ms):
            self._on_high_watermark()
        self._fail_waiters_if_under_min_isr()

    def on_isr_committed(self) -> None:
        """Act on an in-sync set that the controller has confirmed, and that `state` has already applied."""
        if self.state.high_watermark > self.replica.high_watermark:
            self._on_high_watermark()
        self._wake_deletions()
        self._fail_waiters_if_under_min_isr()

    # -- followers -----------------------------------------------------------------------------------------------

    def on_replica_report(
        self,
        follower_id: int,
        broker_epoch: int,
        reported_offset: int,
        log_end_offset: int,
        log_start_offset: int,
        now_ms: int | None = None,
    ) -> None:
        """Record a follower's progress, which may advance the high watermark or expand the in-sync set."""
        state = self.state
        if now_ms is None:
            now_ms = self.replica.clock.monotonic_ms()
        if state.on_replica_report(
            follower_id, broker_epoch, reported_offset, log_end_offset, log_start_offset, now_ms
        ):
            self._on_high_watermark()
        if state.has_out_of_sync_replicas and state.can_expand_isr():
            self._host.request_isr_change(self)

    def on_replica_deleted(self, follower_id: int, offset: int) -> None:
        """A follower has confirmed a deletion."""
        self.state.on_replica_deleted(follower_id, offset)
        self._wake_deletions()
        if self.state.has_out_of_sync_replicas and self.state.can_expand_isr():
            self._host.request_isr_change(self)

    def on_replica_disk_space(self, follower_id: int, room: DiskSpaceLevel) -> None:
        """Record the free disk space that a follower has reported."""
        state, is_internal = self.state, self.replica.is_internal
        room = room.for_topic(is_internal=is_internal)
        if not is_internal or room is not DiskSpaceLevel.PLENTY or state.has_follower_low_on_space():
            state.on_replica_disk_space(follower_id, room)
            self._host.request_isr_change(self)

    def on_held_back(self) -> None:
        """A follower accepts no data although there is more, so it may have to leave the in-sync set."""
        self._host.request_isr_change(self)

    def on_replica_unsubscribed(self, follower_id: int) -> None:
        """A follower's subscription has ended."""
        self.state.on_replica_unsubscribed(follower_id, self.replica.clock.monotonic_ms())

    # -- self-check ----------------------------------------------------------------------------------------------

    def check(self) -> None:
        """See `Role`."""
        self.state.check()

    def describe(self) -> str:
        """Return one line for the simulator's transcripts."""
        return self.state.describe()
