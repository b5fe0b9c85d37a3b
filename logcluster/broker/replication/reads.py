"""Reads a replica's log for consumers, queues and coordinators.

`read_batches` serves any read. Hot paths first try `read_cached`, which is synchronous. The rest of
`broker` does not read logs directly, so another source of records has to be added only here. The follower feed is the
exception: it reads up to the log end and schedules its own disk reads (`feed.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from logcluster.broker.replication.replica import Replica
from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.batch_scan import LogRead
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_read import TimestampOffset

ReplicaRead: TypeAlias = tuple[LogRead, Sequence[AbortedTransaction]]
"""Whole batches, and the aborted transactions that overlap them. A plain tuple, because every fetch creates one."""


def read_cached(
    log: PartitionLog, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool = False
) -> ReplicaRead | None:
    """Read from memory, starting with the batch that contains `offset`. Return None if the read needs the disk.

    Args:
        size_bytes_max: only the first batch may exceed it.
        end_offset: the high watermark or the last stable offset. No batch at or above it is returned.
        finds_aborted: also list aborted transactions. `end_offset` must then be the last stable offset.

    Raises:
        OffsetOutOfRange: `offset` is below the log start offset or above the log end offset.
        LogClusterError: the log cannot be read.
    """
    read = log.read_tail(offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
    if read is None:
        return None
    if not (finds_aborted and _may_have_aborted(log, read)):
        return read, ()
    if not log.transactions.is_in_memory(offset):
        return None
    return read, log.transactions.find(offset, read.next_offset)


def read_blocking(
    log: PartitionLog, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool = False
) -> ReplicaRead:
    """Read from the segment files, like `read_cached`. This is for callers that already run on a disk thread."""
    read = log.read(offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
    if not (finds_aborted and _may_have_aborted(log, read)):
        return read, ()
    return read, log.transactions.find(offset, read.next_offset)


async def read_batches(
    log: PartitionLog,
    offset: int,
    disk: DiskExecutor,
    *,
    size_bytes_max: int,
    end_offset: int,
    finds_aborted: bool = False,
) -> ReplicaRead:
    """Read like `read_cached`, and use a disk thread for whichever part is not in memory.

    The replica's role may change before this returns. Cancellation: atomic.
    """
    read = log.read_tail(offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
    if read is None:
        read = await disk.run(lambda: log.read(offset, size_bytes_max=size_bytes_max, end_offset=end_offset))
    if not (finds_aborted and _may_have_aborted(log, read)):
        return read, ()
    transactions, next_offset = log.transactions, read.next_offset
    if transactions.is_in_memory(offset):
        return read, transactions.find(offset, next_offset)
    return read, await disk.run(lambda: transactions.find(offset, next_offset))


def _may_have_aborted(log: PartitionLog, read: LogRead) -> bool:
    """Whether the index of aborted transactions has to be searched for these batches."""
    return bool(read.data) and log.transactions.may_concern(read.data, read.next_offset)


async def find_by_timestamp(
    replica: Replica, timestamp_ms: int, disk: DiskExecutor, *, end_offset: int
) -> TimestampOffset | None:
    """Find the first record below `end_offset` whose timestamp is at least `timestamp_ms`. Cancellation: atomic."""
    log, now_ms = replica.log, replica.clock.now_ms()
    return await disk.run(lambda: log.offset_for_timestamp(timestamp_ms, end_offset=end_offset, now_ms=now_ms))


async def find_max_timestamp(replica: Replica, disk: DiskExecutor, *, end_offset: int) -> TimestampOffset | None:
    """Find the first record with the largest timestamp below `end_offset`. Cancellation: atomic."""
    log = replica.log
    return await disk.run(lambda: log.newest_timestamp(end_offset=end_offset))
