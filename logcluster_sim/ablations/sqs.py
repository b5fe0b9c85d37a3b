"""Safeguards of leases and de-duplication: what an SQS client was told also holds at the next leader."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.ablations.ablation import Ablation

_ablation: Final = partial(Ablation, profile="sqs", promise="P7")
_EARLY: Final = frozenset({"sqs-early", "sqs-receive-count"})
_DEDUPLICATION: Final = "SQS FIFO queues: a de-duplication ID is remembered for five minutes"

ABLATIONS: Final = (
    _ablation(
        name="sqs-lease-before-answer",
        safeguard="a receive is answered only when its leases are stored",
        source="SQS: a received message is hidden for its visibility timeout",
        expected=_EARLY,
    ),
    _ablation(
        name="sqs-change-before-answer",
        safeguard="a change of a visibility timeout is answered only when it is stored",
        source="SQS ChangeMessageVisibility, as used for heartbeats",
        expected=frozenset({"sqs-early"}),
    ),
    _ablation(
        name="sqs-delete-before-answer",
        safeguard="a delete is answered only when it is stored",
        source="SQS DeleteMessage",
        expected=frozenset({"sqs-deleted-returns"}),
    ),
    _ablation(
        name="sqs-tracked-leases-loaded",
        safeguard="a new leader continues the leases of tracked records",
        source="a visibility timeout of hours, which outlasts a leader",
        expected=_EARLY,
    ),
    _ablation(
        name="sqs-lease-runs-loaded",
        safeguard="a new leader continues the recent leases, which only the queue's progress lists",
        source="the compact form of first leases",
        expected=frozenset({"sqs-early", "sqs-lost"}),
    ),
    _ablation(
        name="sqs-receipt-mac",
        safeguard="a receipt is valid only with the MAC of its queue's key",
        source="a made-up receipt handle that deletes another consumer's message",
        expected=frozenset({"sqs-forged-receipt"}),
    ),
    _ablation(
        name="sqs-group-lock",
        safeguard="no message of a FIFO group is available until all leases of the group have ended",
        source="SQS FIFO queues: a message group is locked while any of its messages is in flight",
        expected=frozenset({"sqs-group-overlap"}),
    ),
    _ablation(
        name="sqs-message-ids-rebuilt",
        safeguard="a new leader reads the recent message IDs from its log",
        promise="P4",
        source=_DEDUPLICATION,
        expected=frozenset({"sqs-stored-twice"}),
    ),
    _ablation(
        name="sqs-duplicate-awaits-original",
        safeguard="a duplicate is acknowledged only when its original is committed",
        promise="P1",
        source="a retry that reaches the leader before the first attempt is replicated",
        expected=frozenset({"sqs-lost", "sqs-stored-twice"}),
    ),
    _ablation(
        name="sqs-deletion-delay",
        safeguard="the log of a FIFO queue keeps finished records for the de-duplication window",
        promise="P4",
        source=_DEDUPLICATION,
        expected=frozenset({"sqs-stored-twice"}),
    ),
    _ablation(
        name="sqs-delay-header",
        safeguard="a record is not delivered before the time in its delay header",
        source="SQS DelaySeconds",
        expected=frozenset({"sqs-delay"}),
    ),
    _ablation(
        name="sqs-purge-includes-leases",
        safeguard="a purge also deletes the messages that are in flight",
        source="SQS PurgeQueue",
        expected=frozenset({"sqs-purged-returns"}),
    ),
    _ablation(
        name="sqs-polls-woken",
        safeguard="the leader tells waiting polls whenever records may have become available",
        source="SQS long polling: a poll returns with the first message",
        expected=frozenset({"sqs-not-woken"}),
    ),
)
