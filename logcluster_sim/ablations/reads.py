"""Read safeguards: consumers see only committed records, and the visible log never shrinks (P3)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

ABLATIONS: Final = (
    Ablation(
        name="reads-below-high-watermark",
        safeguard="consumers receive only committed records",
        promise="P3",
        source="Kafka's replication design; Redpanda #14794, #15330",
        expected=frozenset({"G1a", "G1c-realtime", "nonmonotonic-poll", "phantom"}) | LOSS,
        profile="failover",
    ),
    Ablation(
        name="follower-reads-below-high-watermark",
        safeguard="a follower serves consumers only the records that it knows to be committed",
        promise="P3",
        source="KIP-392",
        expected=frozenset({"G1a", "G1c-realtime", "nonmonotonic-poll", "phantom"}) | LOSS,
        dormant=(
            "a leader must fail while only the consumer's follower has its last records, and another follower must "
            "succeed it; the scenario `seen-on-one-follower` forces this"
        ),
    ),
    Ablation(
        name="deposed-leader-judges-nobody",
        safeguard="a leader reports log divergence only to consumers whose epoch is not later than its own",
        promise="P6",
        source="KIP-320; found by the chaos suite",
        expected=frozenset({"resumed-elsewhere"}),
        dormant=(
            "simulated members read continuously and so know the leader; the scenario "
            "`judged-by-a-deposed-leader` forces it"
        ),
    ),
    Ablation(
        name="latest-offset-of-own-epoch",
        safeguard="a new leader reports the latest offset only after its high watermark has reached its epoch's start",
        promise="P3",
        source="KIP-207",
        expected=frozenset({"stale-list-offsets"}),
        profile="failover",
    ),
)
