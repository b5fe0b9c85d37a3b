"""Safeguards of partition moves (P1, P8)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.controller import sessions
from logcluster.broker.replication.removals import ReplicaRemovals
from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.core.controller import partitions, reassignments
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.commit import LOSS
from logcluster.sim.ablations.editing import Edit, Patch

_LIVE: Final = "if own_epoch is None or own is None or own.broker_epoch != own_epoch:\n"

ABLATIONS: Final = (
    Ablation(
        name="move-waits-for-target",
        safeguard="a move removes the old replicas only when enough target replicas are in sync",
        promise="P1",
        source="KIP-455; KIP-631",
        expected=frozenset({"move-below-min-isr", "durability-gap"}) | LOSS,
        profile="moves",
        patch=Patch(
            Edit(
                partitions.can_complete_move,
                "return has_caught_up and len(staying) >= min(rules.min_in_sync, len(move.target))",
                "return bool(staying)",
            )
        ),
    ),
    Ablation(
        name="cancel-keeps-isr",
        safeguard="a move is not canceled or redirected while the partition depends on its adding replicas",
        promise="P1",
        source="KIP-455",
        expected=frozenset({"move-below-min-isr", "durability-gap"}) | LOSS,
        profile="moves",
        dormant="few runs cancel a move while an adding replica is in sync and too few original replicas are",
        patch=Patch(Edit(reassignments._check_may_drop, "    staying = [", "    return\n    staying = [")),
    ),
    Ablation(
        name="removal-after-registration",
        safeguard="a starting broker deletes no replica because of old metadata that it replays",
        promise="P8",
        source="KIP-455; KIP-500",
        expected=frozenset({"replica-deleted-early"}),
        profile="moves",
        patch=Patch(
            Edit(
                RoleChanges.on_metadata,
                _LIVE,
                _LIVE + "            for old in delta.changed_partitions:\n"
                "                if self._broker_id not in old.replicas:\n"
                "                    self._removals.remove('', old, was_replica=True)\n",
            ),
            Edit(sessions.CommittedTail.after, "len(found) >= MESSAGE_ENTRIES_MAX", "len(found) >= 1"),
        ),
    ),
    Ablation(
        name="missed-removal",
        safeguard="a broker that was offline during its removal from a partition deletes the log when it returns",
        promise="P8",
        source="KIP-516 (stray logs)",
        expected=frozenset({"move-unfinished"}),
        profile="moves",
        patch=Patch(Edit(RoleChanges._note_due, "self._removals.has_log(key)", "key in self._hosted.by_id")),
    ),
    Ablation(
        name="checkpoint-before-move-back",
        safeguard="a partition that moves back gets a new log only when no checkpoint describes the deleted one",
        promise="P8",
        source="Pillai et al., OSDI 2014 (ordering between files)",
        expected=frozenset({"restart-lost-records"}),
        profile="moves",
        dormant="it takes a move back and a crash between a deletion and the checkpoint that immediately follows it",
        patch=Patch(
            Edit(ReplicaRemovals.must_wait, "    if key not in", "    return False\n    if key not in"),
        ),
    ),
)
