"""Transaction safeguards: a late request never affects another transaction, and transactions are atomic (P5)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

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
    ),
    Ablation(
        name="enrolment-check",
        safeguard="a partition accepts the first record of a transaction only after verifying it with the coordinator",
        promise="P5",
        source="KAFKA-14402, KIP-890",
        expected=HANGING,
        profile="transactions",
    ),
    Ablation(
        name="last-stable-offset",
        safeguard="read_committed consumers receive no records of an open transaction",
        promise="P5",
        source="KIP-98; KoP #1283",
        expected=HALF,
        profile="transactions",
    ),
    Ablation(
        name="marker-fence",
        safeguard="a late marker does not complete the next transaction",
        promise="P5",
        source="KIP-890; Redpanda #3232",
        expected=HALF | {"undecided-records-served"},
        profile="transactions",
    ),
    Ablation(
        name="idempotent-end",
        safeguard="a producer that retries a commit or abort receives the same outcome",
        promise="P5",
        source="Redpanda #3501",
        expected=frozenset({"G1a"}),
        profile="transactions",
    ),
    Ablation(
        name="stable-offsets",
        safeguard="a partition's new owner waits until no transaction has pending offsets for it",
        promise="P5",
        source="KIP-447; Redpanda #9571, #10669",
        expected=frozenset({"chain-duplicate"}),
        profile="transactions",
    ),
    Ablation(
        name="transactions-on-followers",
        safeguard="every replica tracks the open transactions in its log, so that a new leader knows them",
        promise="P5",
        source="KIP-98; Redpanda #6018",
        expected=HALF | HANGING | {"undecided-records-served", "producer-state-mismatch"},
        profile="transactions",
    ),
    Ablation(
        name="continued-transactions",
        safeguard="a transaction that may have started without its coordinator is aborted if no client completes it",
        promise="P5",
        source="KIP-890",
        expected=HANGING,
        profile="transactions",
    ),
    Ablation(
        name="ends-across-failovers",
        safeguard="a new coordinator resumes sending the markers of decided transactions",
        promise="P5",
        source="KIP-98, KIP-664",
        expected=HANGING,
        profile="transactions",
    ),
)
