"""Checks partition leaders: one per epoch, epochs never decrease, and a leader has all previously exposed records.

A broker may legally start a leadership late, after it has already been superseded. Its log must contain what *earlier*
epochs exposed. It need not contain what its successors exposed in the meantime, because it cannot commit anything.
"""

from __future__ import annotations

from logcluster.broker.controller.active_term import ActiveTerm
from logcluster.broker.replication.partition import Partition
from logcluster.core.replication.leader import LeaderState
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.view import PartitionKey


class Election:
    """Checks the elections of partition leaders and of the active controller."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._leaders: dict[tuple[PartitionKey, int], tuple[Watch, LeaderState]] = {}
        self._active_controllers: dict[int, Watch] = {}
        self.unclean: dict[PartitionKey, int] = {}
        """Newest leader epoch of each partition that an unclean election began."""

    def on_role(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        """A replica leads or follows in another epoch than before, or has no role any more."""
        epoch = partition.leader_epoch
        if epoch is None:
            return
        copy = seen.copy
        if epoch < copy.role_epoch:
            # Registration is committed after everything an earlier process of this node can have applied, so this
            # holds across restarts too; an emptied disk does not change what the controller says.
            self._context.report(
                "epoch-regression",
                (copy.history.key, watch.node_id),
                f"{copy.history.name} on {watch.name}: the leader epoch went from {copy.role_epoch} to {epoch}",
            )
        copy.role_epoch = epoch
        leader = partition.leader
        if leader is not None and leader is not seen.leader:
            self._on_leader(watch, seen, partition, leader)

    def _on_leader(self, watch: Watch, seen: Seen, partition: Partition, leader: LeaderState) -> None:
        """split-brain: one object ever leads in an epoch, a restarted process never again in its old one (P2).

        committed-record-lost, leader-completeness: the new leader has what earlier epochs exposed (KIP-101, KIP-966).
        """
        history = seen.copy.history
        epoch = leader.leader_epoch
        known = self._leaders.setdefault((history.key, epoch), (watch, leader))
        if known[1] is not leader:
            again = " again" if known[0].node_id == watch.node_id else ""
            self._context.report(
                "split-brain",
                (history.key, epoch),
                f"{history.name}: {watch.name} leads in epoch {epoch}{again}, as {known[0].name} did",
            )
        start_offset = leader.epoch_start_offset
        if self.unclean.get(history.key) == epoch:
            history.begin_anew(start_offset)
        history.start_by_epoch[epoch] = start_offset
        if not history.is_tainted:
            self._check_complete(watch, seen, partition, epoch)

    def _check_complete(self, watch: Watch, seen: Seen, partition: Partition, epoch: int) -> None:
        copy = seen.copy
        history = copy.history
        needed = history.exposed_before(epoch)
        log_end_offset = partition.log.log_end_offset
        subject = (history.key, epoch)
        if log_end_offset < needed:
            self._context.report(
                "committed-record-lost",
                subject,
                f"{history.name}: {watch.name} leads in epoch {epoch} with log end offset {log_end_offset}, but "
                f"{needed} was already exposed: {history.exposed_by_epoch}",
            )
            return
        mismatch = copy.look(log_end_offset)
        if mismatch is not None and mismatch.offset < needed:
            self._context.report(
                "leader-completeness", subject, f"{history.name}: {watch.name} leads in epoch {epoch} and {mismatch}"
            )
        elif copy.held_to < min(needed, history.end_offset) and copy.excuse is None:
            self._context.report(
                "leader-completeness",
                subject,
                f"{history.name}: {watch.name} leads in epoch {epoch} with [0, {copy.held_to}) in its files, but "
                f"{needed} was already exposed",
            )

    def begin_anew(self) -> None:
        """The quorum's history is gone with all disks: terms count from the beginning. Topics of it have other ids."""
        self._active_controllers.clear()

    def on_active_term(self, watch: Watch, active_term: ActiveTerm) -> None:
        """split-brain: one process is the active controller of a term; it may stop and begin again within it."""
        known = self._active_controllers.setdefault(active_term.term, watch)
        if known.process is not watch.process:
            self._context.report(
                "split-brain",
                ("controller", active_term.term),
                f"{watch.name} and {known.name} are both active controllers in term {active_term.term}",
            )
