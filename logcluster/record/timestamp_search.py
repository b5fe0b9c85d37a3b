"""The rule by which a lookup by timestamp chooses a record, whether the batches are local or in the object store."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from logcluster.record.batch import BatchHeader
from logcluster.record.steps import DecodedRecord

CLOCK_TOLERANCE_MS: Final = 60 * 60 * 1000
"""How far ahead of the broker's clock a timestamp is believed. New topics accept none beyond it."""
_TIMESTAMP_MAX: Final = 2**63 - 1


class TimestampOffset(NamedTuple):
    """A record found by its timestamp."""

    offset: int
    timestamp_ms: int


class TimestampSearch:
    """Finds the first record within `offsets` whose timestamp is at least `timestamp_ms`, in batches given in order.

    A record stamped far ahead of `now_ms` (in microseconds, for example) is as old as the one that follows it. Every
    timestamp is believed if such a time is asked for, or if `now_ms` is None.

    Attributes:
        believed_ms: the largest timestamp that is believed.
        found: the result, if no more batches follow.
    """

    def __init__(self, timestamp_ms: int, offsets: range, *, now_ms: int | None) -> None:
        self._timestamp_ms = timestamp_ms
        self._offsets = offsets
        is_believed = now_ms is None or timestamp_ms > now_ms + CLOCK_TOLERANCE_MS
        self.believed_ms = _TIMESTAMP_MAX if now_ms is None or is_believed else now_ms + CLOCK_TOLERANCE_MS
        self.found: TimestampOffset | None = None

    def skip_older(self) -> None:
        """Records that are too old are skipped, so any record before them that was stamped ahead is too old as well."""
        self.found = None

    def visit(self, header: BatchHeader, records: Callable[[], Sequence[DecodedRecord]]) -> bool:
        """Examine the next batch, and return whether the search is complete."""
        if header.base_offset >= self._offsets.stop:
            return True
        if header.next_offset <= self._offsets.start:
            return False
        if header.max_timestamp_ms < self._timestamp_ms:
            self.skip_older()
        elif header.base_timestamp_ms > self.believed_ms:
            self.found = self.found or self._first_of(records(), _TIMESTAMP_MAX)
        elif (record := self._first_of(records(), self.believed_ms)) is not None:
            self.found = self.found or record
            return True
        else:
            self.skip_older()
        return False

    def _first_of(self, records: Sequence[DecodedRecord], timestamp_ms_max: int) -> TimestampOffset | None:
        for record in records:
            if record.offset in self._offsets and self._timestamp_ms <= record.timestamp <= timestamp_ms_max:
                return TimestampOffset(record.offset, record.timestamp)
        return None
