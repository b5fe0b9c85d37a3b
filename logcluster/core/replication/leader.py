"""The leader of a partition: when its high watermark advances, and when its ISR changes.

A record is committed when the high watermark passes it. Only then is a write with `acks=all` acknowledged, and only
then can consumers read the record. The high watermark is the lowest *reported offset* of the leader, the *maximal
ISR*, and any caught-up replica that is about to join. It advances only while the committed ISR has its minimum size,
never decreases, and never passes the log end offset. Every replica that a clean election can choose therefore has
every committed record.

A replica's reported offset is its flushed offset with `flush.mode=sync`, and its log end offset with `async`. This
module treats both alike, also when it decides which replicas may join the ISR.

Only the controller changes the ISR. The leader proposes one change at a time, and cannot know when it takes effect. The
maximal ISR is therefore the committed ISR plus the proposed additions, and a replica that is proposed for removal still
counts. A pending change can only make the commit condition stricter.

If a proposal has an unknown outcome and its retry is rejected, the first request may still arrive late and be applied.
The replicas that it adds stay in the maximal ISR until the partition epoch increases, because the controller then
rejects that request. A `SETTLE` proposal increases it.

Related modules: `broker.replication.leadership` carries out the decisions, and `follower` is the other role. Sources:
KIP-497, KIP-841, KIP-903, KIP-966; kafka/cluster/Partition.scala and Replica.scala (behavior only).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.in_sync import (
    AlterReaction,
    IsrProposal,
    LeaderSettings,
    ProposalKind,
    ReplicaProgress,
)
from logcluster.model.disk_space_level import DiskSpaceLevel, disk_full
from logcluster.model.errors import (
    IneligibleReplica,
    LogClusterError,
    NotController,
    NotEnoughReplicas,
    OffsetNotAvailable,
    OverloadedError,
    UnavailableError,
)
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe

PROPOSAL_BACKOFF_MS: Final = 200
"""The pause after the controller rejects a member, so that stale broker metadata does not cause a busy loop."""
_RETRIABLE_ERRORS: Final = (NotController, OverloadedError, UnavailableError)
"""Definite errors that depend on which controller was asked, or when, and not on the epochs in the request."""


class LeaderState:
    """The leader role of one partition in one leader epoch.

    Args:
        registration: the committed state of the partition, which names this broker as leader.
        log_end_offset: the log end offset at the election, which is the start offset of this leader epoch.
        reported_offset: the leader's own reported offset.
        high_watermark: the value that this replica knew before the election, which does not raise it.
    """

    __slots__ = (
        "_active_epochs",
        "_backoff_until_ms",
        "_has_follower_low_on_space",
        "_has_unknown_outcome",
        "_impaired",
        "_is_frozen_by_response",
        "_maximal_isr_remotes",
        "_out_of_sync_remotes",
        "_pending",
        "_possibly_added",
        "_remotes",
        "committing_replicas",
        "deleted_offset",
        "epoch_start_offset",
        "has_full_member",
        "has_out_of_sync_replicas",
        "high_watermark",
        "in_sync_replicas",
        "is_recovering",
        "leader_epoch",
        "local_broker_epoch",
        "local_broker_id",
        "log_end_offset",
        "min_in_sync_replicas",
        "move",
        "partition_epoch",
        "replica_lag_time_ms_max",
        "replicas",
        "replication_factor",
        "reported_offset",
    )

    def __init__(
        self,
        registration: PartitionRegistration,
        settings: LeaderSettings,
        *,
        log_end_offset: int,
        reported_offset: int,
        high_watermark: int,
        now_ms: int,
    ) -> None:
        self.local_broker_id = settings.local_broker_id
        self.local_broker_epoch = settings.local_broker_epoch
        self.leader_epoch = registration.leader_epoch
        self.partition_epoch = registration.partition_epoch
        self.is_recovering = registration.is_recovering
        self.replicas = registration.replicas
        self.move = registration.move
        self.replication_factor = registration.replication_factor
        """The replicas that a move is adding do not count, so that writes continue while they catch up."""
        self.in_sync_replicas = registration.in_sync_replicas
        self.committing_replicas = registration.in_sync_replicas
        """The ISR at the last advance of the high watermark. The current ISR may have changed in the same turn."""
        self.epoch_start_offset = log_end_offset
        self.log_end_offset = log_end_offset
        self.reported_offset = reported_offset
        self.high_watermark = min(high_watermark, log_end_offset)
        self.deleted_offset = 0
        """The offset of the latest DeleteRecords in this leader epoch. A replica must confirm it to join the ISR."""
        self.min_in_sync_replicas = settings.min_in_sync_replicas
        self.replica_lag_time_ms_max = settings.replica_lag_time_ms_max
        self._active_epochs = settings.active_broker_epochs
        self._impaired = settings.impaired
        self._pending: IsrProposal | None = None
        self._has_unknown_outcome = False
        """Whether an earlier request with the pending proposal may still be applied."""
        self._possibly_added: tuple[int, ...] = ()
        """The replicas that a delayed request could still add to the ISR."""
        self._is_frozen_by_response = False
        """Whether the controller has reported eligible replicas, in a change that the metadata does not show yet."""
        self._backoff_until_ms = 0
        self._remotes: dict[int, ReplicaProgress] = {}
        self._maximal_isr_remotes: tuple[ReplicaProgress, ...] = ()
        self._out_of_sync_remotes: tuple[ReplicaProgress, ...] = ()
        self.has_out_of_sync_replicas = False
        """Whether any replica is outside the maximal ISR."""
        self._has_follower_low_on_space = False
        self.has_full_member = False
        """Whether a follower in the maximal ISR has a full disk. It must leave the ISR after the next append."""
        self._set_replicas(self.replicas, now_ms)

    # -- queries -------------------------------------------------------------------------------------------------

    @property
    def remotes(self) -> Mapping[int, ReplicaProgress]:
        """The progress of each follower by broker ID, in assignment order."""
        return self._remotes

    @property
    def pending(self) -> IsrProposal | None:
        """The ISR change in flight. The same object is resent until its outcome is known."""
        return self._pending

    @property
    def maximal_in_sync_replicas(self) -> tuple[int, ...]:
        """Every broker that is, or may already be, in the committed ISR (KIP-497)."""
        return (self.local_broker_id, *(remote.broker_id for remote in self._maximal_isr_remotes))

    @property
    def effective_min_in_sync_replicas(self) -> int:
        """`min.insync.replicas`, but never more than the replication factor."""
        return min(self.min_in_sync_replicas, self.replication_factor)

    @property
    def is_under_min(self) -> bool:
        """Whether the committed ISR is too small for the high watermark to advance."""
        size = len(self.in_sync_replicas)
        return size < self.min_in_sync_replicas and size < self.replication_factor

    def check_can_commit(self) -> None:
        """Reject an append with `acks=all` that could not be committed now, before anything is written.

        Raises:
            NotEnoughReplicas: the ISR is below its minimum size.
            DiskFull: the ISR would be large enough, if it were not for followers with a full disk.
        """
        full = [remote.broker_id for remote in self._remotes.values() if remote.disk_space is DiskSpaceLevel.NONE]
        writable = [member for member in self.in_sync_replicas if member not in full]
        if len(writable) < self.effective_min_in_sync_replicas <= len({*self.in_sync_replicas, *full}):
            probe("replication.append.refused_for_full_followers")
            raise disk_full(full)
        if self.is_under_min:
            probe("replication.append.refused_under_min")
            raise NotEnoughReplicas(
                in_sync_replicas=self.in_sync_replicas, min_in_sync_replicas=self.effective_min_in_sync_replicas
            )

    def check_members_not_full(self) -> None:
        """Raise `DiskFull` if fewer ISR members have disk space than a commit needs."""
        full = [remote.broker_id for remote in self._maximal_isr_remotes if remote.disk_space >= DiskSpaceLevel.FULL]
        if full and len(self.in_sync_replicas) - len(full) < self.effective_min_in_sync_replicas:
            raise disk_full(full)

    def has_isr_member_low_on_space(self) -> bool:
        """Whether the disk of a follower in the maximal ISR is full, or nearly full."""
        return any(remote.disk_space is not DiskSpaceLevel.PLENTY for remote in self._maximal_isr_remotes)

    def has_follower_low_on_space(self) -> bool:
        """Whether any follower, in sync or not, is low on disk space."""
        return self._has_follower_low_on_space

    def has_successor_with_space(self) -> bool:
        """Whether an in-sync follower has the disk space to take over as leader."""
        return any(
            remote.disk_space < DiskSpaceLevel.FULL
            and remote.is_subscribed
            and remote.broker_id in self.in_sync_replicas
            for remote in self._remotes.values()
        )

    def copy_throttle(self, broker_id: int) -> int | None:
        """The bytes per second (0: unlimited) at which a move copies the log to a replica; None if none does."""
        move = self.move
        if move is None or broker_id not in move.adding or broker_id in self.maximal_in_sync_replicas:
            return None
        return move.throttle_bytes_per_second

    def latest_offset(self) -> int:
        """Return the high watermark, provided that it is not below one that an earlier leader has returned.

        Raises:
            OffsetNotAvailable: the high watermark has not reached the start of this leader epoch.
        """
        # ablation latest-offset-of-own-epoch: False
        if self.high_watermark < self.epoch_start_offset:
            probe("replication.leader.offset_not_available")
            raise OffsetNotAvailable(high_watermark=self.high_watermark, epoch_start_offset=self.epoch_start_offset)
        return self.high_watermark

    @property
    def electable_followers(self) -> list[int]:
        """The followers that a clean election can choose. Below the minimum ISR, any may be eligible."""
        return list(self._remotes) if self.is_under_min else [remote.broker_id for remote in self._maximal_isr_remotes]

    @property
    def is_followed(self) -> bool:
        """Whether every electable follower has subscribed in this epoch, and so has truncated its divergent records."""
        return all(self._remotes[broker_id].broker_epoch is not None for broker_id in self.electable_followers)

    def replicas_lacking_deletion(self, offset: int, *, includes_eligible: bool = True) -> list[int]:
        """The followers that could lead or serve readers, and have not confirmed a deletion.

        Below the minimum ISR, any replica may be eligible for election.
        """
        remotes = self._remotes.values() if includes_eligible and self.is_under_min else self._maximal_isr_remotes
        return [remote.broker_id for remote in remotes if remote.deleted_offset < offset]

    # -- progress ------------------------------------------------------------------------------------------------

    def on_append(self, log_end_offset: int, now_ms: int) -> None:
        """Record an append to the leader's log. Followers at the previous log end offset were caught up until now."""
        before = self.log_end_offset
        if log_end_offset < before:
            raise InvariantViolation("a leader's log must never shrink", before=before, after=log_end_offset)
        for remote in self._remotes.values():
            if remote.reported_offset >= before and remote.is_subscribed:
                remote.last_caught_up_ms = now_ms
                remote.target_offset = log_end_offset
                remote.target_ms = now_ms
        self.log_end_offset = log_end_offset

    def on_local_report(self, reported_offset: int, now_ms: int) -> bool:
        """Update the leader's own reported offset. Return whether the high watermark advanced."""
        if reported_offset <= self.reported_offset:
            return False
        if reported_offset > self.log_end_offset:
            raise InvariantViolation(
                "the reported offset must not exceed the log end offset",
                reported_offset=reported_offset,
                log_end_offset=self.log_end_offset,
            )
        self.reported_offset = reported_offset
        return self._maybe_advance_high_watermark(now_ms)

    def on_replica_report(
        self,
        broker_id: int,
        broker_epoch: int,
        reported_offset: int,
        log_end_offset: int,
        log_start_offset: int,
        now_ms: int,
    ) -> bool:
        """Update a follower's progress from its report. Return whether the high watermark advanced.

        The reports of one broker process arrive in order, and their offsets decrease only after a new subscription
        (`reset_replica`). A report is ignored if its broker epoch is stale, or if the broker is not a replica.
        """
        remote = self._remotes.get(broker_id)
        if remote is None or (remote.broker_epoch is not None and broker_epoch < remote.broker_epoch):
            probe("replication.report.ignored")
            return False
        leader_end_offset = self.log_end_offset
        remote.is_subscribed = True
        if reported_offset > leader_end_offset:
            raise InvariantViolation(
                "a follower must not report more than its leader has",
                broker_id=broker_id,
                reported_offset=reported_offset,
                log_end_offset=leader_end_offset,
            )
        remote.broker_epoch = broker_epoch
        # ablation progress-per-process: first reported_offset = max(remote.reported_offset, reported_offset)
        remote.reported_offset = reported_offset
        remote.log_end_offset = log_end_offset
        remote.log_start_offset = log_start_offset
        if reported_offset >= leader_end_offset:
            remote.last_caught_up_ms = now_ms
            remote.target_offset = leader_end_offset
            remote.target_ms = now_ms
        elif reported_offset >= remote.target_offset:
            remote.last_caught_up_ms = remote.target_ms
            remote.target_offset = leader_end_offset
            remote.target_ms = now_ms
        if reported_offset <= self.high_watermark:
            return False
        return self._maybe_advance_high_watermark(now_ms)

    def reset_replica(self, broker_id: int, *, broker_epoch: int) -> None:
        """Discard a follower's progress when it subscribes, because it may have restarted or truncated its log."""
        remote = self._remotes.get(broker_id)
        if remote is None or (remote.broker_epoch is not None and broker_epoch < remote.broker_epoch):
            return
        if remote.reported_offset:
            probe("replication.follower.subscribed_again")
        remote.broker_epoch = broker_epoch
        # ablation progress-per-process: skip
        remote.reported_offset = 0
        remote.log_end_offset = 0
        remote.deleted_offset = 0

    def on_replica_deleted(self, broker_id: int, offset: int) -> None:
        """Record that a follower has durably deleted the records below `offset`."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.deleted_offset = max(remote.deleted_offset, offset)

    def on_replica_unsubscribed(self, broker_id: int, now_ms: int) -> None:
        """Record the end of a subscription. The follower's reported offset still counts, but its lag time starts."""
        remote = self._remotes.get(broker_id)
        if remote is None:
            return
        if remote.is_subscribed and remote.reported_offset >= self.log_end_offset:
            remote.last_caught_up_ms = now_ms
        if remote.is_subscribed:
            probe("replication.follower.gone")
        remote.is_subscribed = False

    def on_replica_disk_space(self, broker_id: int, disk_space: DiskSpaceLevel) -> None:
        """Record a follower's disk space level. With a full disk, it stays in sync only until the next append."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.disk_space = disk_space
            self._update_maximal_isr()

    def set_copying(self, broker_id: int, *, is_copying: bool) -> None:
        """Record that a move has started or finished copying the log to a replica."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.is_copying = is_copying

    def recheck(self, now_ms: int) -> bool:
        """Recompute the high watermark after time has passed or a setting has changed. Return whether it advanced."""
        return self._maybe_advance_high_watermark(now_ms)

    def _maybe_advance_high_watermark(self, now_ms: int) -> bool:
        """Advance the high watermark to the lowest reported offset that counts. Return whether it advanced."""
        candidate, high_watermark = self.reported_offset, self.high_watermark
        if candidate <= high_watermark:
            return False
        # ablation high-watermark-covers-isr: ()
        for remote in self._maximal_isr_remotes:
            if remote.reported_offset < candidate:
                candidate = remote.reported_offset
                if candidate <= high_watermark:
                    return False
        # ablation min-insync-replicas, high-watermark-freeze, min-in-sync-freeze: False
        if self.is_under_min or self._is_frozen_by_response:
            probe("replication.high_watermark.frozen_under_min")
            return False
        # ablation min-in-sync-freeze: ()
        for remote in self._out_of_sync_remotes:
            if remote.reported_offset < candidate and self._is_about_to_join(remote, now_ms):
                probe("replication.high_watermark.waits_for_newcomer")
                candidate = remote.reported_offset
                if candidate <= high_watermark:
                    return False
        if self._pending is not None:
            probe("replication.high_watermark.moved_under_maximal_set")
        self.high_watermark = candidate
        self.committing_replicas = self.in_sync_replicas
        return True

    def _is_eligible(self, remote: ReplicaProgress) -> bool:
        """Whether the replica's broker may be in the ISR.

        It must not be fenced or shutting down, and must report with its current broker epoch (KIP-841, KIP-903). An
        impaired broker is eligible only while the ISR is below its minimum size.
        """
        if remote.broker_id in self._impaired and not self.is_under_min:
            return False
        # ablation progress-per-process: remote.broker_epoch is not None and remote.broker_id in self._active_epochs
        return remote.broker_epoch is not None and self._active_epochs.get(remote.broker_id) == remote.broker_epoch

    def _is_caught_up(self, remote: ReplicaProgress, now_ms: int) -> bool:
        """Whether the replica is at the log end offset, or was within `replica_lag_time_ms_max`."""
        if remote.is_subscribed and remote.reported_offset >= self.log_end_offset:
            return True
        if remote.disk_space is DiskSpaceLevel.NONE:
            return False  # it cannot catch up, so the lag time would only delay commits
        caught_up_ms = remote.last_caught_up_ms
        return caught_up_ms is not None and now_ms - caught_up_ms <= self.replica_lag_time_ms_max

    def _is_about_to_join(self, remote: ReplicaProgress, now_ms: int) -> bool:
        """Whether the high watermark waits for this out-of-sync replica.

        A replica must reach the high watermark to join the ISR, which under steady writes it might otherwise never do.
        """
        if remote.is_copying or remote.deleted_offset < self.deleted_offset:
            return False
        return remote.is_subscribed and self._is_eligible(remote) and self._is_caught_up(remote, now_ms)

    def _can_join_isr(self, remote: ReplicaProgress) -> bool:
        """Whether the replica has every committed record, and may be proposed for the ISR.

        The high watermark is not enough: a new leader's can be below its predecessor's, so any record before the start
        of this leader epoch may be committed.
        """
        return (
            # ablation isr-join-caught-up: skip
            remote.reported_offset >= self.high_watermark
            # ablation isr-join-caught-up, isr-join-after-epoch-start: skip
            and remote.reported_offset >= self.epoch_start_offset
            and remote.deleted_offset >= self.deleted_offset
            and remote.is_subscribed
            and not remote.is_copying
            and self._is_eligible(remote)
            and (remote.disk_space is not DiskSpaceLevel.NONE or remote.reported_offset >= self.log_end_offset)
        )

    # -- ISR changes ---------------------------------------------------------------------------------------------

    def propose(self, now_ms: int) -> IsrProposal | None:
        """Return the next ISR change, if one is needed and none is pending.

        Until its outcome is known, the high watermark waits for both the joining and the leaving replicas.
        """
        if self._pending is not None or now_ms < self._backoff_until_ms:
            return None
        if self._possibly_added:
            return self._begin_proposal(ProposalKind.SETTLE, self.in_sync_replicas)
        joining = [remote for remote in self._out_of_sync_remotes if self._can_join_isr(remote)]
        if joining:
            probe("replication.isr.expand_proposed")
            for remote in joining:
                if not self._is_caught_up(remote, now_ms):
                    # Restart its lag time, or the next proposal would remove it again.
                    remote.last_caught_up_ms = now_ms
                    remote.target_offset = self.log_end_offset
                    remote.target_ms = now_ms
            joining_ids = [remote.broker_id for remote in joining]
            return self._begin_proposal(ProposalKind.EXPAND, (*self.in_sync_replicas, *joining_ids))
        staying = [remote.broker_id for remote in self._maximal_isr_remotes if self._is_caught_up(remote, now_ms)]
        if len(staying) < len(self._maximal_isr_remotes):
            probe("replication.isr.shrink_proposed")
            return self._begin_proposal(ProposalKind.SHRINK, (self.local_broker_id, *staying))
        if self.is_recovering:
            probe("replication.isr.recovery_proposed")
            return self._begin_proposal(ProposalKind.RECOVERED, self.in_sync_replicas)
        return None

    def needs_isr_change(self, now_ms: int) -> bool:
        """Whether `propose` may return a change. Cheap enough to call periodically for every partition."""
        if self._pending is not None:
            return False
        if self._possibly_added:
            return True
        for remote in self._maximal_isr_remotes:
            if not self._is_caught_up(remote, now_ms):
                return True
        return self.is_recovering or (self.has_out_of_sync_replicas and self.can_expand_isr())

    def can_expand_isr(self) -> bool:
        """Whether a replica can join the ISR now. Called after each report while a replica is out of sync."""
        return self._pending is None and any(self._can_join_isr(remote) for remote in self._out_of_sync_remotes)

    def _begin_proposal(self, kind: ProposalKind, broker_ids: Sequence[int]) -> IsrProposal:
        members = tuple(
            (broker_id, self._member_epoch(broker_id)) for broker_id in self.replicas if broker_id in broker_ids
        )
        self._pending = IsrProposal(
            kind=kind, leader_epoch=self.leader_epoch, partition_epoch=self.partition_epoch, members=members
        )
        self._has_unknown_outcome = False
        self._update_maximal_isr()
        return self._pending

    def _member_epoch(self, broker_id: int) -> int:
        if broker_id == self.local_broker_id:
            return self.local_broker_epoch
        seen = self._remotes[broker_id].broker_epoch
        return seen if seen is not None else self._active_epochs.get(broker_id, 0)

    def on_alter_success(
        self,
        proposal: IsrProposal,
        *,
        leader_epoch: int,
        partition_epoch: int,
        in_sync_replicas: Sequence[int],
        is_recovering: bool,
        has_eligible_replicas: bool = False,
        now_ms: int,
    ) -> tuple[AlterReaction, bool]:
        """Apply an ISR change that the controller committed.

        A response for another leader epoch or an older partition epoch is stale, and is ignored. Only a newer partition
        epoch rules out the delayed requests of an earlier proposal.

        A response can overtake the metadata that raises `min.insync.replicas`. If it says that replicas outside the ISR
        are electable, nothing is committed until the metadata has caught up with it.

        Returns:
            The caller's next action, and whether the high watermark advanced.
        """
        if proposal is not self._pending or leader_epoch != self.leader_epoch or partition_epoch < self.partition_epoch:
            probe("replication.isr.answer_overtaken")
            return AlterReaction.IGNORED, False
        if self._possibly_added and partition_epoch == self.partition_epoch:
            self._backoff_until_ms = now_ms + PROPOSAL_BACKOFF_MS
        # ablation freeze-by-response: False
        self._is_frozen_by_response = has_eligible_replicas
        self._apply_committed_isr(partition_epoch, in_sync_replicas, is_recovering)
        return AlterReaction.APPLIED, self._maybe_advance_high_watermark(now_ms)

    def on_alter_error(self, proposal: IsrProposal, error: LogClusterError, now_ms: int) -> AlterReaction:
        """Handle the failure of an ISR change, and return the caller's next action.

        - `IneligibleReplica` is the only error that proves that this request was not and will not be applied. The
          leader reverts to the committed ISR. If an earlier attempt had an unknown outcome, it proposes `SETTLE`
          instead, and the joining replicas stay in the maximal ISR.
        - After an unknown outcome, or an error from the wrong or an overloaded controller, the proposal is resent
          unchanged.
        - After any other error, the change stays pending until metadata shows its outcome. Examples are stale epochs,
          and `NewLeaderElected`, which means that the change was applied but another broker leads.
        """
        if proposal is not self._pending:
            return AlterReaction.IGNORED
        if isinstance(error, IneligibleReplica):
            return self._on_ineligible(proposal, now_ms)
        if error.definite and not isinstance(error, _RETRIABLE_ERRORS):
            probe("replication.isr.waits_for_metadata")
            return AlterReaction.WAIT_FOR_METADATA
        probe("replication.isr.proposed_again")
        self._has_unknown_outcome = self._has_unknown_outcome or not error.definite
        return AlterReaction.RETRY

    def _on_ineligible(self, proposal: IsrProposal, now_ms: int) -> AlterReaction:
        probe("replication.isr.join_refused")
        joining = [broker_id for broker_id, _ in proposal.members if broker_id not in self.in_sync_replicas]
        self._backoff_until_ms = now_ms + PROPOSAL_BACKOFF_MS
        # ablation doubt-until-newer-epoch: False
        if joining and self._has_unknown_outcome:
            probe("replication.isr.newcomer_in_doubt")
            self._possibly_added = tuple(joining)
            self._begin_proposal(ProposalKind.SETTLE, self.in_sync_replicas)
            return AlterReaction.SETTLE
        self._pending = None
        self._update_maximal_isr()
        return AlterReaction.ROLLED_BACK

    def on_metadata(self, registration: PartitionRegistration, now_ms: int) -> bool:
        """Apply committed metadata of the same leader epoch. Return whether the high watermark advanced.

        An older partition epoch is ignored. A newer one ends the pending change, which can no longer be applied.
        """
        if registration.partition_epoch < self.partition_epoch:
            return False
        if registration.partition_epoch > self.partition_epoch:
            if self._pending is not None:
                probe("replication.isr.settled_by_metadata")
            self._pending = None
            self._possibly_added = ()
        self._is_frozen_by_response = False
        self.partition_epoch = registration.partition_epoch
        self.in_sync_replicas = registration.in_sync_replicas
        self.is_recovering = registration.is_recovering
        self.replication_factor = registration.replication_factor
        self.move = registration.move
        self._set_replicas(registration.replicas, now_ms)
        return self._maybe_advance_high_watermark(now_ms)

    def _apply_committed_isr(self, partition_epoch: int, in_sync_replicas: Sequence[int], is_recovering: bool) -> None:
        self._pending = None
        if partition_epoch > self.partition_epoch:
            self._possibly_added = ()
        self.partition_epoch = partition_epoch
        self.in_sync_replicas = tuple(in_sync_replicas)
        self.is_recovering = is_recovering
        self._update_maximal_isr()

    def _set_replicas(self, replicas: Sequence[int], now_ms: int) -> None:
        """Update the assignment. A new replica counts as caught up now only if it is in the ISR."""
        self.replicas = tuple(replicas)
        known = self._remotes
        self._remotes = {}
        for broker_id in self.replicas:
            if broker_id == self.local_broker_id:
                continue
            self._remotes[broker_id] = known.get(broker_id) or ReplicaProgress(
                broker_id,
                last_caught_up_ms=now_ms if broker_id in self.in_sync_replicas else None,
                target_offset=self.log_end_offset,
                now_ms=now_ms,
            )
        self._update_maximal_isr()

    def _update_maximal_isr(self) -> None:
        """Recompute the maximal ISR, and the fields that are cached from it."""
        members = dict.fromkeys(self.in_sync_replicas)
        if self._pending is not None:
            # ablation isr-shrink-after-commit: first members = {}
            members.update(dict.fromkeys(broker_id for broker_id, _ in self._pending.members))
        if self._possibly_added:
            members.update(dict.fromkeys(self._possibly_added))
        self._maximal_isr_remotes = tuple(remote for key, remote in self._remotes.items() if key in members)
        self._out_of_sync_remotes = tuple(remote for key, remote in self._remotes.items() if key not in members)
        self.has_out_of_sync_replicas = bool(self._out_of_sync_remotes)
        self._has_follower_low_on_space = any(
            remote.disk_space is not DiskSpaceLevel.PLENTY for remote in self._remotes.values()
        )
        self.has_full_member = any(remote.disk_space is DiskSpaceLevel.NONE for remote in self._maximal_isr_remotes)

    # -- self-check ----------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Check the invariants that hold between calls.

        Raises:
            InvariantViolation: one of them is violated.
        """
        facts = {"state": self.describe()}
        if self.high_watermark > self.log_end_offset:
            raise InvariantViolation("the high watermark must not exceed the log end offset", **facts)
        if self.reported_offset > self.log_end_offset:
            raise InvariantViolation("the reported offset must not exceed the log end offset", **facts)
        if self.epoch_start_offset > self.log_end_offset:
            raise InvariantViolation("the epoch start offset must not exceed the log end offset", **facts)
        if not set(self.in_sync_replicas) & set(self.replicas) <= set(self.maximal_in_sync_replicas):
            raise InvariantViolation("the maximal ISR must contain the committed ISR", **facts)
        if self._pending is not None and self._pending.partition_epoch != self.partition_epoch:
            raise InvariantViolation("a pending ISR change must be based on the committed partition epoch", **facts)
        if self._possibly_added and self._pending is not None and self._pending.kind is not ProposalKind.SETTLE:
            raise InvariantViolation("an unknown outcome must be resolved before the next ISR change", **facts)

    def describe(self) -> str:
        """Describe the state in one line, for transcripts."""
        remotes = " ".join(
            f"{remote.broker_id}:{remote.reported_offset}/{remote.log_end_offset}" for remote in self._remotes.values()
        )
        pending = "" if self._pending is None else f" pending={self._pending.kind.value}:{self._pending.members}"
        possibly_added = f" possibly_added={self._possibly_added}" if self._possibly_added else ""
        return (
            f"leader epoch={self.leader_epoch}/{self.partition_epoch} start={self.epoch_start_offset} "
            f"hw={self.high_watermark} end={self.reported_offset}/{self.log_end_offset} "
            f"isr={self.in_sync_replicas} [{remotes}]{pending}{possibly_added}"
        )
