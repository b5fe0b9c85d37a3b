"""Safeguards against duplicates and reordering, in the brokers' producer state and in the producer (P4, P9)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation
from logcluster_sim.ablations.commit import LOSS

DISORDER: Final = frozenset({"nonmonotonic-send", "int-nonmonotonic-send", "realtime-offset-regression"})
"""How records of one producer in the wrong order show."""
FORGOTTEN: Final = frozenset({"duplicate", "producer-state-mismatch"})
"""How a retry shows that was not known again."""

ABLATIONS: Final = (
    Ablation(
        name="sequence-check",
        safeguard="a batch is rejected if an earlier sequence number is missing",
        promise="P4",
        source="KIP-98",
        expected=DISORDER | frozenset({"duplicate"}),
        profile="failover",
    ),
    Ablation(
        name="duplicate-window",
        safeguard="a duplicate batch is acknowledged with its original offset",
        promise="P4",
        source="KIP-98; Redpanda #3039",
        expected=FORGOTTEN,
        profile="connections",
    ),
    Ablation(
        name="producer-state-on-followers",
        safeguard="every replica tracks producer state, so that a new leader recognizes a retry",
        promise="P4",
        source="KIP-98",
        expected=FORGOTTEN,
        profile="failover",
    ),
    Ablation(
        name="producer-state-at-recovery",
        safeguard="producer state is restored from the snapshot and the log at startup",
        promise="P4",
        source="KIP-98; KAFKA-5152",
        expected=FORGOTTEN,
        profile="restarts",
    ),
    Ablation(
        name="producer-state-after-truncation",
        safeguard="truncating the log also truncates the producer state",
        promise="P4",
        source="KIP-98; KAFKA-5431",
        expected=FORGOTTEN | LOSS,
        profile="failover",
    ),
    Ablation(
        name="retry-keeps-sequence",
        safeguard="a producer retries a batch with its original sequence number",
        promise="P4",
        source="KIP-98; Redpanda #3039, #5355",
        expected=frozenset({"duplicate"}),
        profile="connections",
    ),
    Ablation(
        name="no-new-epoch-while-in-doubt",
        safeguard="a producer starts a new epoch only when the outcome of every sent batch is known",
        promise="P4",
        source="KAFKA-14034; Redpanda #5355",
        expected=frozenset({"duplicate"}) | DISORDER,
        profile="failover",
    ),
    Ablation(
        name="first-batch-alone",
        safeguard="a producer has at most one batch in flight until the broker has state for it",
        promise="P4",
        source="KIP-360; Kafka's Sender",
        expected=DISORDER,
        profile="flapping",
    ),
    Ablation(
        name="doubt-is-remembered",
        safeguard="a rejection after an attempt that may have been applied is reported as an unknown outcome",
        promise="P9",
        source="Jepsen on Redpanda; Redpanda #5355",
        expected=frozenset({"G1a"}),
        profile="failover",
    ),
    Ablation(
        name="indefinite-after-append",
        safeguard="a broker never returns a definite error for a record that it has appended",
        promise="P9",
        source="Jepsen on Redpanda 21.10.1: an ambiguous error name",
        expected=frozenset({"G1a", "duplicate"}),
        profile="last-replica",
    ),
)
