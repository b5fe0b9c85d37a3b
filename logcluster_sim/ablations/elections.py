"""Election and controller safeguards: which replica may lead, how restarts count, and when to respond."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

ABLATIONS: Final = (
    Ablation(
        name="election-from-isr",
        safeguard="leaders are elected from the ISR",
        promise="P1",
        source="Kafka's replication design",
        expected=frozenset({"unsafe-election", "truncation-below-high-watermark"}) | LOSS,
        profile="failover",
    ),
    Ablation(
        name="unclean-election-off",
        safeguard=(
            "a replica that is neither in sync nor eligible is elected only if the topic allows unclean election"
        ),
        promise="P1",
        source="Kafka's unclean.leader.election.enable; Jepsen on Kafka 0.8",
        expected=frozenset({"unsafe-election", "truncation-below-high-watermark"}) | LOSS,
        profile="last-replica",
    ),
    Ablation(
        name="eligible-leader-replicas",
        safeguard=(
            "a replica that leaves an ISR below min.insync.replicas stays eligible, and is preferred to a "
            "last replica that shut down uncleanly"
        ),
        promise="P1",
        source="KIP-966",
        expected=frozenset({"unsafe-election", "unseen", "partition-not-writable", "no-convergence"}),
        profile="last-disk",
    ),
    Ablation(
        name="lost-disk-detection",
        safeguard="a replica whose disk was replaced is treated as empty, regardless of what its broker had before",
        promise="P1",
        source="KIP-858; TigerBeetle's Jepsen report",
        expected=frozenset({"unsafe-election", "isr-member-incomplete"}) | LOSS,
        profile="lost-disk",
    ),
    Ablation(
        name="unclean-restart-detection",
        safeguard="a broker that registers after an unclean shutdown is removed from the ISR",
        promise="P1",
        source="KIP-966; KAFKA-18635; NATS #7567",
        expected=frozenset({"unsafe-election", "isr-member-incomplete"}) | LOSS,
        profile="power-loss",
    ),
    Ablation(
        name="commit-before-answer",
        safeguard="the controller responds only after its decision is committed",
        promise="P1",
        source="Raft paper §8; Kafka's QuorumController purgatory",
        expected=frozenset({"isr-divergence", "isr-member-incomplete", "unsafe-election"}) | LOSS,
        profile="laggards",
    ),
)
