"""Safeguards of a cluster whose nodes run two different versions."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="feature-level-of-all",
        safeguard="the feature level rises only to the highest level that every broker and voter supports",
        promise="P2",
        source="KIP-584",
        expected=frozenset({"feature-level-unknown"}),
    ),
)
