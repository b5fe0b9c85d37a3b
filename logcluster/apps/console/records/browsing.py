"""Turns a place in a topic into a page of records, the next records of a live tail, or one record."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal, Self, TypeVar

from logcluster.apps.console.records.cursors import Cursor, decode_cursor, encode_cursor
from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.scans import SCAN_MS_MAX, Scan, ScanResult
from logcluster.client.fetching.stored_batches import OffsetRange
from logcluster.client.fetching.topic_reader import TopicReader
from logcluster.client.records import ConsumerRecord, Timestamp
from logcluster.model.errors import (
    LeaderNotAvailable,
    LogClusterError,
    OffsetNotAvailable,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
)
from logcluster.runtime.clock import Clock

Value = TypeVar("Value")
Start = Literal["newest", "oldest"] | int
"""An end of the topic, an offset, or a `Timestamp`."""
Fate = Literal["committed", "aborted", "pending", "marker", "deleted", "compacted", "unwritten"]

_NEIGHBOR_MS_MAX: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Lookup:
    """What a partition has at one offset."""

    fate: Fate
    record: ConsumerRecord | None = None
    range: OffsetRange


class TopicView:
    """One or all partitions of a topic, with the offsets that they had when the view was opened."""

    def __init__(
        self, reader: TopicReader, ranges: Mapping[int, OffsetRange | LogClusterError], *, clock: Clock
    ) -> None:
        self.reader = reader
        self.partitions: Sequence[int] = sorted(ranges)
        self.unread: dict[int, LogClusterError] = {}
        """The partitions that are missing from the results, with the reasons."""
        self.ranges = self._readable(ranges)
        self._clock = clock
        self._open_transactions: dict[int, int] = {}

    @classmethod
    async def open(cls, reader: TopicReader, partition: int | None, *, clock: Clock) -> Self:
        """Look up the offsets of a partition, or of all.

        Raises:
            UnknownTopicOrPartition, TopicAuthorizationFailed
        """
        return cls(reader, await reader.ranges(None if partition is None else [partition]), clock=clock)

    async def end_before_open_transactions(self) -> None:
        """Shorten the ranges to what consumers can read, so that no cursor passes a pending record."""
        stable = self._readable(await self.reader.stable_offsets(self.ranges))
        ranges, self.ranges = self.ranges, {}
        for partition, offset in stable.items():
            start, end = ranges[partition]
            self.ranges[partition] = OffsetRange(start, max(start, min(offset, end)))
            if offset < end:
                self._open_transactions[partition] = offset

    def _readable(self, answers: Mapping[int, Value | LogClusterError]) -> dict[int, Value]:
        readable = {}
        for partition, answer in answers.items():
            if isinstance(answer, TopicAuthorizationFailed):
                raise answer
            if isinstance(answer, LogClusterError):
                self.unread[partition] = answer
            else:
                readable[partition] = answer
        return readable

    def encode(self, cursor: Cursor) -> str:
        """The cursor as text for a link."""
        return encode_cursor(cursor, topic_id=self.reader.topic_id, partitions=self.partitions)

    def decode(self, text: str) -> Cursor:
        """The cursor of a link. Raises as `decode_cursor`."""
        return decode_cursor(text, topic_id=self.reader.topic_id, partitions=self.partitions)

    async def cursor_at(self, start: Start) -> Cursor:
        """The place of a start."""
        if isinstance(start, Timestamp):
            return self._readable(await self.reader.offsets_at(start, self.ranges))
        if isinstance(start, int):
            return {partition: min(start, end) for partition, (_, end) in self.ranges.items()}
        return {partition: one.end if start == "newest" else one.start for partition, one in self.ranges.items()}

    def between(self, low: Cursor | None, high: Cursor | None) -> dict[int, OffsetRange]:
        """The offsets that exist between two places; None is the respective end of the topic."""
        ranges = {}
        for partition, (start, end) in self.ranges.items():
            first = start if low is None else low.get(partition)
            last = end if high is None else high.get(partition)
            if first is None or last is None:
                self.unread.setdefault(partition, LeaderNotAvailable("it was not available when this listing began"))
            else:
                ranges[partition] = OffsetRange(min(max(first, start), end), max(min(last, end), start))
        return ranges

    def count_between(self, low: Cursor | None, high: Cursor | None) -> int:
        """The number of offsets between two places."""
        return sum(max(0, end - start) for start, end in self.between(low, high).values())

    async def page(
        self, cursor: Cursor, wanted: RecordFilter, *, is_backward: bool, limit: int, duration_ms: int = SCAN_MS_MAX
    ) -> ScanResult:
        """The records before or after a place."""
        ranges = self.between(None, cursor) if is_backward else self.between(cursor, None)
        result = await self._scan(ranges, wanted, is_backward=is_backward, limit=limit, duration_ms=duration_ms)
        result.open_transactions.update(self._open_transactions)
        # A partition that is offline now keeps its place, so a later page can catch up on it.
        result.cursor = {**cursor, **result.cursor}
        if not is_backward:
            result.has_lost_records |= any(cursor[partition] < one.start for partition, one in ranges.items())
        return result

    async def tail(self, cursor: Cursor, wanted: RecordFilter, *, limit: int, duration_ms: int) -> ScanResult:
        """The newest records after a place, newest first. `left_count` is the number of offsets that were skipped."""
        ends = await self.cursor_at("newest")
        ranges = self.between({**ends, **cursor}, None)
        result = await self._scan(ranges, wanted, is_backward=True, limit=limit, duration_ms=duration_ms)
        shown = {row.partition for row in result.rows}
        passed = {number: end for number, end in ends.items() if number in shown or number not in result.unread}
        result.cursor = {**cursor, **passed}
        return result

    async def _scan(
        self,
        ranges: Mapping[int, OffsetRange],
        wanted: RecordFilter,
        *,
        is_backward: bool,
        limit: int,
        duration_ms: int,
    ) -> ScanResult:
        scan = Scan(self.reader, ranges, wanted, is_backward=is_backward, limit=limit, clock=self._clock)
        result = await scan.run(duration_ms=duration_ms)
        result.unread = dict(sorted({**self.unread, **result.unread}.items()))
        return result

    async def look_up(self, partition: int, offset: int) -> Lookup:
        """The record at an offset, or why there is none.

        Raises:
            LogClusterError: the partition cannot be read.
        """
        if partition in self.unread:
            raise self.unread[partition]
        offsets = self.ranges[partition]
        if not offsets.start <= offset < offsets.end:
            return Lookup(fate="deleted" if offset < offsets.start else "unwritten", range=offsets)
        fetched = None
        while fetched is None:  # the reader waits while a quota holds it back
            fetched = (await self.reader.fetch({partition: offset}, partition_size_bytes_max=1)).get(partition)
        if isinstance(fetched, OffsetOutOfRange):
            return Lookup(fate="deleted", range=OffsetRange(offset + 1, offsets.end))
        if isinstance(fetched, LogClusterError):
            raise fetched
        if fetched.next_offset <= offset:
            raise OffsetNotAvailable(f"the leader has no records at offset {offset} yet")
        for batch in fetched.batches():
            if batch.state == "marker" and batch.first_offset == offset:
                return Lookup(fate="marker", range=offsets)
            columns, indexes = RecordFilter(with_aborted=True).select(batch, offset, offset + 1)
            for index in indexes:
                return Lookup(fate=batch.state, record=columns.part(index, index + 1).records()[0], range=offsets)
        return Lookup(fate="compacted", range=offsets)

    async def neighbor(self, partition: int, offset: int, *, is_backward: bool) -> int | None:
        """The offset of the record before or after an offset, or the offset at which the search for it was given up."""
        cursor = {partition: offset if is_backward else offset + 1}
        result = await self.page(cursor, RecordFilter(), is_backward=is_backward, limit=1, duration_ms=_NEIGHBOR_MS_MAX)
        if result.rows:
            return result.rows[0].offset
        return result.cursor[partition] - is_backward if result.left_count else None
