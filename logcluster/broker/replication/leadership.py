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
from typing import Final, NoReturn

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.commit_waiters import CommitWaiters, Notify
from logcluster.broker.replication.ports import (
    Appended,
    AppendGuard,
    FollowerSubscription,
    FullQueue,
    LeaderTier,
    PartitionHost,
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
"""Less than a client waits, so that it learns which replicas are missing."""


class Leadership(Role[int]):
    """This broker's leadership of one partition.

    Raises:
        StorageFailure: the log has failed, and cannot add the leader epoch to its history.
    """

    __slots__ = (
        "_host",
        "_refusing_level",
        "_start_committed",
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
        self, replica: Replica, registration: PartitionRegistration, settings: LeaderSettings, host: PartitionHost
    ) -> None:
        super().__init__(settings.local_broker_id, registration.leader_epoch)
        self._host = host
        self.replica = replica
        # ablation reserve-from-internal-topics: len(DiskSpaceLevel) if replica.is_internal else DiskSpaceLevel.FULL
        self._refusing_level = DiskSpaceLevel.EXHAUSTED if replica.is_internal else DiskSpaceLevel.FULL
        self.is_over = False
        self.waiters = CommitWaiters()
        self.subscriptions: dict[int, FollowerSubscription] = {}
        """By follower id."""
        self.machines: list[StateMachine] = []
        self.guard: AppendGuard | None = None
        self.full_queues: tuple[FullQueue, ...] = ()
        self.is_being_deleted = False
        """A deletion relies on the queue's being empty or unused, so it takes no record and no worker."""
        self.tier: LeaderTier | None = None
        self._start_committed: Signal | None = None
        self.transactions = LedTransactions(self)
        failpoint("replication.lead.before_epoch")
        # Even though nothing is written yet, so that a follower that saw a later epoch finds where to cut.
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

    # -- life ----------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Serve: commit what is replicated already, sync what is not."""
        if self.replica.log.is_dirty:
            self.replica.mark_dirty()
        if len(self.waiters):
            self._host.watch_waiters(self)
        self.recheck(self.replica.clock.monotonic_ms())
        self._refuse_under_min()

    def on_metadata(self, registration: PartitionRegistration) -> None:
        """Committed metadata of the same leader epoch, perhaps with another in-sync set."""
        move = self.state.move
        if self.state.on_metadata(registration, self.replica.clock.monotonic_ms()):
            self._committed()
        self._wake_deletions()
        if self.state.move != move:
            for subscription in self.subscriptions.values():
                subscription.on_move()
        self._refuse_under_min()

    def end(self, successor: Role[int | None], error: LogClusterError | None = None) -> None:
        """Tell everybody who waits.

        The waiters go on to a leadership of a later epoch: their records are still in the log. Under another leader
        they may yet survive, so that their outcome is unknown, and no definite refusal (P9).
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
        """Append a batch that this broker has built. Clients' batches go through `Admission` and `write_all` instead.

        A duplicate returns the position of its original. Nothing is written after any error but `StorageFailure`.

        Raises:
            NotLeaderOrFollower: the leadership is over.
            LogClusterError: see `ProducerStates.check_append`, `check_transaction`, `blocker`, `AppendGuard.reserve`
                and `write_all`.
        """
        replica = self.replica
        if self.is_over:
            raise NotLeaderOrFollower("the leader has changed", topic=replica.topic, partition=replica.index)
        if header.producer_id >= 0:
            if (original := replica.find_duplicate(header)) is not None:
                return original
            self.transactions.check(header)
        if (error := self.blocker(header.size_bytes, acks_all=acks_all)) is not None:
            raise error
        if self.guard is not None:
            self.guard.reserve((batch, header))
        return self.write_all([(batch, header)])[0]

    def blocker(self, size_bytes: int, *, acks_all: bool) -> LogClusterError | None:
        """Return why the partition accepts no writes now, or None after reserving disk space for one.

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
    ) -> list[Appended]:
        """Stamp batches that may be appended, write them together, and offer them to the followers.

        Args:
            markers: the contents of the batches by producer ID, if they end transactions.
            defers_send: more will follow soon, and followers may get both together.

        Raises: as `append`, for the log's own reasons.
        """
        replica, state = self.replica, self.state
        log, clock = replica.log, replica.clock
        base_offset = log.log_end_offset
        wall_ms, now_ms = times or (stamp_ms(clock), clock.monotonic_ms())
        append_time_ms = wall_ms if replica.stamps_append_time else -1
        data, headers = stamp_all(batches, base_offset, self.leader_epoch, append_time_ms)
        try:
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
            appended.append(Appended(first_offset, end_offset, append_time_ms, is_duplicate=False))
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
            self._committed()
        return appended

    def append_restored(self, data: bytes, headers: Sequence[BatchHeader]) -> None:
        """Append checked batches of this leader epoch at their own offsets. Their producers are recorded, not judged.

        Raises: as `append` with `acks_all`, for the log's own reasons.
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
            self._committed()

    def _raise_append_error(self, error: LogClusterError) -> NoReturn:
        """Raise the client's error for a failed append. After `DiskFull` or `CorruptLog`, nothing was written."""
        if isinstance(error, DiskFull):
            self._refuse_full()  # another process has used the reserved space
        if isinstance(error, CorruptLog):
            probe("produce.refused_by_damage_just_found")
            raise NotLeaderOrFollower(
                "the replica's log is damaged", topic=self.replica.topic, partition=self.replica.index
            ) from error
        raise error

    def _reserve_disk_space(self, size_bytes: int) -> None:
        """Account for an append. Raises as `LeaderTier.check_room` and `_refuse_full`."""
        if self.tier is not None:
            self.tier.check_room()
        space = self.replica.space
        # ablation reserve-for-others: False
        if space is not None and space.take(size_bytes) >= self._refusing_level:
            self._refuse_full()

    def check_room_for_state(self) -> None:
        """Refuse what a client would add to an internal topic, while there is still room for deletions and queries.

        Raises:
            DiskFull: this disk, or those of too many followers, are `CRITICAL`.
        """
        # ablation reserve-from-internal-topics: return
        space = self.replica.space
        if space is not None and space.room >= DiskSpaceLevel.CRITICAL:
            raise disk_full([self.leader_id], lacks_inodes=space.lacks_inodes)
        if self.state.has_follower_low_on_space():
            self.state.check_members_not_full()

    def _refuse_full(self) -> NoReturn:
        """There is no room here for the partition's records.

        Raises:
            LeaderNotAvailable: another replica has room, and is about to lead.
            DiskFull: there is nobody else.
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
        """Hide everything below `before_offset` (None: the last stable offset); returns the new log start offset.

        Raises:
            OffsetOutOfRange: beyond the high watermark.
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
        """Tell the followers that the local log starts later."""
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
        signal = self._start_committed = self._start_committed or Signal()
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
        signal = self._start_committed = self._start_committed or Signal()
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
        if self._start_committed is not None:
            self._start_committed.notify()

    # -- committing ----------------------------------------------------------------------------------------------

    def when_committed(self, next_offset: int, deadline_ms: int, notify: Notify) -> bool:
        """Call `notify` when everything below `next_offset` is committed; False, and no call, when it is already.

        Args:
            deadline_ms: on the monotonic clock.
            notify: told None, or an indefinite error: `RequestTimedOut`, `NotEnoughReplicasAfterAppend`,
                `Disconnected` (the leader changed) or `StorageFailure`. The record stays in the log.
        """
        if next_offset <= self.replica.high_watermark:
            return False
        if not self.waiters.queue:
            self._host.watch_waiters(self)
        self.waiters.add(next_offset, deadline_ms, notify)
        return True

    def expire_waiters(self, now_ms: int) -> bool:
        """Fail who waited too long; returns whether anybody still waits."""
        return self.waiters.expire(now_ms, topic=self.replica.topic, partition=self.replica.index)

    def _committed(self) -> None:
        """The high watermark moved: complete who waited for it, in the order of offsets."""
        high_watermark = self.state.high_watermark
        self.replica.commit_to(high_watermark)
        self.waiters.complete_to(high_watermark)
        for subscription in self.subscriptions.values():
            subscription.on_high_watermark()
        for machine in self.machines:
            machine.on_high_watermark(high_watermark)

    def _refuse_under_min(self) -> None:
        """Nothing more is committed while too few replicas are in sync: nobody waits in vain."""
        # ablation min-insync-replicas: False
        if self.state.is_under_min and len(self.waiters):
            probe("produce.not_enough_replicas_after_append")
            # ablation indefinite-after-append: self.waiters.fail_all(NotLeaderOrFollower())
            self.waiters.fail_all(NotEnoughReplicasAfterAppend(in_sync_replicas=self.state.in_sync_replicas))

    def recheck(self, now_ms: int) -> None:
        """Time passed, or a setting changed: a laggard may be waited for no longer."""
        if self.state.recheck(now_ms):
            self._committed()

    def on_flushed(self) -> None:
        """This broker's own copy may count for more."""
        replica = self.replica
        if replica.is_synced_before_report and self.state.on_local_report(
            replica.log.flushed_offset, replica.clock.monotonic_ms()
        ):
            self._committed()

    def on_config(self) -> None:
        """Take over `min.insync.replicas`, and what counts as held."""
        state, now_ms = self.state, self.replica.clock.monotonic_ms()
        state.min_in_sync_replicas = self.replica.config.min_insync_replicas
        if state.on_local_report(self.replica.reported_offset, now_ms) or state.recheck(now_ms):
            self._committed()

    def on_isr_committed(self) -> None:
        """The state took over a committed in-sync set that an answer of the controller told of."""
        if self.state.high_watermark > self.replica.high_watermark:
            self._committed()
        self._wake_deletions()
        self._refuse_under_min()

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
        """A subscribed follower says how far it is."""
        state = self.state
        if now_ms is None:
            now_ms = self.replica.clock.monotonic_ms()
        if state.on_replica_report(
            follower_id, broker_epoch, reported_offset, log_end_offset, log_start_offset, now_ms
        ):
            self._committed()
        if state.has_out_of_sync_replicas and state.can_expand_isr():
            self._host.request_isr_change(self)

    def on_replica_deleted(self, follower_id: int, offset: int) -> None:
        """A follower has confirmed a deletion."""
        self.state.on_replica_deleted(follower_id, offset)
        self._wake_deletions()
        if self.state.has_out_of_sync_replicas and self.state.can_expand_isr():
            self._host.request_isr_change(self)

    def on_replica_disk_space(self, follower_id: int, room: DiskSpaceLevel) -> None:
        """A follower said what its disk has room for."""
        state, is_internal = self.state, self.replica.is_internal
        room = room.for_topic(is_internal=is_internal)
        if not is_internal or room is not DiskSpaceLevel.PLENTY or state.has_follower_low_on_space():
            state.on_replica_disk_space(follower_id, room)
            self._host.request_isr_change(self)

    def on_held_back(self) -> None:
        """A follower takes no data, and there is some: it is not in sync any more."""
        self._host.request_isr_change(self)

    def on_replica_unsubscribed(self, follower_id: int) -> None:
        """The subscription of a follower ended."""
        self.state.on_replica_unsubscribed(follower_id, self.replica.clock.monotonic_ms())

    # -- self-check ----------------------------------------------------------------------------------------------

    def check(self) -> None:
        """See `Role`."""
        self.state.check()

    def describe(self) -> str:
        """For transcripts."""
        return self.state.describe()
