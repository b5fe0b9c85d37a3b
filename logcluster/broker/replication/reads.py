"""Reads a partition for consumers, queues and coordinators, from memory, the local disk or the object store.

`read_batches` serves any read. Hot paths first try `read_cached`, which is synchronous. The rest of `broker` does not
read logs directly. The follower feed is the exception: it reads up to the log end, never from the object store, and
schedules its own disk reads (`feed.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from logcluster.broker.replication.ports import ReplicaRead
from logcluster.broker.replication.replica import RemoteReads, Replica
from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.model.errors import OffsetOutOfRange
from logcluster.model.probes import probe
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.batch_scan import LogRead
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_health import out_of_range


def remote_source(replica: Replica, offset: int) -> RemoteReads | None:
    """The object store's reader if the offset is readable only there, and otherwise None."""
    return replica.remote_reads if replica.start_offset <= offset < replica.log.log_start_offset else None


def read_cached(
    replica: Replica, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool = False
) -> ReplicaRead | None:
    """Read from memory, starting with the batch that contains `offset`. Return None if the read has to wait.

    Args:
        size_bytes_max: only the first batch may exceed it.
        end_offset: the high watermark or the last stable offset. No batch at or above it is returned.
        finds_aborted: also list aborted transactions. `end_offset` must then be the last stable offset.

    Raises:
        OffsetOutOfRange: `offset` is below the start offset or above the log end offset.
        RemoteStorageUnavailable, RemoteDataDamaged: the records are in the object store, and cannot be read.
        LogClusterError: the log cannot be read.
    """
    log = replica.log
    if offset < log.log_start_offset or offset < replica.hidden_offset:
        remote = remote_source(replica, offset)
        if remote is None:
            raise out_of_range(log.topic_partition, offset, replica.start_offset, log.log_end_offset)
        return remote.read_cached(
            replica, offset, size_bytes_max=size_bytes_max, end_offset=end_offset, finds_aborted=finds_aborted
        )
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
    """Read like `read_cached`, from the local segment files only. For callers that already run on a disk thread."""
    read = log.read(offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
    if not (finds_aborted and _may_have_aborted(log, read)):
        return read, ()
    return read, log.transactions.find(offset, read.next_offset)


async def read_batches(
    replica: Replica,
    offset: int,
    disk: DiskExecutor,
    *,
    size_bytes_max: int,
    end_offset: int,
    finds_aborted: bool = False,
) -> ReplicaRead:
    """Read like `read_cached`, and wait for the disk or the object store if necessary.

    The replica's role may change before this returns. Cancellation: atomic.
    """
    cached = partial(
        read_cached, replica, offset, size_bytes_max=size_bytes_max, end_offset=end_offset, finds_aborted=finds_aborted
    )
    found = cached()
    if found is None and remote_source(replica, offset) is None:
        found = await read_local(
            replica, offset, disk, size_bytes_max=size_bytes_max, end_offset=end_offset, finds_aborted=finds_aborted
        )
    if found is None:
        assert replica.remote_reads is not None
        found = await replica.remote_reads.wait_for(cached)
    return found


async def read_local(
    replica: Replica, offset: int, disk: DiskExecutor, *, size_bytes_max: int, end_offset: int, finds_aborted: bool
) -> ReplicaRead | None:
    """Read from the local disk; None if the records moved to the object store meanwhile. Cancellation: atomic."""
    log = replica.log
    try:
        read = log.read_tail(offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
        if read is None:
            read = await disk.run(lambda: log.read(offset, size_bytes_max=size_bytes_max, end_offset=end_offset))
    except OffsetOutOfRange:
        # ablation tiering-read-overtaken: True
        if remote_source(replica, offset) is None:
            raise
        return None
    aborted: Sequence[AbortedTransaction] = ()
    if finds_aborted and _may_have_aborted(log, read):
        find = partial(log.transactions.find, offset, read.next_offset)
        aborted = find() if log.transactions.is_in_memory(offset) else await disk.run(find)
    # ablation tiering-read-overtaken: False
    if offset < log.log_start_offset and remote_source(replica, offset) is not None:
        probe("tiering.read.overtaken_by_local_deletion")
        return None  # the thread may have skipped a deleted segment, or its aborted transactions
    return read, aborted


def _may_have_aborted(log: PartitionLog, read: LogRead) -> bool:
    """Whether the index of aborted transactions has to be searched for these batches."""
    return bool(read.data) and log.transactions.may_concern(read.data, read.next_offset)


async def find_by_timestamp(
    replica: Replica, timestamp_ms: int, disk: DiskExecutor, *, end_offset: int
) -> TimestampOffset | None:
    """Find the first record below `end_offset` whose timestamp is at least `timestamp_ms`. Cancellation: atomic."""
    log, now_ms = replica.log, replica.clock.now_ms()
    local, remote = await _search_local_and_remote(
        replica,
        timestamp_ms,
        disk,
        lambda offsets: log.offset_for_timestamp(
            timestamp_ms, start_offset=offsets.start, end_offset=offsets.stop, now_ms=now_ms
        ),
        end_offset,
    )
    # ablation tiering-time-in-store: local
    return remote or local


async def find_recent(replica: Replica, timestamp_ms: int, disk: DiskExecutor, *, end_offset: int) -> int:
    """Return the offset of the first record at or after a time, or `end_offset`, in a log whose timestamps ascend.

    The object store is not needed if an older record is on the local disk. Cancellation: atomic.
    """
    log, now_ms = replica.log, replica.clock.now_ms()
    start_offset = max(log.log_start_offset, replica.start_offset)
    found = await disk.run(
        lambda: log.offset_for_timestamp(timestamp_ms, start_offset=start_offset, end_offset=end_offset, now_ms=now_ms)
    )
    offset = end_offset if found is None else found.offset
    if offset <= log.log_start_offset and remote_source(replica, replica.start_offset) is not None:
        found = await find_by_timestamp(replica, timestamp_ms, disk, end_offset=end_offset)
    return end_offset if found is None else found.offset


async def find_max_timestamp(replica: Replica, disk: DiskExecutor, *, end_offset: int) -> TimestampOffset | None:
    """Find the first record with the largest timestamp below `end_offset`. Cancellation: atomic."""
    log = replica.log
    local, remote = await _search_local_and_remote(
        replica,
        None,
        disk,
        lambda offsets: log.newest_timestamp(start_offset=offsets.start, end_offset=offsets.stop),
        end_offset,
    )
    return remote if remote and (local is None or remote.timestamp_ms >= local.timestamp_ms) else local


async def _search_local_and_remote(
    replica: Replica,
    timestamp_ms: int | None,
    disk: DiskExecutor,
    search_local: Callable[[range], TimestampOffset | None],
    end_offset: int,
) -> tuple[TimestampOffset | None, TimestampOffset | None]:
    """Search the local log, and then the object store for the records below the local log start offset."""
    log = replica.log
    while True:
        local_offset = log.log_start_offset
        local = await disk.run(partial(search_local, range(max(local_offset, replica.hidden_offset), end_offset)))
        remote = remote_source(replica, replica.start_offset)
        if remote is None:
            return local, None
        if log.log_start_offset == local_offset:
            offsets = range(replica.start_offset, min(local_offset, end_offset))
            return local, await remote.find_timestamp(replica, timestamp_ms, offsets)
