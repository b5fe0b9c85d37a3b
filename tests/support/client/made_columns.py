"""Columns of records that no broker has sent."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord


def some_columns(topic: str, partition: int, offsets: Sequence[int]) -> RecordColumns:
    """Records with these offsets."""
    records = [ConsumerRecord(topic, partition, offset, 0, None, b"v", ()) for offset in offsets]
    return RecordColumns.of(topic, partition, records)
