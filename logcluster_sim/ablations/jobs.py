"""The safeguard of queue jobs that write their results in transactions: each has one committed result."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="queue-enrolment",
        safeguard=(
            "a queue accepts the first record in a transaction only after the coordinator has registered the queue"
        ),
        promise="P5",
        source="KIP-890: a transaction that is unknown to the coordinator never completes",
        expected=frozenset({"job-without-result"}),
        profile="transactions",
    ),
)
