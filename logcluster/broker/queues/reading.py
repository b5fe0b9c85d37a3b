"""Reads the records that queues may deliver: committed records, without markers and without aborted transactions."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.replication.reads import read_batches, read_cached
from logcluster.broker.replication.replica import Replica
from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.model.errors import LogClusterError, RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.model.limits import KIB, MIB
from logcluster.record.batch import BatchHeader, iterate_headers
from logcluster.record.committed import AbortedFilter
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.batch_scan import LogRead

READ_SIZE_BYTES_MAX: Final = 1 * MIB
SPLIT_AT_ONCE_SIZE_BYTES_MAX: Final = 64 * KIB
STORE_ERRORS: Final = (RemoteStorageUnavailable, RemoteDataDamaged)
STORE_WAIT_MS: Final = 250
"""How long a request that also serves other queues waits for the object store."""
RETRY_PAUSE_MS: Final = 100
STORE_RETRY_PAUSE_MS: Final = 1_000


class StoredBatch(NamedTuple):
    """One batch as it is in the log.

    Attributes:
        generation: `log_generation` before it was read.
    """

    header: BatchHeader
    data: bytes
    generation: int


class CommittedRead(NamedTuple):
    """Batches of deliverable records. The first may start before the requested offset."""

    batches: list[StoredBatch]
    next_offset: int
    """The next offset to read. Lower offsets that are in no batch have no deliverable record."""
    size_bytes: int
    """How much of the log was read, including markers and aborted transactions."""


def retry_pause_ms(error: LogClusterError) -> int:
    """How long to wait after a failed read."""
    return STORE_RETRY_PAUSE_MS if isinstance(error, STORE_ERRORS) else RETRY_PAUSE_MS


def log_generation(replica: Replica) -> int:
    """A number that changes whenever compaction, truncation or retention replaces segments."""
    return replica.log.files.segments.generation


def may_be_compacted(replica: Replica) -> bool:
    """False if compaction has never removed a record; before it does, all segments are marked as having gaps."""
    active = replica.log.files.segments.active
    return active is not None and active.has_gaps


def read_tail(replica: Replica, offset: int, size_bytes_max: int) -> CommittedRead | None:
    """Read from memory. Return None if the read has to wait.

    Raises:
        OffsetOutOfRange: `offset` is below the log start offset.
        LogClusterError: the log cannot be read.
    """
    found = read_cached(
        replica, offset, size_bytes_max=size_bytes_max, end_offset=replica.last_stable_offset, finds_aborted=True
    )
    return None if found is None else _visible(*found, log_generation(replica))


async def read_log(replica: Replica, offset: int, size_bytes_max: int, disk: DiskExecutor) -> CommittedRead:
    """As `read_tail`, from the disk or the object store. Cancellation: atomic."""
    stable_offset, generation = replica.last_stable_offset, log_generation(replica)
    read, aborted = await read_batches(
        replica, offset, disk, size_bytes_max=size_bytes_max, end_offset=stable_offset, finds_aborted=True
    )
    split = partial(_visible, read, aborted, generation)
    return split() if len(read.data) <= SPLIT_AT_ONCE_SIZE_BYTES_MAX else await disk.run(split)


def _visible(read: LogRead, aborted: Sequence[AbortedTransaction], generation: int) -> CommittedRead:
    batches = []
    left_out = AbortedFilter(aborted)
    data = read.data
    for position, header in iterate_headers(data):
        if (header.is_transactional or header.is_control) and left_out.hides(header, data, position):
            continue
        if header.record_count:
            batches.append(StoredBatch(header, data[position : position + header.size_bytes], generation))
    return CommittedRead(batches, read.next_offset, len(data))
