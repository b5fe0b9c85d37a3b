"""The safeguard of a broker's connection slots: clients cannot lock out other nodes."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="places-of-nodes",
        safeguard="connection slots are reserved for other nodes, regardless of the number of clients",
        promise="P10",
        source="KIP-402",
        expected=frozenset({"broker-locked-out"}),
        profile="restarts",
    ),
)
