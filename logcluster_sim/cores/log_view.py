"""A replica's log as the checks see it: the batch headers, read as batches are appended and removed.

Like the disk, the view outlives the process. The disk then contains at least what the view contains.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from logcluster.core.replication.producer_state import ProducerStates
from logcluster.record.batch import BatchHeader, iterate_headers
from logcluster.storage.log import PartitionLog

_READ_SIZE_BYTES_MAX = 1 << 20


class LogView:
    """The batch headers of one replica's log.

    Args:
        log: a log that was just opened, or None if there is none.
    """

    def __init__(self, log: PartitionLog | None = None) -> None:
        self.batches = [] if log is None else list(log.headers_from(log.log_start_offset))
        self._bases = [batch.base_offset for batch in self.batches]
        self.log_start_offset = 0 if log is None else log.log_start_offset
        self.log_end_offset = self.flushed_offset = 0 if log is None else log.log_end_offset

    def look(self, log: PartitionLog) -> list[BatchHeader]:
        """Catch up with changes to the log since the last call, and return the truncated batches."""
        cut: list[BatchHeader] = []
        end = log.log_end_offset
        if end != self.log_end_offset:
            if end < self.log_end_offset:
                cut = self._cut_to(end)
            else:
                self._read(log)
        self._note(log)
        return cut

    def _note(self, log: PartitionLog) -> None:
        if log.log_start_offset != self.log_start_offset:
            self.log_start_offset = log.log_start_offset
            position = self._position(log.log_start_offset)
            del self.batches[:position]
            del self._bases[:position]
        self.log_end_offset = log.log_end_offset
        self.flushed_offset = log.flushed_offset

    def _read(self, log: PartitionLog) -> None:
        offset = max(self.log_end_offset, log.log_start_offset)
        while offset < log.log_end_offset:
            read = log.read_tail(offset, size_bytes_max=_READ_SIZE_BYTES_MAX, end_offset=log.log_end_offset)
            assert read is not None, "records that were just appended must be in memory"
            for _, header in iterate_headers(read.data):
                self.batches.append(header)
                self._bases.append(header.base_offset)
            offset = read.next_offset
        self.log_end_offset = offset

    def _cut_to(self, offset: int) -> list[BatchHeader]:
        position = self._position(offset)
        cut = self.batches[position:]
        del self.batches[position:]
        del self._bases[position:]
        self.log_end_offset = offset
        return cut

    def lose_power(self) -> bool:
        """Count only on what was flushed; returns whether there was more."""
        lost = self._cut_to(self.flushed_offset) if self.flushed_offset < self.log_end_offset else []
        return bool(lost)

    def _position(self, offset: int) -> int:
        """Index of the batch that holds `offset`, or the number of batches when it is at or beyond the end."""
        if offset >= self.log_end_offset:
            return len(self.batches)
        return max(0, bisect_right(self._bases, offset) - 1)

    def batch_at(self, offset: int) -> BatchHeader | None:
        """The batch that holds `offset`; None where there is nothing."""
        position = self._position(offset)
        if position >= len(self.batches):
            return None
        batch = self.batches[position]
        return batch if batch.base_offset <= offset < batch.next_offset else None

    def replay_producers(self) -> ProducerStates:
        """The producer state that every batch of the log gives, without snapshots."""
        producers = ProducerStates()
        for batch in self.batches:
            if batch.producer_id >= 0:
                producers.record(
                    batch.producer_id,
                    batch.producer_epoch,
                    batch.base_sequence,
                    base_offset=batch.base_offset,
                    last_offset=batch.last_offset,
                    timestamp_ms=batch.max_timestamp_ms,
                    now_ms=0,
                )
        return producers


def value_of(batch: BatchHeader) -> int:
    """What names the content of a batch, unique in the run: the time that its records bear."""
    return batch.max_timestamp_ms


def describe_batches(batches: Iterable[BatchHeader]) -> str:
    """Short words for findings."""
    return " ".join(
        f"{batch.base_offset}+{batch.record_count}@{batch.leader_epoch}=v{value_of(batch)}" for batch in batches
    )
