"""The state and decisions of a partition's leader.

It owns the progress of every remote replica, the committed ISR with at most one change in flight, and the high
watermark.

Invariants: the high watermark never decreases and never passes this log's end. It advances only while the committed ISR
has its minimum size, and only to an offset that every member of the *maximal* ISR has reported. The maximal ISR is the
committed one plus proposed additions, and a replica proposed for removal still counts. A pending change can therefore
only make commits harder.

A replica whose addition was rejected after an unknown outcome is in doubt and stays in the maximal ISR, because a copy
of the proposal may still arrive when the replica is eligible again. Only a newer partition epoch resolves the doubt. A
`SETTLE` proposal creates one.

A report acknowledges that the replica holds everything below an offset. That is the flushed offset with
`flush.mode=sync`, and the log end with `async`. This module treats both alike, and uses the same number to decide which
replicas may join the ISR.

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
"""Pause after the controller refused a member, so that a stale view of the brokers does not become a busy loop."""
_WORTH_RETRYING: Final = (NotController, OverloadedError, UnavailableError)
"""Definite refusals that are about the controller asked or about a moment, not about the epochs in the request."""


class LeaderState:
    """The leader role of one partition in one leader epoch.

    Args:
        registration: the committed state of the partition, which names this broker as leader.
        log_end_offset: this log's end at the election, which is the start of this leader epoch.
        reported_offset: the offset below which this replica's own log counts as held.
        high_watermark: the value that this replica knew before. The election keeps it and never raises it.
    """

    __slots__ = (
        "_active",
        "_backoff_until_ms",
        "_doubtful",
        "_has_unknown_outcome",
        "_impaired",
        "_in_sync_remotes",
        "_is_any_short_of_room",
        "_outsiders",
        "_pending",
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
        """The in-sync replicas when the high watermark last moved; they may change again in the same turn."""
        self.epoch_start_offset = log_end_offset
        self.log_end_offset = log_end_offset
        self.reported_offset = reported_offset
        self.high_watermark = min(high_watermark, log_end_offset)
        self.deleted_offset = 0
        """Of the latest deletion by a client in this leader epoch. A replica must confirm it to join the ISR."""
        self.min_in_sync_replicas = settings.min_in_sync_replicas
        self.replica_lag_time_ms_max = settings.replica_lag_time_ms_max
        self._active = settings.active_broker_epochs
        self._impaired = settings.impaired
        self._pending: IsrProposal | None = None
        self._has_unknown_outcome = False
        self._doubtful: tuple[int, ...] = ()
        self._backoff_until_ms = 0
        self._remotes: dict[int, ReplicaProgress] = {}
        self._in_sync_remotes: tuple[ReplicaProgress, ...] = ()
        self._outsiders: tuple[ReplicaProgress, ...] = ()
        self.has_out_of_sync_replicas = False
        """Whether any replica is outside the maximal in-sync set."""
        self._is_any_short_of_room = False
        self.has_full_member = False
        """Whether some other in-sync replica takes no more data: it has to leave as soon as there is more."""
        self._set_replicas(self.replicas, now_ms)

    # -- reads ---------------------------------------------------------------------------------------------------

    @property
    def remotes(self) -> Mapping[int, ReplicaProgress]:
        """Progress by broker id, in assignment order."""
        return self._remotes

    @property
    def pending(self) -> IsrProposal | None:
        """The change in flight; the same object is sent again until an answer settles it."""
        return self._pending

    @property
    def maximal_in_sync_replicas(self) -> tuple[int, ...]:
        """Every broker that is, or may already be, in the committed set (KIP-497)."""
        return (self.local_broker_id, *(remote.broker_id for remote in self._in_sync_remotes))

    @property
    def effective_min_in_sync_replicas(self) -> int:
        """`min.insync.replicas`, but never more than the replication factor."""
        return min(self.min_in_sync_replicas, self.replication_factor)

    @property
    def is_under_min(self) -> bool:
        """Whether the committed in-sync set is smaller than it must be to commit anything."""
        size = len(self.in_sync_replicas)
        return size < self.min_in_sync_replicas and size < self.replication_factor

    def check_can_commit(self) -> None:
        """Refuse an append with acks=all that could not be committed now.

        Raises:
            NotEnoughReplicas: the in-sync set is below the minimum; nothing was written.
            DiskFull: as many replicas as are missing have no room for the records; nothing was written.
        """
        full = [remote.broker_id for remote in self._remotes.values() if remote.disk_space is DiskSpaceLevel.NONE]
        taking = [member for member in self.in_sync_replicas if member not in full]
        if len(taking) < self.effective_min_in_sync_replicas <= len({*self.in_sync_replicas, *full}):
            probe("replication.append.refused_for_full_followers")
            raise disk_full(full)
        if self.is_under_min:
            probe("replication.append.refused_under_min")
            raise NotEnoughReplicas(
                in_sync_replicas=self.in_sync_replicas, min_in_sync_replicas=self.effective_min_in_sync_replicas
            )

    def check_members_not_full(self) -> None:
        """Raise `DiskFull` if full disks leave fewer members than a commit needs; nothing was written."""
        full = [remote.broker_id for remote in self._in_sync_remotes if remote.disk_space >= DiskSpaceLevel.FULL]
        if full and len(self.in_sync_replicas) - len(full) < self.effective_min_in_sync_replicas:
            raise disk_full(full)

    def has_isr_member_low_on_space(self) -> bool:
        """Whether the disk of a follower that commits wait for is full, or nearly so."""
        return any(remote.disk_space is not DiskSpaceLevel.PLENTY for remote in self._in_sync_remotes)

    def has_follower_low_on_space(self) -> bool:
        """Whether a follower's disk is short of space, whether it is in sync or not."""
        return self._is_any_short_of_room

    def has_successor_with_space(self) -> bool:
        """Could another in-sync replica lead and take what this one has no room for?"""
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
        """The high watermark, once this epoch has proved that it is not behind what readers saw before.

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
        return list(self._remotes) if self.is_under_min else [remote.broker_id for remote in self._in_sync_remotes]

    @property
    def is_followed(self) -> bool:
        """Whether every electable follower has subscribed in this epoch, and so has cut off what this log lacks."""
        return all(self._remotes[broker_id].broker_epoch is not None for broker_id in self.electable_followers)

    def replicas_lacking_deletion(self, offset: int, *, includes_eligible: bool = True) -> list[int]:
        """The followers that could lead or serve readers, and have not confirmed a deletion.

        Below the minimum ISR, any replica may be eligible for election.
        """
        remotes = self._remotes.values() if includes_eligible and self.is_under_min else self._in_sync_remotes
        return [remote.broker_id for remote in remotes if remote.deleted_offset < offset]

    # -- progress ------------------------------------------------------------------------------------------------

    def on_append(self, log_end_offset: int, now_ms: int) -> None:
        """This log grew to `log_end_offset`; replicas that held everything were caught up until now."""
        before = self.log_end_offset
        if log_end_offset < before:
            raise InvariantViolation("a leader's log must never shrink", before=before, after=log_end_offset)
        for remote in self._remotes.values():
            if remote.reported_offset >= before and remote.is_subscribed:
                remote.last_caught_up_ms = now_ms
                remote.mark_offset = log_end_offset
                remote.mark_ms = now_ms
        self.log_end_offset = log_end_offset

    def on_local_report(self, reported_offset: int, now_ms: int) -> bool:
        """This broker holds everything below `reported_offset`; returns whether the high watermark moved."""
        if reported_offset <= self.reported_offset:
            return False
        if reported_offset > self.log_end_offset:
            raise InvariantViolation(
                "the reported offset must not exceed the log end offset",
                reported_offset=reported_offset,
                log_end_offset=self.log_end_offset,
            )
        self.reported_offset = reported_offset
        return self._advance(now_ms)

    def on_replica_report(
        self,
        broker_id: int,
        broker_epoch: int,
        reported_offset: int,
        log_end_offset: int,
        log_start_offset: int,
        now_ms: int,
    ) -> bool:
        """A follower of this leader epoch reported; returns whether the high watermark moved.

        Reports of one process arrive in order and may go back only after a new subscription (`reset_replica`). A report
        of an older process than the one heard last, or of a broker that is no replica, changes nothing.
        """
        remote = self._remotes.get(broker_id)
        if remote is None or (remote.broker_epoch is not None and broker_epoch < remote.broker_epoch):
            probe("replication.report.ignored")
            return False
        own_end = self.log_end_offset
        remote.is_subscribed = True
        if reported_offset > own_end:
            raise InvariantViolation(
                "a follower must not report more than its leader has",
                broker_id=broker_id,
                reported_offset=reported_offset,
                log_end_offset=own_end,
            )
        remote.broker_epoch = broker_epoch
        # ablation progress-per-process: first reported_offset = max(remote.reported_offset, reported_offset)
        remote.reported_offset = reported_offset
        remote.log_end_offset = log_end_offset
        remote.log_start_offset = log_start_offset
        if reported_offset >= own_end:
            remote.last_caught_up_ms = now_ms
            remote.mark_offset = own_end
            remote.mark_ms = now_ms
        elif reported_offset >= remote.mark_offset:
            remote.last_caught_up_ms = remote.mark_ms
            remote.mark_offset = own_end
            remote.mark_ms = now_ms
        if reported_offset <= self.high_watermark:
            return False
        return self._advance(now_ms)

    def reset_replica(self, broker_id: int, *, broker_epoch: int) -> None:
        """A follower subscribes anew: what an earlier stream or process reported counts no longer."""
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
        """A subscribed follower has confirmed a deletion."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.deleted_offset = max(remote.deleted_offset, offset)

    def on_replica_unsubscribed(self, broker_id: int, now_ms: int) -> None:
        """The subscription of a replica ended: what it holds still counts, but its lag time runs from here on."""
        remote = self._remotes.get(broker_id)
        if remote is None:
            return
        if remote.is_subscribed and remote.reported_offset >= self.log_end_offset:
            remote.last_caught_up_ms = now_ms
        if remote.is_subscribed:
            probe("replication.follower.gone")
        remote.is_subscribed = False

    def on_replica_disk_space(self, broker_id: int, disk_space: DiskSpaceLevel) -> None:
        """A follower said what its disk has room for; one that takes no data is in sync while there is none for it."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.disk_space = disk_space
            self._derive_sets()

    def set_copying(self, broker_id: int, *, is_copying: bool) -> None:
        """A move has started or finished copying the log to a replica."""
        remote = self._remotes.get(broker_id)
        if remote is not None:
            remote.is_copying = is_copying

    def recheck(self, now_ms: int) -> bool:
        """Time passed or a limit changed: advance if a replica is waited for no longer; returns whether it moved."""
        return self._advance(now_ms)

    def _advance(self, now_ms: int) -> bool:
        candidate, high_watermark = self.reported_offset, self.high_watermark
        if candidate <= high_watermark:
            return False
        # ablation high-watermark-covers-isr: ()
        for remote in self._in_sync_remotes:
            if remote.reported_offset < candidate:
                candidate = remote.reported_offset
                if candidate <= high_watermark:
                    return False
        # ablation min-insync-replicas, high-watermark-freeze, min-in-sync-freeze: False
        if len(self.in_sync_replicas) < self.min_in_sync_replicas and self.is_under_min:
            probe("replication.high_watermark.frozen_under_min")
            return False
        # ablation min-in-sync-freeze: ()
        for remote in self._outsiders:
            if remote.reported_offset < candidate and self._is_waited_for(remote, now_ms):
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
        """Not fenced, not shutting down, and the process that reports is the registered one (KIP-841, KIP-903)."""
        if remote.broker_id in self._impaired and not self.is_under_min:
            return False
        # ablation progress-per-process: remote.broker_epoch is not None and remote.broker_id in self._active
        return remote.broker_epoch is not None and self._active.get(remote.broker_id) == remote.broker_epoch

    def _is_in_time(self, remote: ReplicaProgress, now_ms: int) -> bool:
        if remote.is_subscribed and remote.reported_offset >= self.log_end_offset:
            return True
        if remote.disk_space is DiskSpaceLevel.NONE:
            return False
        caught_up_ms = remote.last_caught_up_ms
        return caught_up_ms is not None and now_ms - caught_up_ms <= self.replica_lag_time_ms_max

    def _is_waited_for(self, remote: ReplicaProgress, now_ms: int) -> bool:
        """A newcomer that is about to join is waited for, so that it is not chased for ever by a moving watermark."""
        if remote.is_copying or remote.deleted_offset < self.deleted_offset:
            return False
        return remote.is_subscribed and self._is_eligible(remote) and self._is_in_time(remote, now_ms)

    def _may_join(self, remote: ReplicaProgress) -> bool:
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

    # -- the in-sync set -----------------------------------------------------------------------------------------

    def propose(self, now_ms: int) -> IsrProposal | None:
        """Begin the next change of the in-sync set, if one is due and none is in flight.

        From here to the answer the maximal set counts: newcomers already, leavers still.
        """
        if self._pending is not None or now_ms < self._backoff_until_ms:
            return None
        if self._doubtful:
            return self._begin(ProposalKind.SETTLE, self.in_sync_replicas)
        joining = [remote for remote in self._outsiders if self._may_join(remote)]
        if joining:
            probe("replication.isr.expand_proposed")
            for remote in joining:
                if not self._is_in_time(remote, now_ms):  # it gets the lag time to catch up, or it would be out at once
                    remote.last_caught_up_ms, remote.mark_offset, remote.mark_ms = now_ms, self.log_end_offset, now_ms
            return self._begin(ProposalKind.EXPAND, (*self.in_sync_replicas, *(remote.broker_id for remote in joining)))
        staying = [remote.broker_id for remote in self._in_sync_remotes if self._is_in_time(remote, now_ms)]
        if len(staying) < len(self._in_sync_remotes):
            probe("replication.isr.shrink_proposed")
            return self._begin(ProposalKind.SHRINK, (self.local_broker_id, *staying))
        if self.is_recovering:
            probe("replication.isr.recovery_proposed")
            return self._begin(ProposalKind.RECOVERED, self.in_sync_replicas)
        return None

    def needs_isr_change(self, now_ms: int) -> bool:
        """Whether `propose` may find something to change; cheap, for the periodic check of all led partitions."""
        if self._pending is not None:
            return False
        if self._doubtful:
            return True
        for remote in self._in_sync_remotes:
            if not self._is_in_time(remote, now_ms):
                return True
        return self.is_recovering or (self.has_out_of_sync_replicas and self.can_expand_isr())

    def can_expand_isr(self) -> bool:
        """Whether `propose` would expand now; asked after each report of an outsider."""
        return self._pending is None and any(self._may_join(remote) for remote in self._outsiders)

    def _begin(self, kind: ProposalKind, broker_ids: Sequence[int]) -> IsrProposal:
        members = tuple(
            (broker_id, self._member_epoch(broker_id)) for broker_id in self.replicas if broker_id in broker_ids
        )
        self._pending = IsrProposal(
            kind=kind, leader_epoch=self.leader_epoch, partition_epoch=self.partition_epoch, members=members
        )
        self._has_unknown_outcome = False
        self._derive_sets()
        return self._pending

    def _member_epoch(self, broker_id: int) -> int:
        if broker_id == self.local_broker_id:
            return self.local_broker_epoch
        seen = self._remotes[broker_id].broker_epoch
        return seen if seen is not None else self._active.get(broker_id, 0)

    def on_alter_success(
        self,
        proposal: IsrProposal,
        *,
        leader_epoch: int,
        partition_epoch: int,
        in_sync_replicas: Sequence[int],
        is_recovering: bool,
        now_ms: int,
    ) -> tuple[AlterReaction, bool]:
        """The controller committed a change; returns the reaction and whether the high watermark moved.

        An answer of another leader epoch, or of an older partition epoch, says nothing about now. One without a newer
        partition epoch leaves a doubt as it is.
        """
        if proposal is not self._pending or leader_epoch != self.leader_epoch or partition_epoch < self.partition_epoch:
            probe("replication.isr.answer_overtaken")
            return AlterReaction.IGNORED, False
        if self._doubtful and partition_epoch == self.partition_epoch:
            self._backoff_until_ms = now_ms + PROPOSAL_BACKOFF_MS
        self._commit(partition_epoch, in_sync_replicas, is_recovering)
        return AlterReaction.APPLIED, self._advance(now_ms)

    def on_alter_error(self, proposal: IsrProposal, error: LogClusterError, now_ms: int) -> AlterReaction:
        """The controller refused a change, or nobody knows.

        Only `IneligibleReplica` proves that the copy it answers was not and will not be applied. If that copy is the
        only one, it allows to fall back to the committed set; after an unknown outcome it proves nothing about earlier
        copies, so the newcomers stay in doubt and the committed set is proposed (`SETTLE`). After other definite errors
        the change stays in flight until metadata tells (stale epochs, or `NewLeaderElected`: applied, but another
        leads), or is sent again (the wrong or an overloaded controller). An unknown outcome is asked again, unchanged.
        """
        if proposal is not self._pending:
            return AlterReaction.IGNORED
        if isinstance(error, IneligibleReplica):
            return self._on_ineligible(proposal, now_ms)
        if error.definite and not isinstance(error, _WORTH_RETRYING):
            probe("replication.isr.waits_for_metadata")
            return AlterReaction.WAIT_FOR_METADATA
        probe("replication.isr.proposed_again")
        self._has_unknown_outcome = self._has_unknown_outcome or not error.definite
        return AlterReaction.RETRY

    def _on_ineligible(self, proposal: IsrProposal, now_ms: int) -> AlterReaction:
        probe("replication.isr.join_refused")
        newcomers = [broker_id for broker_id, _ in proposal.members if broker_id not in self.in_sync_replicas]
        self._backoff_until_ms = now_ms + PROPOSAL_BACKOFF_MS
        # ablation doubt-until-newer-epoch: False
        if newcomers and self._has_unknown_outcome:
            probe("replication.isr.newcomer_in_doubt")
            self._doubtful = tuple(newcomers)
            self._begin(ProposalKind.SETTLE, self.in_sync_replicas)
            return AlterReaction.SETTLE
        self._pending = None
        self._derive_sets()
        return AlterReaction.ROLLED_BACK

    def on_metadata(self, registration: PartitionRegistration, now_ms: int) -> bool:
        """Committed metadata of the same leader epoch; an older partition epoch is ignored.

        Returns whether the high watermark moved.
        """
        if registration.partition_epoch < self.partition_epoch:
            return False
        if registration.partition_epoch > self.partition_epoch:
            if self._pending is not None:
                probe("replication.isr.settled_by_metadata")
            self._pending = None
            self._doubtful = ()
        self.partition_epoch = registration.partition_epoch
        self.in_sync_replicas = registration.in_sync_replicas
        self.is_recovering = registration.is_recovering
        self.replication_factor = registration.replication_factor
        self.move = registration.move
        self._set_replicas(registration.replicas, now_ms)
        return self._advance(now_ms)

    def _commit(self, partition_epoch: int, in_sync_replicas: Sequence[int], is_recovering: bool) -> None:
        self._pending = None
        if partition_epoch > self.partition_epoch:
            self._doubtful = ()
        self.partition_epoch = partition_epoch
        self.in_sync_replicas = tuple(in_sync_replicas)
        self.is_recovering = is_recovering
        self._derive_sets()

    def _set_replicas(self, replicas: Sequence[int], now_ms: int) -> None:
        """Members of the in-sync set get the benefit of the doubt from now on; others must first catch up."""
        self.replicas = tuple(replicas)
        known = self._remotes
        self._remotes = {}
        for broker_id in self.replicas:
            if broker_id == self.local_broker_id:
                continue
            self._remotes[broker_id] = known.get(broker_id) or ReplicaProgress(
                broker_id,
                last_caught_up_ms=now_ms if broker_id in self.in_sync_replicas else None,
                mark_offset=self.log_end_offset,
                now_ms=now_ms,
            )
        self._derive_sets()

    def _derive_sets(self) -> None:
        members = dict.fromkeys(self.in_sync_replicas)
        if self._pending is not None:
            # ablation isr-shrink-after-commit: first members = {}
            members.update(dict.fromkeys(broker_id for broker_id, _ in self._pending.members))
        if self._doubtful:
            members.update(dict.fromkeys(self._doubtful))
        self._in_sync_remotes = tuple(remote for key, remote in self._remotes.items() if key in members)
        self._outsiders = tuple(remote for key, remote in self._remotes.items() if key not in members)
        self.has_out_of_sync_replicas = bool(self._outsiders)
        self._is_any_short_of_room = any(
            remote.disk_space is not DiskSpaceLevel.PLENTY for remote in self._remotes.values()
        )
        self.has_full_member = any(remote.disk_space is DiskSpaceLevel.NONE for remote in self._in_sync_remotes)

    # -- self-check ----------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Check everything that must hold between calls.

        Raises:
            InvariantViolation: something does not.
        """
        facts = {"state": self.describe()}
        if self.high_watermark > self.log_end_offset:
            raise InvariantViolation("the high watermark must not exceed the log end offset", **facts)
        if self.reported_offset > self.log_end_offset:
            raise InvariantViolation("the reported offset must not exceed the log end offset", **facts)
        if self.epoch_start_offset > self.log_end_offset:
            raise InvariantViolation("the epoch start offset must not exceed the log end offset", **facts)
        if set(self.maximal_in_sync_replicas) < set(self.in_sync_replicas) & set(self.replicas):
            raise InvariantViolation("the maximal ISR must contain the committed ISR", **facts)
        if self._pending is not None and self._pending.partition_epoch != self.partition_epoch:
            raise InvariantViolation("a pending ISR change must be based on the committed partition epoch", **facts)
        if self._doubtful and self._pending is not None and self._pending.kind is not ProposalKind.SETTLE:
            raise InvariantViolation("an unknown outcome must be resolved before the next ISR change", **facts)

    def describe(self) -> str:
        """One line for transcripts."""
        remotes = " ".join(
            f"{remote.broker_id}:{remote.reported_offset}/{remote.log_end_offset}" for remote in self._remotes.values()
        )
        pending = "" if self._pending is None else f" pending={self._pending.kind.value}:{self._pending.members}"
        doubt = f" doubtful={self._doubtful}" if self._doubtful else ""
        return (
            f"leader epoch={self.leader_epoch}/{self.partition_epoch} start={self.epoch_start_offset} "
            f"hw={self.high_watermark} end={self.reported_offset}/{self.log_end_offset} "
            f"isr={self.in_sync_replicas} [{remotes}]{pending}{doubt}"
        )
