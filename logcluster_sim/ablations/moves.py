"""Safeguards of partition moves (P1, P8)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

ABLATIONS: Final = (
    Ablation(
        name="move-waits-for-target",
        safeguard="a move removes the old replicas only when enough target replicas are in sync",
        promise="P1",
        source="KIP-455; KIP-631",
        expected=frozenset({"move-below-min-isr", "durability-gap"}) | LOSS,
        profile="moves",
    ),
    Ablation(
        name="removal-after-registration",
        safeguard="a starting broker deletes no replica because of old metadata that it replays",
        promise="P8",
        source="KIP-455; KIP-500",
        expected=frozenset({"replica-deleted-early"}),
        profile="moves",
    ),
    Ablation(
        name="missed-removal",
        safeguard="a broker that was offline during its removal from a partition deletes the log when it returns",
        promise="P8",
        source="KIP-516 (stray logs)",
        expected=frozenset({"move-unfinished"}),
        profile="moves",
    ),
)
