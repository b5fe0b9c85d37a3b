"""Counts the delayed records of a backlog that the queue has not read, because enough others are available."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from functools import partial
from typing import Final

from logcluster.broker.queues.fifo_delay import delays_of
from logcluster.broker.queues.reading import READ_SIZE_BYTES_MAX, CommittedRead, read_log
from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import MessageTooLarge, OffsetOutOfRange
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.queue_records import cut_batch, may_have_delays
from logcluster.runtime.disk import DiskExecutor

SCAN_MS_MAX: Final = 1_000
"""Per call. The next call continues; until then, further records count as available."""
DELAYS_MAX: Final = 1_500_000


class UnreadDelays:
    """The delays ahead of one queue. Each part of the local log is scanned only once."""

    __slots__ = ("_delay_ms", "_is_scanning", "_offsets", "_replica", "_scanned_offset", "_times")

    def __init__(self, replica: Replica, fifo_delay_ms: int | None = None) -> None:
        self._replica, self._delay_ms = replica, fifo_delay_ms
        self._offsets, self._times = array("q"), array("q")
        self._scanned_offset = 0
        self._is_scanning = False

    @property
    def size_bytes(self) -> int:
        return 16 * len(self._offsets)

    async def scan(self, from_offset: int, disk: DiskExecutor) -> None:
        """Look for further delays from an offset on. Raises as `read_log` does. Cancellation: atomic."""
        if self._is_scanning:
            return
        replica, clock, self._is_scanning = self._replica, self._replica.clock, True
        end_offset, deadline_ms = replica.last_stable_offset, clock.monotonic_ms() + SCAN_MS_MAX
        try:
            while len(self._offsets) < DELAYS_MAX and clock.monotonic_ms() < deadline_ms:
                offset = max(self._scanned_offset, from_offset, replica.log.log_start_offset)
                if offset >= end_offset:
                    return
                read = await read_log(replica, offset, READ_SIZE_BYTES_MAX, disk)
                find = partial(_delays_in, read, offset, self._delay_ms, clock.now_ms())
                offsets, times, next_offset = await disk.run(find)
                self._offsets += offsets
                self._times += times
                self._scanned_offset = max(next_offset, offset + 1)
        except OffsetOutOfRange:
            pass  # deleted meanwhile
        finally:
            self._is_scanning = False

    def forget_below(self, offset: int) -> None:
        count = bisect_left(self._offsets, offset)
        del self._offsets[:count], self._times[:count]

    def count(self, from_offset: int, wall_ms: int) -> int:
        """The number of records from this offset on that are known to be delayed. It must not decrease over calls."""
        self.forget_below(from_offset)
        return sum(map(wall_ms.__lt__, self._times))


def _delays_in(
    read: CommittedRead, from_offset: int, delay_ms: int | None, wall_ms: int
) -> tuple[array[int], array[int], int]:
    """Return the offsets and times of the delays, and the next offset. Compressed batches may not all be examined."""
    offsets, times, size_bytes = array("q"), array("q"), 0
    for header, data, _ in read.batches:
        if size_bytes > READ_SIZE_BYTES_MAX:
            return offsets, times, header.base_offset
        if delay_ms or may_have_delays(data, header):
            try:
                cut = cut_batch(data, header, size_bytes_max=BATCH_SIZE_BYTES_MAX)
            except MessageTooLarge:  # an approximate count is not worth that memory
                return offsets, times, header.next_offset
            size_bytes += sum(map(len, cut.records))
            for offset, time_ms, _ in delays_of(cut, delay_ms, wall_ms):
                if offset >= from_offset and time_ms > wall_ms:
                    offsets.append(offset)
                    times.append(time_ms)
    return offsets, times, read.next_offset
