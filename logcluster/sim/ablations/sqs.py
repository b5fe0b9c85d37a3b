"""Safeguards of leases and de-duplication: what an SQS client was told also holds at the next leader."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.broker.leases.deduplication import Deduplication, RecentIds
from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.core.catalog.queue_topics import topic_settings
from logcluster.core.queues.lease_runs import with_leases
from logcluster.core.queues.leases import Leases
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.receipts import verify_receipt
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

_ablation: Final = partial(Ablation, profile="sqs", promise="P7")
_KEEP: Final = "await _keep(queue, timeout_ms)"
_EARLY: Final = frozenset({"sqs-early", "sqs-receive-count"})
_DEDUPLICATION: Final = "SQS FIFO queues: a de-duplication ID is remembered for five minutes"

ABLATIONS: Final = (
    _ablation(
        name="sqs-lease-before-answer",
        safeguard="a receive is answered only when its leases are stored",
        source="SQS: a received message is hidden for its visibility timeout",
        expected=_EARLY,
        patch=Patch(Edit(LeaseLeader._lease, _KEEP, "pass")),
    ),
    _ablation(
        name="sqs-change-before-answer",
        safeguard="a change of a visibility timeout is answered only when it is stored",
        source="SQS ChangeMessageVisibility, as used for heartbeats",
        expected=frozenset({"sqs-early"}),
        patch=Patch(Edit(LeaseLeader.settle, _KEEP, f"request.lease_ms or {_KEEP}")),
    ),
    _ablation(
        name="sqs-delete-before-answer",
        safeguard="a delete is answered only when it is stored",
        source="SQS DeleteMessage",
        expected=frozenset({"sqs-deleted-returns"}),
        patch=Patch(Edit(LeaseLeader.settle, _KEEP, f"request.lease_ms and {_KEEP}")),
    ),
    _ablation(
        name="sqs-tracked-leases-loaded",
        safeguard="a new leader continues the leases of tracked records",
        source="a visibility timeout of hours, which outlasts a leader",
        expected=_EARLY,
        patch=Patch(
            Edit(with_leases, "{record.offset: record for", "{record.offset: _replace(record, lease=None) for"),
            names={"_replace": replace},
        ),
    ),
    _ablation(
        name="sqs-lease-runs-loaded",
        safeguard="a new leader continues the recent leases, which only the queue's progress lists",
        source="the compact form of first leases",
        expected=frozenset({"sqs-early", "sqs-lost"}),
        patch=Patch(Edit(with_leases, "_split(progress.leases)", "()")),
    ),
    _ablation(
        name="sqs-receipt-mac",
        safeguard="a receipt is valid only with the MAC of its queue's key",
        source="a made-up receipt handle that deletes another consumer's message",
        expected=frozenset({"sqs-forged-receipt"}),
        patch=Patch(Edit(verify_receipt, "if is_valid else None", "")),
    ),
    _ablation(
        name="sqs-group-lock",
        safeguard="no message of a FIFO group is available until all leases of the group have ended",
        source="SQS FIFO queues: a message group is locked while any of its messages is in flight",
        expected=frozenset({"sqs-group-overlap"}),
        patch=Patch(Edit(Leases.start, "if history.key_hash is not None:", "if False:")),
    ),
    _ablation(
        name="sqs-message-ids-rebuilt",
        safeguard="a new leader reads the recent message IDs from its log",
        promise="P4",
        source=_DEDUPLICATION,
        expected=frozenset({"sqs-stored-twice"}),
        patch=Patch(
            Edit(RecentIds.load, "await find_recent(replica, since_ms, disk, end_offset=end_offset)", "end_offset")
        ),
    ),
    _ablation(
        name="sqs-duplicate-awaits-original",
        safeguard="a duplicate is acknowledged only when its original is committed",
        promise="P1",
        source="a retry that reaches the leader before the first attempt is replicated",
        expected=frozenset({"sqs-lost", "sqs-stored-twice"}),
        patch=Patch(
            Edit(Deduplication.append, "if leadership.when_committed(", "if new and leadership.when_committed(")
        ),
    ),
    _ablation(
        name="sqs-deletion-delay",
        safeguard="the log of a FIFO queue keeps finished records for the de-duplication window",
        promise="P4",
        source=_DEDUPLICATION,
        expected=frozenset({"sqs-stored-twice"}),
        patch=Patch(Edit(topic_settings, "str(_FIFO_DELETE_DELAY_MS)", '"0"')),
    ),
    _ablation(
        name="sqs-delay-header",
        safeguard="a record is not delivered before the time in its delay header",
        source="SQS DelaySeconds",
        expected=frozenset({"sqs-delay"}),
        patch=Patch(Edit(QueuePartitionState.add, "if not_before_ms > wall_ms and ", "if False and ")),
    ),
    _ablation(
        name="sqs-purge-includes-leases",
        safeguard="a purge also deletes the messages that are in flight",
        source="SQS PurgeQueue",
        expected=frozenset({"sqs-purged-returns"}),
        patch=Patch(Edit(LeaseLeader.purge, "includes_leased=True", "includes_leased=False")),
    ),
    _ablation(
        name="sqs-polls-woken",
        safeguard="the leader tells waiting polls whenever records may have become available",
        source="SQS long polling: a poll returns with the first message",
        expected=frozenset({"sqs-not-woken"}),
        patch=Patch(Edit(QueuePartitionDriver._after_change, "self.changed.notify()", "pass")),
    ),
)
