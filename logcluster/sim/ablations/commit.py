"""Commit safeguards: what counts as stored, when a write is acknowledged, and ISR membership (P1, P2)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication.feed import ReplicaFeed
from logcluster.broker.replication.journal_rounds import JournalRounds
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.core.controller import alter_partitions
from logcluster.core.replication.leader import LeaderState
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.storage.log_flush import PendingFlush
from logcluster.storage.log_history import LogHistory

LOSS: Final = frozenset(
    {
        "lost-write",
        "unseen",
        "lost-on-node",
        "offset-reassigned",
        "inconsistent-offsets",
        "leader-completeness",
        "committed-record-lost",
    }
)
"""How the loss of an acknowledged record shows in a history, or at the next leader."""

ABLATIONS: Final = (
    Ablation(
        name="fsync-before-ack",
        safeguard="a replica reports its flushed offset, not its log end offset",
        promise="P1",
        source="NATS #7564; Redpanda on fsync",
        expected=frozenset({"durability-gap", "high-watermark-not-replicated"}) | LOSS,
        profile="power-loss",
        patch=Patch(Edit(Replica.set_config, 'config.flush_mode == "sync"', "False")),
    ),
    Ablation(
        name="directory-sync",
        safeguard="a file's directory entry is synced before its contents count as durable",
        promise="P1",
        source="ALICE, OSDI 2014; ext4 semantics of fsync",
        expected=frozenset({"durability-gap", "high-watermark-not-replicated", "restart-lost-records"}) | LOSS,
        profile="power-loss",
        patch=Patch(Edit(PendingFlush._sync_directories, "in self.directories:", "in ():")),
    ),
    Ablation(
        name="epochs-before-checkpoint",
        safeguard="the recovery point stays below the offsets that the leader epoch file does not cover yet",
        promise="P8",
        source="docs/protocol/storage.md, on the leader epoch file",
        expected=frozenset({"durability-gap", "restart-lost-records", "epoch-history-disorder"}) | LOSS,
        profile="restarts",
        patch=Patch(
            Edit(LogHistory.assign, "min(self._undescribed_from, start_offset)", "self._undescribed_from"),
        ),
    ),
    Ablation(
        name="failed-fsync-stops",
        safeguard="after a failed fsync, the data is treated as lost and the log directory goes offline",
        promise="P8",
        source="Rebello et al., ATC 2020; PostgreSQL's fsync errors of 2018",
        expected=frozenset({"durability-gap", "high-watermark-not-replicated", "restart-lost-records"}) | LOSS,
        profile="fsync-failure",
        patch=Patch(
            Edit(
                PendingFlush._sync_files,
                "            file.sync()\n",
                "            try:\n"
                "                file.sync()\n"
                "            except OSError:\n"
                "                file.sync()\n",
            ),
            Edit(JournalRounds._sync, "return error", "written.sync()"),
        ),
    ),
    Ablation(
        name="min-insync-replicas",
        safeguard="with fewer than min.insync.replicas in sync, acks=all writes are rejected and nothing is committed",
        promise="P1",
        source="Jepsen on Kafka 0.8, 2013",
        expected=frozenset({"min-isr-violation", "durability-gap"}) | LOSS,
        profile="isolation",
        patch=Patch(
            Edit(Leadership._write_accepted, "acks_all and (state.has_full_member or state.is_under_min)", "False"),
            Edit(LeaderState._advance, "and self.is_under_min", "and False"),
            Edit(Leadership._refuse_under_min, "self.state.is_under_min and len(self.waiters)", "False"),
        ),
    ),
    Ablation(
        name="high-watermark-freeze",
        safeguard="the high watermark does not advance while the ISR is below min.insync.replicas",
        promise="P1",
        source="KIP-966",
        expected=frozenset({"min-isr-violation", "isr-member-incomplete", "durability-gap"}) | LOSS,
        profile="isolation",
        patch=Patch(Edit(LeaderState._advance, "and self.is_under_min", "and False")),
    ),
    Ablation(
        name="high-watermark-covers-isr",
        safeguard="the high watermark waits for every member of the ISR",
        promise="P1",
        source="Kafka's replication design",
        expected=frozenset({"high-watermark-not-replicated", "durability-gap"}) | LOSS,
        patch=Patch(Edit(LeaderState._advance, "for remote in self._in_sync_remotes:", "for remote in ():")),
    ),
    Ablation(
        name="isr-shrink-after-commit",
        safeguard="a replica leaves the ISR only after the controller has committed the change (maximal ISR)",
        promise="P1",
        source="KIP-497",
        expected=frozenset({"isr-divergence", "high-watermark-not-replicated", "durability-gap"}) | LOSS,
        profile="isolation",
        patch=Patch(
            Edit(
                LeaderState._derive_sets,
                "    if self._pending is not None:\n",
                "    if self._pending is not None:\n        members = {}\n",
            )
        ),
    ),
    Ablation(
        name="isr-join-caught-up",
        safeguard="a replica joins the ISR only when it has every record that may be committed",
        promise="P1",
        source="Kafka's Partition.isFollowerInSync; KIP-207",
        expected=frozenset({"isr-member-incomplete", "high-watermark-not-replicated"}) | LOSS,
        patch=Patch(
            Edit(
                LeaderState._may_join,
                "remote.reported_offset >= self.high_watermark\n"
                "        and remote.reported_offset >= self.epoch_start_offset\n"
                "        and ",
                "",
            )
        ),
    ),
    Ablation(
        name="isr-join-after-epoch-start",
        safeguard="a replica joins the ISR only when it has reached the start offset of the current leader epoch",
        promise="P1",
        source="KIP-207; Kafka's Partition.isFollowerInSync",
        expected=frozenset({"isr-member-incomplete", "high-watermark-not-replicated"}) | LOSS,
        profile="failover",
        patch=Patch(Edit(LeaderState._may_join, "and remote.reported_offset >= self.epoch_start_offset", "")),
    ),
    Ablation(
        name="progress-per-process",
        safeguard=(
            "offsets that a follower reported before a restart do not count afterwards, even if it is in the ISR"
        ),
        promise="P1",
        source="KIP-903",
        expected=frozenset({"isr-member-incomplete", "high-watermark-not-replicated"}) | LOSS,
        profile="lost-disk",
        patch=Patch(
            Edit(alter_partitions._check_eligible, "broker.broker_epoch != member.broker_epoch", "False"),
            Edit(LeaderState._is_eligible, "== remote.broker_epoch", "is not None"),
            Edit(LeaderState.reset_replica, "remote.reported_offset = 0", "pass"),
            Edit(
                LeaderState.on_replica_report,
                "remote.reported_offset = reported_offset",
                "reported_offset = remote.reported_offset = max(remote.reported_offset, reported_offset)",
            ),
        ),
    ),
    Ablation(
        name="reports-after-agreement",
        safeguard="a follower's reports count only after its log has been checked for divergence from the leader's",
        promise="P2",
        source="KIP-101; Raft paper §5.3",
        expected=frozenset({"log-divergence", "high-watermark-not-replicated"}) | LOSS,
        profile="failover",
        patch=Patch(
            Edit(
                ReplicaFeed._subscribe,
                "    log = partition.log\n",
                "    log = partition.log\n"
                "    leadership.on_replica_report(\n"
                "        self.follower_id,\n"
                "        broker_epoch=self.follower_broker_epoch,\n"
                "        reported_offset=min(request.reported_offset, log.log_end_offset),\n"
                "        log_end_offset=min(request.fetch_offset, log.log_end_offset),\n"
                "        log_start_offset=request.log_start_offset,\n"
                "    )\n",
            )
        ),
    ),
)
