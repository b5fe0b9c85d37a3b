"""Counts the offsets of an unread backlog that have no record: transaction markers and aborted records."""

from __future__ import annotations

from collections import deque
from typing import Final

from logcluster.broker.queues.reading import READ_SIZE_BYTES_MAX, read_log
from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import OffsetOutOfRange
from logcluster.runtime.disk import DiskExecutor

READS_MAX: Final = 16
"""Per call. The next call continues; until then, each further offset counts as a record."""
GAPS_MAX: Final = 50_000


class UnreadGaps:
    """The gaps ahead of one queue. Only a local log with transactions is scanned, and each part of it only once."""

    __slots__ = ("_count", "_gaps", "_replica", "_scanned_offset")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._gaps: deque[tuple[int, int]] = deque()
        """The first offset and the length of each gap, ascending."""
        self._count = 0
        self._scanned_offset = 0

    @property
    def size_bytes(self) -> int:
        return 100 * len(self._gaps)

    async def scan(self, from_offset: int, disk: DiskExecutor) -> None:
        """Look for further gaps from an offset on.

        Raises:
            LogClusterError: the log cannot be read.
        Cancellation: atomic.
        """
        replica = self._replica
        self.count(from_offset)
        for _ in range(READS_MAX):
            known = self._scanned_offset
            # Only the local log is scanned: counting must neither download the backlog nor depend on the store.
            offset = max(known, from_offset, replica.log.transactions.first_offset, replica.log.log_start_offset)
            if offset >= replica.last_stable_offset or len(self._gaps) >= GAPS_MAX:
                return
            try:
                read = await read_log(replica, offset, READ_SIZE_BYTES_MAX, disk)
            except OffsetOutOfRange:
                continue  # deleted meanwhile
            if self._scanned_offset != known:
                continue  # another call was faster
            for stored in read.batches:
                self._add(offset, stored.header.base_offset)
                offset = stored.header.next_offset
            self._add(offset, read.next_offset)
            self._scanned_offset = read.next_offset

    def _add(self, first_offset: int, end_offset: int) -> None:
        if end_offset > first_offset:
            self._gaps.append((first_offset, end_offset - first_offset))
            self._count += end_offset - first_offset

    def count(self, from_offset: int) -> int:
        """The number of offsets from this one on that are known to have no record. It must not decrease over calls."""
        gaps = self._gaps
        while gaps and sum(gaps[0]) <= from_offset:
            self._count -= gaps.popleft()[1]
        return self._count - (max(0, from_offset - gaps[0][0]) if gaps else 0)
