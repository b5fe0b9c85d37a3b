"""Refuses batches while a queue is at its length limit (`queue.overflow=reject-publish`).

The length is the sum of the ready records that the loaded queue has measured, and of all later appends. Without a
loaded queue, every record that is not known to be finished counts. That bound can admit a batch, but never refuses one
permanently: the producer gets a retriable error until the queue is loaded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from logcluster.broker.replication.replica import Replica
from logcluster.core.queues.length_limits import EMPTY, Length, LengthLimits
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, QueueFull
from logcluster.record.header import HEADER_SIZE_BYTES, NewBatch
from logcluster.record.value_sizes import is_quick_to_measure, value_sizes

_SMALLEST: Final = Length(1, 0)


class Measured(NamedTuple):
    """The ready records below an offset."""

    length: Length
    end_offset: int
    is_exact: bool
    """False if `length` is only an upper bound."""
    awaited_count: int = 0
    """The number of records that do not count, because consumers are waiting for them."""


class LengthGuard:
    """The `AppendGuard` that enforces the length limits of one partition's queue.

    Args:
        measure: returns the ready records below an offset of its choice.
        load: starts loading the queue.
    """

    def __init__(
        self, replica: Replica, limits: LengthLimits, *, measure: Callable[[], Measured], load: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._limits = limits
        self._measure = measure
        self._load = load
        self._measured = Measured(EMPTY, 0, is_exact=False)
        self._appended: deque[tuple[int, Length]] = deque()
        """The next offset and the length of each batch that is reserved or appended, but not measured yet."""
        self._appended_count = self._appended_size_bytes = 0
        self._start_offset = replica.log.log_end_offset
        """The offset at which `_appended` begins."""

    def reserve(self, batch: NewBatch) -> None:
        """Count a batch that is about to be appended.

        Raises:
            QueueFull: it does not fit.
            LeaderNotAvailable: it may fit, but the queue must be loaded first.
        """
        length = Length(batch[1].record_count, self._size_bytes(batch))
        if (error := self._refusal(length)) is not None:
            raise error
        self._appended.append((self._reserved_end_offset() + length.record_count, length))
        self._count(length, 1)

    def release_unwritten(self) -> None:
        """Cancel the reservations of the batches whose write has failed."""
        while self._reserved_end_offset() > self._replica.log.log_end_offset:
            self._count(self._appended.pop()[1], -1)

    def blocker(self) -> LogClusterError | None:
        """Return the error that every new batch would get now, if there is one."""
        return self._refusal(_SMALLEST)

    def _reserved_end_offset(self) -> int:
        """Return the log end offset after the reserved batches are written."""
        return max(self._replica.log.log_end_offset, self._appended[-1][0] if self._appended else 0)

    def _count(self, length: Length, sign: int) -> None:
        self._appended_count += sign * length.record_count
        self._appended_size_bytes += sign * length.size_bytes

    def _size_bytes(self, batch: NewBatch) -> int:
        data, header = batch
        if self._limits.size_bytes_max is None:
            return 0
        if not is_quick_to_measure(header):
            return len(data) - HEADER_SIZE_BYTES  # until it is committed, and measured off the event loop
        return sum(value_sizes(data, header)[1])

    def _current_length(self) -> tuple[Length | None, bool]:
        """Return the queue's length, or None if it is unknown, and whether it is exact or an upper bound."""
        if self._reserved_end_offset() == self._replica.log.log_end_offset:  # batches of one write share a measurement
            self._measured = self._measure()
        (count, size_bytes), end_offset, is_exact, awaited_count = self._measured
        while self._appended and self._appended[0][0] <= end_offset:
            self._start_offset, length = self._appended.popleft()
            self._count(length, -1)
        if end_offset < min(self._start_offset, self._replica.last_stable_offset):
            is_exact = False
        unknown_count = max(0, self._start_offset - end_offset)
        if unknown_count and not is_exact and self._limits.size_bytes_max is not None:
            return None, False
        count += unknown_count + self._appended_count - awaited_count
        if awaited_count and count <= 0:
            return EMPTY, is_exact
        return Length(count, size_bytes + self._appended_size_bytes), is_exact

    def _refusal(self, batch: Length) -> LogClusterError | None:
        limits, replica = self._limits, self._replica
        present, is_exact = self._current_length()
        if present is not None and limits.admits(present, batch):
            return None
        if present is None or not is_exact:
            if limits.admits(EMPTY, batch):
                self._load()
                return LeaderNotAvailable(
                    "the leader is loading the queue to check its length limit",
                    topic=replica.topic,
                    partition=replica.index,
                )
            present = EMPTY
        is_too_long = limits.count_max is not None and present.record_count >= limits.count_max
        limit = f"queue.length.max={limits.count_max}" if is_too_long else f"queue.bytes.max={limits.size_bytes_max}"
        return QueueFull(
            f"the queue in partition {replica.topic_partition} has no room for the record: {limit}",
            topic=replica.topic,
            partition=replica.index,
        )
