"""The safeguard of queue jobs that write their results in transactions: each has one committed result."""

from __future__ import annotations

from typing import Final

from logcluster.broker.queues.transactions import QueueTransactions
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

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
        patch=Patch(Edit(QueueTransactions.join, "if transaction not in core.transactions:", "if core is None:")),
    ),
)
