"""Safeguards of the metadata quorum."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

DISAGREEMENT: Final = frozenset(
    {
        "split-brain",
        "epoch-regression",
        "metadata-divergence",
        "metadata-regression",
        "raft-log-matching",
        "raft-leader-completeness",
        "raft-commit-not-durable",
    }
)
"""How two truths about the metadata show."""


ABLATIONS: Final = (
    Ablation(
        name="vote-persistence",
        safeguard="a vote is synced to disk before the response is sent",
        promise="P2",
        source="Raft paper §5.1, figure 2",
        expected=DISAGREEMENT,
        profile="votes",
    ),
    Ablation(
        name="log-freshness",
        safeguard="a voter votes only for a candidate whose log is at least as up to date as its own",
        promise="P2",
        source="Raft paper §5.4.1",
        expected=DISAGREEMENT,
        profile="quorum",
    ),
    Ablation(
        name="append-durability",
        safeguard="an entry counts towards a commit only when it is on disk",
        promise="P1",
        source="Raft paper §5.1; NATS #7567",
        expected=DISAGREEMENT,
        profile="quorum",
    ),
    Ablation(
        name="resigned-restart",
        safeguard="a restarted leader does not resume its old term",
        promise="P2",
        source="Raft paper §5.2; KAFKA-15021",
        expected=DISAGREEMENT,
        profile="quorum",
    ),
    Ablation(
        name="quorum-store-sync",
        safeguard="the quorum's term, vote and entries are synced to disk",
        promise="P1",
        source="NATS #7564, #7567",
        expected=DISAGREEMENT,
        profile="power-loss",
    ),
    Ablation(
        name="append-consistency-check",
        safeguard="a follower appends entries only if the preceding entry matches the leader's",
        promise="P2",
        source="Raft paper §5.3, log matching",
        expected=DISAGREEMENT,
        profile="quorum",
    ),
    Ablation(
        name="own-entry-before-serving",
        safeguard="a new leader serves requests only after it has applied an entry of its own term",
        promise="P2",
        source="Raft paper §8; Redpanda #5090",
        expected=DISAGREEMENT | LOSS | frozenset({"core-check"}),
        profile="quorum",
    ),
)
