"""Refuses batches while a queue is at its length limit (`queue.overflow=reject-publish`).

The length is the sum of the ready records that the loaded queue has measured, and of all later appends. Without a
loaded queue, every record that is not known to be finished counts. That bound can admit a batch, but never refuse one
for good: the producer gets a retriable error until the queue is loaded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from logcluster.broker.replication.ports import Appended, WriteBatches
from logcluster.broker.replication.replica import Replica
from logcluster.core.queues.length_limits import EMPTY, Length, LengthLimits
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, OutOfOrderSequenceNumber, QueueFull
from logcluster.record.header import HEADER_SIZE_BYTES, BatchHeader, NewBatch
from logcluster.record.value_sizes import is_quick_to_measure, value_sizes

WAITING_PRODUCERS_MAX: Final = 1_000
_SMALLEST: Final = Length(1, 0)


class Measured(NamedTuple):
    """The ready records below an offset."""

    length: Length
    end_offset: int
    is_exact: bool
    """False if `length` is only an upper bound."""
    awaited_count: int = 0
    """So many records do not count, because they are on their way to consumers."""


class Admission:
    """Decides which batches the leader of one partition appends.

    Args:
        measure: returns the ready records below an offset of its choice.
        load: has the queue loaded.
    """

    def __init__(
        self, replica: Replica, limits: LengthLimits, *, measure: Callable[[], Measured], load: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._limits = limits
        self._measure = measure
        self._load = load
        self._appended: deque[tuple[int, Length]] = deque()
        """The next offset and the length of each batch that has not been measured yet."""
        self._appended_count = self._appended_size_bytes = self._awaited_count = 0
        self._start_offset = replica.log.log_end_offset
        """Where `_appended` begins."""
        self._retried: dict[int, tuple[int, int]] = {}
        """By producer, the epoch and sequence of the batch that it was told to retry."""

    def append(self, batches: Sequence[NewBatch], write: WriteBatches) -> list[Appended | LogClusterError]:
        """Write those of the batches that the queue has room for, and return the outcome of each."""
        present, is_exact = self._present()
        outcomes: list[Appended | LogClusterError | None] = []
        admitted: dict[int, Length] = {}
        interrupted: set[int] = set()
        for index, (data, header) in enumerate(batches):
            length = Length(header.record_count, self._size_bytes((data, header)))
            error = self._refusal(present, length, is_exact=is_exact)
            if header.has_producer and self._overtakes(header, error):
                error = error or _out_of_order(header)
            elif error is None and header.producer_id in interrupted:
                error = _out_of_order(header)
            outcomes.append(error)
            if error is None:
                admitted[index] = length
                if present is not None:
                    present = Length(present[0] + length[0], present[1] + length[1])
            elif header.has_producer:
                interrupted.add(header.producer_id)
        written = write([batches[index] for index in admitted]) if admitted else ()
        for (index, length), outcome in zip(admitted.items(), written, strict=True):
            outcomes[index] = outcome
            self._appended.append((outcome.next_offset, length))
            self._appended_count += length.record_count
            self._appended_size_bytes += length.size_bytes
        return [outcome for outcome in outcomes if outcome is not None]

    def _overtakes(self, header: BatchHeader, error: LogClusterError | None) -> bool:
        """Whether an earlier batch is still to be retried. The log accepts any sequence of a producer that is new."""
        retried, position = self._retried, (header.producer_epoch, header.base_sequence)
        earlier = retried.get(header.producer_id, position)
        if earlier[0] == position[0] and earlier < position:
            return True
        retried.pop(header.producer_id, None)
        if error is not None and error.retriable:
            if len(retried) >= WAITING_PRODUCERS_MAX:
                del retried[next(iter(retried))]
            retried[header.producer_id] = position
        return False

    def hindrance(self) -> LogClusterError | None:
        """The error that every new batch would get now, if there is one."""
        present, is_exact = self._present()
        return self._refusal(present, _SMALLEST, is_exact=is_exact)

    def _size_bytes(self, batch: NewBatch) -> int:
        data, header = batch
        if self._limits.size_bytes_max is None:
            return 0
        if not is_quick_to_measure(header):
            return len(data) - HEADER_SIZE_BYTES  # until it is committed, and measured off the event loop
        return sum(value_sizes(data, header)[1])

    def _present(self) -> tuple[Length | None, bool]:
        """Return the queue's length, or None if it is unknown, and whether it is exact or an upper bound."""
        (count, size_bytes), end_offset, is_exact, self._awaited_count = self._measure()
        appended = self._appended
        while appended and appended[0][0] <= end_offset:
            self._start_offset, length = appended.popleft()
            self._appended_count -= length.record_count
            self._appended_size_bytes -= length.size_bytes
        if end_offset < min(self._start_offset, self._replica.last_stable_offset):
            is_exact = False
        unknown_count = max(0, self._start_offset - end_offset)
        if unknown_count and not is_exact and self._limits.size_bytes_max is not None:
            return None, False
        return Length(count + unknown_count + self._appended_count, size_bytes + self._appended_size_bytes), is_exact

    def _refusal(self, present: Length | None, batch: Length, *, is_exact: bool) -> LogClusterError | None:
        limits, replica = self._limits, self._replica
        if present is not None and self._awaited_count:
            count = present.record_count - self._awaited_count
            present = Length(count, present.size_bytes) if count > 0 else EMPTY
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


def _out_of_order(header: BatchHeader) -> OutOfOrderSequenceNumber:
    return OutOfOrderSequenceNumber(producer_id=header.producer_id, base_sequence=header.base_sequence)
