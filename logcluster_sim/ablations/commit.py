"""Commit safeguards: what counts as stored, when a write is acknowledged, and ISR membership (P1, P2)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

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
    ),
    Ablation(
        name="directory-sync",
        safeguard="a file's directory entry is synced before its contents count as durable",
        promise="P1",
        source="ALICE, OSDI 2014; ext4 semantics of fsync",
        expected=frozenset({"durability-gap", "high-watermark-not-replicated", "restart-lost-records"}) | LOSS,
        profile="power-loss",
    ),
    Ablation(
        name="epochs-before-checkpoint",
        safeguard="the recovery point stays below the offsets that the leader epoch file does not cover yet",
        promise="P8",
        source="docs/protocol/storage.md, on the leader epoch file",
        expected=frozenset({"durability-gap", "restart-lost-records", "epoch-history-disorder"}) | LOSS,
        profile="restarts",
    ),
    Ablation(
        name="failed-fsync-stops",
        safeguard="after a failed fsync, the data is treated as lost and the log directory goes offline",
        promise="P8",
        source="Rebello et al., ATC 2020; PostgreSQL's fsync errors of 2018",
        expected=frozenset({"durability-gap", "high-watermark-not-replicated", "restart-lost-records"}) | LOSS,
        profile="fsync-failure",
    ),
    Ablation(
        name="min-insync-replicas",
        safeguard="with fewer than min.insync.replicas in sync, acks=all writes are rejected and nothing is committed",
        promise="P1",
        source="Jepsen on Kafka 0.8, 2013",
        expected=frozenset({"min-isr-violation", "durability-gap"}) | LOSS,
        profile="isolation",
    ),
    Ablation(
        name="high-watermark-freeze",
        safeguard="the high watermark does not advance while the ISR is below min.insync.replicas",
        promise="P1",
        source="KIP-966",
        expected=frozenset({"min-isr-violation", "isr-member-incomplete", "durability-gap"}) | LOSS,
        profile="isolation",
    ),
    Ablation(
        name="high-watermark-covers-isr",
        safeguard="the high watermark waits for every member of the ISR",
        promise="P1",
        source="Kafka's replication design",
        expected=frozenset({"high-watermark-not-replicated", "durability-gap"}) | LOSS,
    ),
    Ablation(
        name="isr-shrink-after-commit",
        safeguard="a replica leaves the ISR only after the controller has committed the change (maximal ISR)",
        promise="P1",
        source="KIP-497",
        expected=frozenset({"isr-divergence", "high-watermark-not-replicated", "durability-gap"}) | LOSS,
        profile="isolation",
    ),
    Ablation(
        name="isr-join-caught-up",
        safeguard="a replica joins the ISR only when it has every record that may be committed",
        promise="P1",
        source="Kafka's Partition.isFollowerInSync; KIP-207",
        expected=frozenset({"isr-member-incomplete", "high-watermark-not-replicated"}) | LOSS,
    ),
    Ablation(
        name="isr-join-after-epoch-start",
        safeguard="a replica joins the ISR only when it has reached the start offset of the current leader epoch",
        promise="P1",
        source="KIP-207; Kafka's Partition.isFollowerInSync",
        expected=frozenset({"isr-member-incomplete", "high-watermark-not-replicated"}) | LOSS,
        profile="failover",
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
    ),
)
