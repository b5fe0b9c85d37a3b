"""Filters out the records of aborted transactions, for brokers that unpack records and for clients that receive
batches.
"""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.record.compression import Buffer
from logcluster.record.control import ControlType, read_marker
from logcluster.record.header import BatchHeader


class AbortedFilter:
    """Tracks aborted transactions while batches are read in log order.

    Args:
        aborted: the producer ID and first offset of every aborted transaction that has records in these batches.
    """

    __slots__ = ("_now", "_to_come")

    def __init__(self, aborted: Iterable[tuple[int, int]]) -> None:
        self._to_come = sorted(aborted, key=lambda item: item[1], reverse=True)
        self._now: set[int] = set()
        """Producers whose transactional records do not count here."""

    def hides(self, header: BatchHeader, data: Buffer, position: int = 0) -> bool:
        """Whether the batch at `position` is of an aborted transaction, or a marker.

        Asked once for each batch that is transactional, in their order; others may be left out.

        Raises:
            CorruptMessage: as `read_marker`.
        """
        to_come = self._to_come
        while to_come and to_come[-1][1] <= header.last_offset:
            self._now.add(to_come.pop()[0])
        if header.is_control:
            if header.producer_id in self._now:
                marker = read_marker(bytes(data[position : position + header.size_bytes]), header)
                if marker is not None and marker.control_type is ControlType.ABORT:
                    self._now.discard(header.producer_id)
            return True
        return header.is_transactional and header.producer_id in self._now
