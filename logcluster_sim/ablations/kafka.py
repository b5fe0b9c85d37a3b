"""Safeguards that Apache Kafka clients rely on: response order, classic groups, and pre-KIP-890 transactions."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.groups import ZOMBIE
from logcluster_sim.ablations.transactions import HALF

ABLATIONS: Final = (
    Ablation(
        name="kafka-answer-order",
        safeguard="responses on a connection are sent in request order",
        promise="P4",
        source="Kafka's protocol guide, on the network",
        expected=frozenset({"kafka-protocol"}),
        profile="kafka",
    ),
    Ablation(
        name="classic-commit-fence",
        safeguard="a member of a classic group commits only in the current generation",
        promise="P6",
        source="KAFKA-5600",
        expected=ZOMBIE,
        profile="kafka",
    ),
    Ablation(
        name="classic-leader-assigns",
        safeguard="members of a classic group wait until the group leader has sent the assignment",
        promise="P6",
        source="Kafka's client-side assignment proposal",
        expected=frozenset({"group-behind"}),
        profile="kafka",
    ),
    Ablation(
        name="classic-new-assignment",
        safeguard="an assignment is valid for one generation; the next generation starts without one",
        promise="P6",
        source="Kafka's client-side assignment proposal",
        expected=frozenset({"group-behind", "double-ownership"}),
        profile="kafka",
    ),
    Ablation(
        name="aborted-epoch-is-over",
        safeguard="an abort that the producer did not request bumps the producer epoch",
        promise="P5",
        source="KIP-98",
        expected=HALF,
        profile="kafka",
    ),
)
