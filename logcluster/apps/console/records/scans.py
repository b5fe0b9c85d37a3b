"""Reads one page of records from many partitions, in offset order within each and merged by timestamp.

A scan ends when the page is full, the partitions are exhausted or its time is over, and returns a cursor from which
another scan continues. A long search is therefore a series of short requests: it needs no state in the console, and
ends as soon as the browser stops asking.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from logcluster.apps.console.records.cursors import Cursor
from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.pacing import Turns
from logcluster.apps.console.records.rows import Row
from logcluster.apps.console.records.walks import Walk
from logcluster.client.fetching.stored_batches import FetchedBatches, OffsetRange
from logcluster.client.fetching.topic_reader import TopicReader
from logcluster.model.errors import (
    LogClusterError,
    OffsetNotAvailable,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
)
from logcluster.model.limits import KIB, MIB
from logcluster.runtime.clock import Clock

SCAN_MS_MAX: Final = 8_000
"""No fetch begins after this time, even if some partitions were not visited yet."""
_PARTITIONS_PER_FETCH_MAX: Final = 128
_FETCH_SIZE_BYTES: Final = 4 * MIB
_SEARCH_SIZE_BYTES: Final = 512 * KIB
_BROWSE_SIZE_BYTES: Final = 64 * KIB


@dataclass(slots=True, kw_only=True)
class ScanResult:
    """What a scan found, and what it could not read."""

    rows: list[Row] = field(default_factory=list)
    """In the direction of the scan."""
    cursor: Cursor = field(default_factory=dict)
    """Where to continue."""
    scanned_count: int = 0
    left_count: int = 0
    """The offsets that remain in the partitions that could be read."""
    hidden_count: int = 0
    """The records of aborted transactions that were left out."""
    unread: dict[int, LogClusterError] = field(default_factory=dict)
    open_transactions: dict[int, int] = field(default_factory=dict)
    """By partition, the offset at which the oldest open transaction begins."""
    has_lost_records: bool = False
    """Whether retention deleted records that the scan had yet to read."""


class Scan:
    """One scan.

    Args:
        ranges: the offsets to read in each partition. A backward scan begins at their ends.
        limit: the number of rows in a full page.
    """

    def __init__(
        self,
        reader: TopicReader,
        ranges: Mapping[int, OffsetRange],
        wanted: RecordFilter,
        *,
        is_backward: bool,
        limit: int,
        clock: Clock,
    ) -> None:
        self._reader = reader
        self._wanted = wanted
        self._limit = limit
        self._clock = clock
        self._turns = Turns(clock)
        self._result = ScanResult()
        quota = min(limit, 2 + 2 * limit // max(1, sum(start < end for start, end in ranges.values())))
        self._walks = [
            Walk(
                partition,
                position=end if is_backward else start,
                goal=start if is_backward else end,
                is_backward=is_backward,
                quota=quota,
            )
            for partition, (start, end) in ranges.items()
        ]

    async def run(self, *, duration_ms: int = SCAN_MS_MAX) -> ScanResult:
        """Scan for about `duration_ms`, but visit every partition: no record can be placed before that.

        Raises:
            TopicAuthorizationFailed: the user may not read the topic.
        Cancellation: nothing goes on.
        """
        result = self._result
        began_ms = self._clock.monotonic_ms()
        while hungry := self._merge():
            spent_ms = self._clock.monotonic_ms() - began_ms
            is_placed = all(walk.is_visited for walk in hungry)
            if spent_ms >= (duration_ms if is_placed else SCAN_MS_MAX):
                break
            hungry.sort(key=lambda walk: (walk.is_visited, walk.rank))
            await self._feed(hungry[:_PARTITIONS_PER_FETCH_MAX], until_ms=began_ms + duration_ms)
        result.cursor = {walk.partition: walk.cursor for walk in self._walks}
        result.scanned_count = sum(walk.scanned_count for walk in self._walks)
        result.hidden_count = sum(walk.hidden_count for walk in self._walks)
        result.left_count = sum(walk.left_count for walk in self._walks if walk.partition not in result.unread)
        return result

    def _is_hungry(self, walk: Walk) -> bool:
        return not (walk.rows or walk.is_at_goal or walk.partition in self._result.unread)

    def _merge(self) -> list[Walk]:
        """Take rows until the page is full, or the next one may be in a partition that has to be fetched.

        Returns the walks that need a fetch; none if the scan is complete.
        """
        rows = self._result.rows
        heap = [(walk.rank, walk) for walk in self._walks if walk.rows or self._is_hungry(walk)]
        heapq.heapify(heap)
        while heap and len(rows) < self._limit:
            walk = heapq.heappop(heap)[1]
            if not walk.rows:
                return list(filter(self._is_hungry, self._walks))
            rows.append(walk.rows.popleft())
            if walk.rows or self._is_hungry(walk):
                heapq.heappush(heap, (walk.rank, walk))
        return []

    async def _feed(self, walks: list[Walk], *, until_ms: int) -> None:
        size_bytes = _SEARCH_SIZE_BYTES if self._wanted.is_search else _BROWSE_SIZE_BYTES
        size_bytes = min(size_bytes, _FETCH_SIZE_BYTES // len(walks))
        offsets = {walk.partition: walk.fetch_offset for walk in walks}
        answers = await self._reader.fetch(offsets, partition_size_bytes_max=size_bytes)
        for walk in walks:
            answer = answers.pop(walk.partition, None)
            try:
                if isinstance(answer, LogClusterError):
                    await self._recover(walk, answer)
                elif answer is not None:
                    await self._advance(walk, answer, size_bytes, until_ms)
            except TopicAuthorizationFailed:
                raise
            except LogClusterError as error:
                self._result.unread[walk.partition] = error

    async def _advance(self, walk: Walk, fetched: FetchedBatches, size_bytes: int, until_ms: int) -> None:
        if fetched.next_offset <= walk.fetch_offset:
            raise OffsetNotAvailable(f"the leader has no records at offset {walk.fetch_offset} yet")
        if fetched.stable_offset < fetched.range.end:
            self._result.open_transactions[walk.partition] = fetched.stable_offset
        for _ in walk.advance(fetched, self._wanted, size_bytes_max=size_bytes):
            if self._turns.is_over:
                await self._turns.next()
                # A fetch of well compressed batches can take many seconds to search.
                if self._clock.monotonic_ms() >= until_ms:
                    return
        if self._turns.is_over:
            await self._turns.next()

    async def _recover(self, walk: Walk, error: LogClusterError) -> None:
        """Go on with the records that retention has left, or raise the error."""
        if not isinstance(error, OffsetOutOfRange):
            raise error
        now = (await self._reader.ranges([walk.partition]))[walk.partition]
        if isinstance(now, LogClusterError) or not walk.skip_deleted(now.start):
            raise error
        self._result.has_lost_records = True
