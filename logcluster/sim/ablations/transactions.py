"""Transaction safeguards: a late request never affects another transaction, and transactions are atomic (P5)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.transactions import LedTransactions
from logcluster.broker.requests import fetch
from logcluster.broker.requests.transactional_batches import TransactionJoiner
from logcluster.client.transactions.instance import Instance
from logcluster.core.coordinators.groups import offsets
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.replication.transactions import TransactionStates
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

HALF: Final = frozenset({"torn-transaction", "G1a", "G1c-realtime", "lost-write", "unseen", "sum-changed"})
"""How it shows that a transaction ended otherwise, or earlier, than its client was told."""
HANGING: Final = frozenset({"orphaned-transaction", "partition-not-readable"})
"""How a transaction shows that nobody ends."""

ABLATIONS: Final = (
    Ablation(
        name="epoch-per-transaction",
        safeguard="a late commit or abort cannot complete the next transaction, which has a different epoch",
        promise="P5",
        source="KIP-890; Bufstream's report on Kafka's transactions",
        expected=HALF | {"marker-disagreement"},
        profile="transactions",
        patch=Patch(
            Edit(
                TransactionCoordinator.end,
                "producer = entity.newest(transaction)",
                "producer = entity.newest(transaction)\n"
                "    if entity.is_ongoing and entity.open.producer.producer_id == producer.producer_id:\n"
                "        producer = entity.open.producer",
            )
        ),
    ),
    Ablation(
        name="enrolment-check",
        safeguard="a partition accepts the first record of a transaction only after verifying it with the coordinator",
        promise="P5",
        source="KAFKA-14402, KIP-890",
        expected=HANGING,
        profile="transactions",
        patch=Patch(
            Edit(
                TransactionJoiner.join,
                "        if error.definite:\n            raise\n",
                "        if error.definite:\n            enrolment.grant(0)\n            return\n",
            )
        ),
    ),
    Ablation(
        name="last-stable-offset",
        safeguard="read_committed consumers receive no records of an open transaction",
        promise="P5",
        source="KIP-98; KoP #1283",
        expected=HALF,
        profile="transactions",
        patch=Patch(Edit(fetch._described, "partition.replica.last_stable_offset,", "partition.high_watermark,")),
    ),
    Ablation(
        name="marker-fence",
        safeguard="a late marker does not complete the next transaction",
        promise="P5",
        source="KIP-890; Redpanda #3232",
        expected=HALF | {"undecided-records-served"},
        profile="transactions",
        # Both halves, because one is enough.
        patch=Patch(
            Edit(LedTransactions._needs_marker, "if is_repeated:", "if False:"),
            Edit(
                TransactionStates.on_marker,
                "known is not None and known.producer_epoch < producer_epoch",
                "known is not None",
            ),
        ),
    ),
    Ablation(
        name="idempotent-end",
        safeguard="a producer that retries a commit or abort receives the same outcome",
        promise="P5",
        source="Redpanda #3501",
        expected=frozenset({"G1a"}),
        profile="transactions",
        # Both halves, because one is enough: a client that has asked before does not believe such a refusal.
        patch=Patch(
            Edit(
                TransactionCoordinator.end,
                'if last is not None and last.producer == producer and last.cause != "instance":',
                "if False:",
            ),
            Edit(Instance.commit, "raise doubt.about(error) from error", "raise"),
        ),
    ),
    Ablation(
        name="stable-offsets",
        safeguard="a partition's new owner waits until no transaction has pending offsets for it",
        promise="P5",
        source="KIP-447; Redpanda #9571, #10669",
        expected=frozenset({"chain-duplicate"}),
        profile="transactions",
        patch=Patch(
            Edit(
                offsets.fetch,
                "    if request.require_stable:\n        found = [_refuse_unstable",
                "    if False:\n        found = [_refuse_unstable",
            )
        ),
    ),
    Ablation(
        name="transactions-on-followers",
        safeguard="every replica tracks the open transactions in its log, so that a new leader knows them",
        promise="P5",
        source="KIP-98; Redpanda #6018",
        expected=HALF | HANGING | {"undecided-records-served", "producer-state-mismatch"},
        profile="transactions",
        patch=Patch(Edit(Replica.record_producers, "if header.attributes & TRANSACTIONAL_FLAG:", "if False:")),
    ),
    Ablation(
        name="continued-transactions",
        safeguard="a transaction that may have started without its coordinator is aborted if no client completes it",
        promise="P5",
        source="KIP-890",
        expected=HANGING,
        profile="transactions",
        patch=Patch(Edit(TransactionCoordinator.expire, "if transaction.continues:", "if False:")),
    ),
    Ablation(
        name="ends-across-failovers",
        safeguard="a new coordinator resumes sending the markers of decided transactions",
        promise="P5",
        source="KIP-98, KIP-664",
        expected=HANGING,
        profile="transactions",
        patch=Patch(Edit(LocalTransactionHost.on_state, "if held.entity.is_ending:", "if False:")),
    ),
)
