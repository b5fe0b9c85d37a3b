"""The error for a record without a key in a compacted topic."""

from __future__ import annotations

from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import InvalidRecord


def keyless_record(replica: Replica) -> InvalidRecord:
    """Return the error for a record that compaction could never remove."""
    return InvalidRecord(
        f"compacted topic {replica.topic!r} cannot accept a record without a key",
        hint="give every record a key, or set cleanup.policy=delete",
        requires_key=True,
    )
