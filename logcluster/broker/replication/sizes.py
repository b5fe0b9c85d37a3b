"""Sizes of a replica's records, computed without I/O."""

from __future__ import annotations

from logcluster.broker.replication.replica import Replica
from logcluster.storage.log import PartitionLog


def total_size_bytes(replica: Replica) -> int:
    """The size of the partition in the object store and on disk, counting each record once."""
    remote = replica.remote
    if remote.end_offset <= replica.start_offset:
        return replica.log.size_bytes
    return remote.size_bytes + bytes_from(replica.log, remote.end_offset)


def bytes_from(partition_log: PartitionLog, offset: int, *, whole_segments_only: bool = False) -> int:
    """Estimate the size of a log from an offset on, without I/O, as if a segment's records had equal sizes.

    Args:
        whole_segments_only: leave out a segment that starts below the offset, so that the result is never too large.
    """
    offset, size_bytes = max(offset, partition_log.log_start_offset), 0
    for segment in reversed(partition_log.files.segments.segments):
        if offset <= segment.base_offset:
            size_bytes += segment.size_bytes
            continue
        if offset < segment.next_offset and not whole_segments_only:
            size_bytes += (
                segment.size_bytes * (segment.next_offset - offset) // (segment.next_offset - segment.base_offset)
            )
        break
    return size_bytes
