"""Safeguards against log divergence: leader epochs, truncation, and fencing of former leaders (P2)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

DIVERGENCE: Final = frozenset({"log-divergence", "replicas-differ-at-rest", "offset-reassigned"})
"""How two replicas with different records at one offset show."""

ABLATIONS: Final = (
    Ablation(
        name="truncation-by-epoch",
        safeguard="a follower truncates its log where it diverges from the leader's, not at its high watermark",
        promise="P2",
        source="KIP-101",
        expected=frozenset({"truncation-below-high-watermark"}) | DIVERGENCE | LOSS,
        profile="failover",
    ),
    Ablation(
        name="truncation-before-data",
        safeguard="a follower receives no records until it has truncated those that the leader does not have",
        promise="P2",
        source="KIP-101; Raft paper §5.3",
        expected=DIVERGENCE | LOSS,
        profile="failover",
    ),
    Ablation(
        name="epoch-in-lookup-reply",
        safeguard=(
            "a leader returns the epoch with its end offset, so that a follower truncates to the largest common epoch"
        ),
        promise="P2",
        source="KIP-279",
        expected=DIVERGENCE | LOSS,
        profile="double-failover",
    ),
    Ablation(
        name="deposed-leader-stream",
        safeguard="a follower discards data from a deposed leader and closes that subscription",
        promise="P2",
        source="Kafka's fetch sessions with leader epochs, KIP-320",
        expected=DIVERGENCE | LOSS,
        profile="isolation",
    ),
    Ablation(
        name="stale-leader-fencing",
        safeguard="the controller accepts ISR changes only from the leader of the current epoch",
        promise="P2",
        source="KIP-497; Kafka's AlterPartition",
        expected=frozenset({"isr-divergence", "isr-member-incomplete", "unsafe-election"}) | DIVERGENCE | LOSS,
        profile="isolation",
    ),
    Ablation(
        name="new-epoch-after-restart",
        safeguard="a restarted leader resumes only in a new epoch, and a broker never leads the same epoch twice",
        promise="P2",
        source="KAFKA-15021; NATS #7567; Raft paper §5.2",
        expected=frozenset({"split-brain"}) | DIVERGENCE | LOSS,
        profile="quick-reboot",
    ),
)
