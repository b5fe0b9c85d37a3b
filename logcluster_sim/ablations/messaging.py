"""Safeguards of MessagingService: a client can continue at any broker without losing or repeating anything."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.ablations.ablation import Ablation

_ablation: Final = partial(Ablation, profile="messaging")

ABLATIONS: Final = (
    _ablation(
        name="messaging-producer-in-token",
        safeguard="every attempt of a Send writes with the producer ID of its token",
        promise="P4",
        source="KIP-98: a leader recognizes a retry by its producer ID and sequence",
        expected=frozenset({"duplicate"}),
    ),
    _ablation(
        name="messaging-epoch-after-giving-up",
        safeguard="a producer that has given up on records continues in a new epoch",
        promise="P1",
        source="KIP-360: new records must not reuse the sequences of a batch whose outcome is unknown",
        expected=frozenset({"lost-write", "unseen", "offset-reassigned", "inconsistent-offsets", "messaging-refused"}),
    ),
    _ablation(
        name="messaging-lane-epoch-after-giving-up",
        safeguard="a lane whose client has given up on a batch continues in a new epoch",
        promise="P1",
        source="KIP-360: new records must not reuse the sequences of a batch whose outcome is unknown",
        expected=frozenset({"lost-write", "unseen", "offset-reassigned", "inconsistent-offsets", "messaging-refused"}),
    ),
    _ablation(
        name="messaging-commit-acknowledged",
        safeguard="a subscription commits what its client has acknowledged, not what it has sent",
        promise="P6",
        source="at-least-once delivery",
        expected=frozenset({"messaging-commit-ahead"}),
    ),
    _ablation(
        name="messaging-resume-after-acknowledged",
        safeguard="a new stream continues after the acknowledgements of the broken one",
        promise="P4",
        source="a subscriber whose broker dies before it has committed",
        expected=frozenset({"nonmonotonic-poll", "messaging-redelivered"}),
    ),
    _ablation(
        name="messaging-retry-finds-commit",
        safeguard="a retried Transact reports that its transaction has already committed",
        promise="P9",
        source="a commit whose response is lost",
        expected=frozenset({"G1a", "messaging-processed-twice"}),
    ),
    _ablation(
        name="messaging-lease-in-transaction",
        safeguard="a transaction aborts if the lease of one of its inputs has ended",
        promise="P5",
        source="a slow worker, whose job has gone to another one",
        expected=frozenset({"messaging-processed-twice"}),
    ),
    _ablation(
        name="messaging-abandoned-memory",
        safeguard="a transaction whose client has left returns its memory to the pool",
        promise="P10",
        source="a client that retries at another broker",
        expected=frozenset({"messaging-leak"}),
    ),
)
