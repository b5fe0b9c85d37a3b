"""Safeguards against deletions that one broker decides alone (P11)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

EARLY: Final = frozenset({"expired-early"})

ABLATIONS: Final = (
    Ablation(
        name="retention-by-leader",
        safeguard="only the leader applies retention, and its followers adopt its log start offset",
        promise="P11",
        source="Raft's rule that only a leader decides; Kafka's replicas apply retention themselves",
        expected=frozenset({"deleted-by-follower"}),
    ),
    Ablation(
        name="deletion-needs-controller",
        safeguard="a broker that has lost the controller deletes nothing, because its settings may be outdated",
        promise="P11",
        source="Gray and Cheriton, SOSP 1989 (leases)",
        expected=EARLY,
    ),
    Ablation(
        name="defaults-spare-queues",
        safeguard="a queue inherits no cluster-wide default that deletes more records",
        promise="P11",
        source="KIP-226 (dynamic broker configuration)",
        expected=EARLY,
    ),
    Ablation(
        name="cluster-time",
        safeguard="a broker ignores its wall clock while it disagrees with the cluster time",
        promise="P11",
        source="TigerBeetle's fault-tolerant clock",
        expected=EARLY,
    ),
    Ablation(
        name="clocks-compared-at-start",
        safeguard="a starting broker compares its clock with those of other machines before it can lead",
        promise="P11",
        source="TigerBeetle's fault-tolerant clock",
        expected=EARLY,
    ),
    Ablation(
        name="clock-jump-grace",
        safeguard="a jump of the clock that no majority of the machines confirms is ignored for a grace period",
        promise="P11",
        source="NTP's stepout threshold (RFC 5905)",
        expected=EARLY,
    ),
    Ablation(
        name="stamps-by-latest-clock",
        safeguard="while the clocks are in doubt, new data is stamped with the latest of them",
        promise="P11",
        source="Spanner's TrueTime (Corbett et al., OSDI 2012)",
        expected=EARLY,
    ),
    Ablation(
        name="clock-checked-against-last-run",
        safeguard="a broker whose clock has jumped since its last run postpones expiry until another machine responds",
        promise="P11",
        source="NTP's panic threshold (RFC 5905)",
        expected=EARLY,
    ),
    Ablation(
        name="start-marker",
        safeguard="a log that lacks older segments than it has deleted is corrupt",
        promise="P11",
        source="Ganesan et al., FAST 2017",
        expected=EARLY,
    ),
    Ablation(
        name="clean-stop-needs-all-logs",
        safeguard="a broker that lacks a log of its last checkpoint is unverified, even after a clean shutdown",
        promise="P1",
        source="Ganesan et al., FAST 2017",
        expected=frozenset({"lost-write"}),
    ),
)
