"""Safeguards against corruption and unrequested deletion (P8)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS
from logcluster_sim.ablations.history import DIVERGENCE

CORRUPTION: Final = frozenset({"corrupt-value"}) | DIVERGENCE
"""How damaged bytes show that were taken for records."""

ABLATIONS: Final = (
    Ablation(
        name="replica-checksum",
        safeguard="a replica verifies every batch that it serves from disk or receives from the leader",
        promise="P8",
        source="Ganesan et al., FAST 2017",
        expected=CORRUPTION | frozenset({"partition-not-readable", "undrained"}),
        profile="bit-flips",
    ),
    Ablation(
        name="recovery-checksum",
        safeguard="recovery verifies every batch above the recovery point and truncates a torn tail",
        promise="P8",
        source="Pillai et al., OSDI 2014 (torn writes)",
        expected=CORRUPTION | LOSS,
        profile="torn-writes",
    ),
    Ablation(
        name="middle-corruption-quarantine",
        safeguard="corruption in the middle of a log takes the replica out of service; the log is not truncated",
        promise="P8",
        source="NATS #7549; Alagappan et al., FAST 2018 (protocol-aware recovery)",
        expected=frozenset({"restart-lost-records", "truncation-below-high-watermark"}) | LOSS,
        profile="bit-flips",
    ),
    Ablation(
        name="deletion-by-tombstone",
        safeguard="a log is deleted only for a committed deletion, never because it is absent from the metadata",
        promise="P8",
        source="NATS #7556",
        expected=frozenset({"restart-lost-records", "truncation-below-high-watermark", "durability-gap"}) | LOSS,
        profile="restarts",
    ),
    Ablation(
        name="reserve-for-others",
        safeguard=(
            "user writes stop before the disk is full; the rest is reserved for the quorum, coordinators and deletions"
        ),
        promise="P10",
        source="KIP-112, which treats a full disk as a failed disk",
        expected=frozenset({"reserve-taken"}),
        profile="full-disks",
    ),
    Ablation(
        name="retention-by-append-time",
        safeguard="a segment ages from the time at which the cluster stored it, not from its timestamps",
        promise="P8",
        source="Redpanda #9820; KAFKA-6482 and KIP-937",
        expected=frozenset({"retention-stopped", "expired-early"}),
        dormant="few runs have a topic with retention; the scenarios `clock-ahead` and `old-timestamps` force it",
    ),
)
