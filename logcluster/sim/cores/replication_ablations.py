"""Ablations of the replication simulator: each removes one safeguard, and names the finding that must result.

Production code has no switches for this. A `Patch` of `sim.ablations.editing` changes functions for one run.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Final

from logcluster.broker.replication.following import Following
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.stream import ReplicaStream
from logcluster.core.controller import alter_partitions, partitions, reassignments
from logcluster.core.replication.follower import FollowerState
from logcluster.core.replication.leader import LeaderState
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.epochs import LeaderEpochHistory
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.sim.cores.replication_options import SHORT_MEMORY, UNLUCKY_JOINERS, ReplicationOptions

REPLICATION_ABLATIONS: Final = {
    "truncation-by-epoch": "acked-lost",
    "epoch-in-reply": "exposed-changed",
    "min-in-sync-freeze": "exposed-lost",
    "broker-epoch-in-join": "in-sync-lacks-exposed",
    "flush-before-ack": "acked-lost",
    "sequence-check": "duplicate",
    "eligible-leader-replicas": "acked-lost",
    "leader-epoch-check": "report-ahead",
    "shrink-after-commit": "high-watermark-above-in-sync",
    "partition-epoch-check": "in-sync-outside-maximal",
    "doubt-until-newer-epoch": "in-sync-outside-maximal",
    "move-waits-for-minimum": "move-lost-copies",
    "cancel-keeps-in-sync": "move-lost-copies",
    "cancel-keeps-eligible": "move-lost-copies",
    "leader-epoch-on-drop": "in-sync-lacks-exposed",
}
"""The finding that each ablation must produce. `_PATCHES` explains each safeguard."""

_LATE_CHANGES: Final = replace(
    UNLUCKY_JOINERS,
    fence_on_expand=1.0,
    crash_on_expand=0.0,
    crash=0.0,
    late=0.8,
    delay_ms_max=25,
    slow_message=0.1,
)
_MOVES: Final = ReplicationOptions(
    mood="moves",
    broker_count=5,
    replication_factor=2,
    move_interval_ms=40,
    move_replicas_max=3,
    cancel=0.8,
    crash=0.15,
    cut=0.1,
    lag_time_ms_max=60,
    produce_interval_ms=10,
)
ABLATION_WEATHER: Final = {
    "move-waits-for-minimum": _MOVES,
    "cancel-keeps-in-sync": _MOVES,
    "cancel-keeps-eligible": replace(_MOVES, crash=0.05, cut=0.25, lag_time_ms_max=20, move_interval_ms=80),
    "leader-epoch-on-drop": replace(_MOVES, broker_count=3, move_interval_ms=8, crash=0.0, cut=0.0, drop=0.4),
    "epoch-in-reply": replace(
        SHORT_MEMORY,
        min_in_sync=1,
        double_failover=0.3,
        delay_ms_max=25,
        disk_ms_max=25,
        restart_ms_max=40,
        plain_producer_count=3,
        produce_interval_ms=4,
    ),
    "broker-epoch-in-join": UNLUCKY_JOINERS,
    "eligible-leader-replicas": ReplicationOptions(
        mood="forgetful leaders",
        is_synced=False,
        crash=0.1,
        power_loss=0.95,
        controller_cut=0.12,
        restart_ms_max=40,
        crash_on_expand=0.3,
        pause=0.05,
        disk_ms_max=15,
        produce_interval_ms=10,
    ),
    "partition-epoch-check": _LATE_CHANGES,
    "doubt-until-newer-epoch": _LATE_CHANGES,
}
"""Fault settings for the safeguards that few seeds need under randomly drawn settings."""


@contextmanager
def patched(ablations: frozenset[str]) -> Iterator[None]:
    """Take the named safeguards away while the block runs.

    Raises:
        ValueError: a name is unknown.
    """
    unknown = sorted(ablations - REPLICATION_ABLATIONS.keys())
    if unknown:
        raise ValueError(f"unknown safeguards: {', '.join(unknown)}")
    with ExitStack() as stack:
        for name in sorted(ablations):
            stack.enter_context(_PATCHES[name]())
        yield


_PATCHES: Final = {
    # KIP-101: a follower truncates to its high watermark, and fetches from there.
    "truncation-by-epoch": Patch(
        Edit(
            Following.begin,
            "    self._stream.follow(self)\n",
            "    self.truncate_to(self.replica.high_watermark)\n    self._stream.follow(self)\n",
        ),
        Edit(FollowerState.position, "last_epoch=last_epoch", "last_epoch=None"),
    ),
    # KIP-279: the leader responds with an offset only, and the follower ignores the epoch that it belongs to.
    "epoch-in-reply": Patch(
        Edit(LeaderEpochHistory.divergence, "end.leader_epoch >= last_epoch and ", ""),
        Edit(
            FollowerState.on_diverging_epoch,
            "offset, _ = history.truncation_offset(leader_end, log_end_offset)",
            "offset = leader_end.end_offset",
        ),
    ),
    # KIP-966: the high watermark advances although the ISR is below its minimum size.
    "min-in-sync-freeze": Patch(
        Edit(LeaderState._advance, "and self.is_under_min", "and False"),
        Edit(LeaderState._advance, "for remote in self._outsiders:", "for remote in ():"),
    ),
    # KIP-903: any process that reports under the ID of an active broker may join the ISR.
    "broker-epoch-in-join": Patch(
        Edit(LeaderState._is_eligible, "== remote.broker_epoch", "is not None"),
        Edit(alter_partitions._check_eligible, "broker.broker_epoch != member.broker_epoch", "False"),
    ),
    # P1: a replica reports records before they are on disk.
    "flush-before-ack": Patch(Edit(Replica.set_config, 'config.flush_mode == "sync"', "False")),
    # KIP-98: every batch is treated as the next one of its producer.
    "sequence-check": Patch(Edit(ProducerStates.check_append, "self._entries.get(producer_id)", "None")),
    # KIP-966: eligible replicas are ignored, and the last leader is elected as if it had every record.
    "eligible-leader-replicas": Patch(
        Edit(partitions.elect, "if best is not None:", "if False:"),
        Edit(partitions.elect, "if not eligible:", "if True:"),
        Edit(partitions.elect, "is_unclean=not rules.is_synced", "is_unclean=False"),
    ),
    # KIP-320: a leader accepts requests of any epoch, and a follower accepts data of an ended subscription.
    "leader-epoch-check": Patch(
        Edit(Partition.require_leader, "leader_epoch is not None and leader_epoch != role.leader_epoch", "False"),
        Edit(ReplicaStream._drop_subscription, "self._by_handle.pop(subscription.handle, None)", "pass"),
    ),
    # KIP-497: a replica stops counting as soon as its removal is proposed, before the controller commits that.
    "shrink-after-commit": Patch(
        Edit(
            LeaderState._derive_sets,
            "    if self._pending is not None:\n",
            "    if self._pending is not None:\n"
            "        if self._pending.kind is ProposalKind.SHRINK:\n"
            "            members = {}\n",
        )
    ),
    # KAFKA-14154 and related bugs: the controller accepts an outdated proposal from the current leader.
    "partition-epoch-check": Patch(
        Edit(alter_partitions._check, "item.leader_epoch < leader_epoch", "False"),
        Edit(alter_partitions._check, "item.partition_epoch < partition_epoch", "False"),
    ),
    # KIP-497: one rejection counts for every copy of a proposal, even after an unknown outcome.
    "doubt-until-newer-epoch": Patch(
        Edit(LeaderState._on_ineligible, "if newcomers and self._has_unknown_outcome:", "if False:")
    ),
    # KIP-455: a move completes when its adding replicas are in sync, however few target replicas are.
    "move-waits-for-minimum": Patch(
        Edit(partitions.can_complete_move, "min(rules.min_in_sync, len(move.target))", "1")
    ),
    # A cancellation drops in-sync replicas as long as one is left.
    "cancel-keeps-in-sync": Patch(
        Edit(reassignments._check_may_drop, "in_sync and len(staying) < needed", "in_sync and not staying")
    ),
    # A cancellation drops eligible leader replicas as long as there is a leader.
    "cancel-keeps-eligible": Patch(Edit(reassignments._check_may_drop, "copies < needed", "False")),
    # The progress of a removed replica still counts when the replica is added again, with an empty log.
    "leader-epoch-on-drop": Patch(
        Edit(reassignments._reassign, "if drops_replica else", "if False else"),
        Edit(partitions._complete_move, "if move.removing or", "if leader_id != before.leader_id or"),
    ),
}
