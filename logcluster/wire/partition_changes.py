"""Converts changes to many partitions of one topic to and from protobuf, in columnar form.

A failover changes thousands of partitions. One message per partition would be ten times as large, and would account for
most of the time spent writing and reading the changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, pairwise

from logcluster.core.metadata.records import MetadataRecord, PartitionChangeRecord
from logcluster.model.errors import CorruptLog
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2 as pb


def shared_by_changes(record: MetadataRecord) -> tuple[TopicId, str] | None:
    """What records in a row have in common that one message can hold; None: this one needs a message of its own."""
    if (
        isinstance(record, PartitionChangeRecord)
        and record.leader_id is not None
        and not record.eligible_leader_replicas
        and not record.last_known_leaders
        and not record.recovering
        and record.assignment is None
    ):
        return record.topic_id, record.reason
    return None


def changes_to_pb(records: Sequence[PartitionChangeRecord]) -> pb.MetadataRecord:
    """Convert records for which `shared_by_changes` gives the same."""
    in_sync = [record.in_sync_replicas for record in records]
    return pb.MetadataRecord(
        partition_changes=pb.PartitionChangesRecord(
            topic_id=records[0].topic_id,
            reason=records[0].reason,
            partitions=[record.partition for record in records],
            leader_ids=[record.leader_id or 0 for record in records],
            leader_epochs=[record.leader_epoch for record in records],
            partition_epochs=[record.partition_epoch for record in records],
            in_sync_replicas=list(chain.from_iterable(in_sync)),
            in_sync_counts=list(map(len, in_sync)),
        )
    )


def changes_from_pb(message: pb.PartitionChangesRecord) -> Iterator[PartitionChangeRecord]:
    """Convert a message to its records.

    Raises:
        CorruptLog: its fields do not fit together.
    """
    topic_id, reason = TopicId(message.topic_id), message.reason
    in_sync, counts = tuple(message.in_sync_replicas), message.in_sync_counts
    fields = (message.partitions, message.leader_ids, message.leader_epochs, message.partition_epochs)
    if any(len(field) != len(counts) for field in fields) or min(counts, default=0) < 0 or sum(counts) != len(in_sync):
        raise CorruptLog("a bulk change record has fields of different lengths")
    bounds = pairwise(accumulate(counts, initial=0))
    for partition, leader_id, leader_epoch, partition_epoch, (start, end) in zip(*fields, bounds, strict=True):
        yield PartitionChangeRecord(
            topic_id, partition, in_sync[start:end], (), (), leader_id, leader_epoch, partition_epoch, False, reason
        )
