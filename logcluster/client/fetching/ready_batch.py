"""A batch that is being delivered, as records, as columns, or partly as each.

Pure. Each form is created only on request.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from operator import length_hint

from logcluster.client.record_columns import NO_COLUMNS, RecordColumns
from logcluster.client.records import ConsumerRecord


class ReadyBatch:
    """Records of one partition, of which a prefix may already be delivered."""

    __slots__ = ("_begin", "_columns", "_records", "_rest", "offsets")

    def __init__(self, columns: RecordColumns = NO_COLUMNS) -> None:
        self.offsets = columns.offsets
        self._columns = columns
        self._begin = 0
        """How many were delivered before `_records`."""
        self._records: Sequence[ConsumerRecord] = ()
        self._rest: Iterator[ConsumerRecord] | None = None
        """Those that are not delivered yet; None: nobody has asked for records. A loop takes from it directly: how far
        it is, its length tells, so that a record costs nothing beyond the iteration itself."""

    @property
    def delivered_count(self) -> int:
        """How many have been delivered."""
        if self._rest is None:
            return self._begin
        return self._begin + len(self._records) - length_hint(self._rest)

    @property
    def has_rest(self) -> bool:
        """Are there records to deliver?"""
        return self._begin < len(self.offsets) if self._rest is None else length_hint(self._rest) > 0

    @property
    def last(self) -> Sequence[ConsumerRecord]:
        """The record that was delivered last, if it was one."""
        index = self.delivered_count - self._begin
        return self._records[index - 1 : index] if index else ()

    def records(self) -> Iterator[ConsumerRecord]:
        """What is not delivered; what is taken from this counts as delivered."""
        if self._rest is None:
            columns = self._columns.part(self._begin, len(self.offsets)) if self._begin else self._columns
            self._records = columns.records()
            self._rest = iter(self._records)
            self._columns = NO_COLUMNS  # the bytes are in the way of the next batch's
        return self._rest

    def columns(self, count_max: int | None) -> RecordColumns:
        """Deliver what is not delivered yet, or so many of it."""
        if self._rest is not None:
            records = list(islice(self._rest, count_max))
            return RecordColumns.of(records[0].topic, records[0].partition, records) if records else NO_COLUMNS
        begin = self._begin
        self._begin = len(self.offsets) if count_max is None else min(begin + count_max, len(self.offsets))
        columns = self._columns.part(begin, self._begin)
        if not self.has_rest:
            self._columns = NO_COLUMNS
        return columns

    def end(self) -> int:
        """Deliver nothing more; returns how many were left.

        All at once, which ends the iterator that a loop of the application may hold. It may be in another thread, and
        must get no record that counts as not delivered.
        """
        if self._rest is None:
            self._rest = iter(())
        left_count = len(list(self._rest))
        self._records = self._records[: len(self._records) - left_count]
        self._columns = NO_COLUMNS
        return len(self.offsets) - self.delivered_count
