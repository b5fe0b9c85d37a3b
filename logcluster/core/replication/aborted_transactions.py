"""The aborted transactions whose markers lie in one range of a log. Readers of committed records skip them.

Each marker states where its transaction started, so a range is described by its own batches. The index is three flat
columns in marker order, and a lookup is a binary search. The columns grow on the event loop while a reader on another
thread may be searching, so the searched column grows last.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from typing import NamedTuple

from logcluster.record.control import ControlRecord, ControlType


class AbortedTransaction(NamedTuple):
    """The transactional records of this producer, from this offset up to the marker, are aborted."""

    producer_id: int
    first_offset: int


class AbortedTransactions:
    """The index of aborted transactions for one range of a log.

    Attributes:
        stable_offset: every transaction that started below it has ended in this range or earlier; -1 if none ended
            here.
    """

    __slots__ = ("_first_offsets", "_marker_offsets", "_producer_ids", "stable_offset")

    def __init__(self) -> None:
        self._producer_ids = array("q")
        self._first_offsets = array("q")
        self._marker_offsets = array("q")
        self.stable_offset = -1

    def __len__(self) -> int:
        return len(self._marker_offsets)

    def note(self, marker: ControlRecord) -> None:
        """Add the log's next marker to the index."""
        if marker.control_type is ControlType.ABORT and marker.first_offset >= 0:
            self._producer_ids.append(marker.producer_id)
            self._first_offsets.append(marker.first_offset)
            self._marker_offsets.append(marker.offset)
        self.stable_offset = max(self.stable_offset, marker.stable_offset)

    def overlapping(self, start_offset: int, end_offset: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap the range between the two offsets."""
        marker_offsets, first_offsets, producer_ids = self._marker_offsets, self._first_offsets, self._producer_ids
        return [
            AbortedTransaction(producer_ids[index], first_offsets[index])
            for index in range(bisect_left(marker_offsets, start_offset), len(marker_offsets))
            if first_offsets[index] < end_offset
        ]

    @property
    def columns(self) -> tuple[array[int], array[int], array[int]]:
        """The three columns, in their order on disk. They do not include `stable_offset`."""
        return self._producer_ids, self._first_offsets, self._marker_offsets
