"""Read safeguards: consumers see only committed records, and the visible log never shrinks (P3)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.requests.fetch import FetchHandler, _find_divergence
from logcluster.core.replication.leader import LeaderState
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.commit import LOSS
from logcluster.sim.ablations.editing import Edit, Patch

ABLATIONS: Final = (
    Ablation(
        name="reads-below-high-watermark",
        safeguard="consumers receive only committed records",
        promise="P3",
        source="Kafka's replication design; Redpanda #14794, #15330",
        expected=frozenset({"G1a", "G1c-realtime", "nonmonotonic-poll", "phantom"}) | LOSS,
        profile="failover",
        patch=Patch(Edit(FetchHandler._read_records, "else fetched.high_watermark", "else replica.log.log_end_offset")),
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
        patch=Patch(
            Edit(
                FetchHandler._read_as_follower,
                "log, last_epoch =",
                "fetched.high_watermark = partition.log.log_end_offset; log, last_epoch =",
            )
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
        patch=Patch(Edit(_find_divergence, "if last_fetched_epoch > leadership.leader_epoch:", "if False:")),
    ),
    Ablation(
        name="latest-offset-of-own-epoch",
        safeguard="a new leader reports the latest offset only after its high watermark has reached its epoch's start",
        promise="P3",
        source="KIP-207",
        expected=frozenset({"stale-list-offsets"}),
        profile="failover",
        patch=Patch(Edit(LeaderState.latest_offset, "if self.high_watermark < self.epoch_start_offset:", "if False:")),
    ),
)
