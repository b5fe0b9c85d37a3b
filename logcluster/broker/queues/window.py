"""Caches the batches that a queue has read and not yet delivered.

A batch is evicted when each of its records has been delivered once. Redelivered records, and those that newer ones have
displaced, are read from the log again. A stuck record may wait for days, and uses no memory meanwhile.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.broker.queues.reading import StoredBatch
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.record.queue_records import CutBatch, join_compressed, join_records

WINDOW_SIZE_BYTES_MAX: Final = 16 * MIB
"""Of one queue in one partition."""
WINDOWS_SIZE_BYTES_MAX: Final = 128 * MIB
"""Of all queues of a broker."""


class WindowMemory:
    """The memory that all windows of a broker use together.

    Attributes:
        windows: those that have batches. The one that has gone longest without a new batch is first.
    """

    __slots__ = ("size_bytes", "size_bytes_max", "windows")

    def __init__(self) -> None:
        self.size_bytes = 0
        self.windows: dict[RecordWindow, None] = {}
        self.size_bytes_max = WINDOWS_SIZE_BYTES_MAX

    def resize(self, size_bytes_max: int) -> None:
        """Change the budget. The newest window is spared, because one batch may exceed it."""
        self.size_bytes_max = size_bytes_max
        while len(self.windows) > 1 and self.size_bytes > size_bytes_max:
            next(iter(self.windows))._remove(-1)


class HeldBatch:
    """A batch in the window."""

    __slots__ = ("cut", "data", "generation", "records_size_bytes", "size_bytes", "waiting_count")

    def __init__(self, stored: StoredBatch, cut: CutBatch) -> None:
        self.data = stored.data
        self.generation = stored.generation
        self.cut = cut
        self.waiting_count = len(cut.offsets)
        self.records_size_bytes = sum(map(len, cut.records))
        self.size_bytes = len(stored.data) + self.records_size_bytes


class Portion(NamedTuple):
    """Some records of one batch."""

    batch: HeldBatch
    offsets: Sequence[int]

    def encode(self) -> bytes:
        """One batch with these records alone: the stored one, or a result of `join_records`."""
        if len(self.offsets) == len(self.batch.cut.offsets):
            return self.batch.data
        return join_records(self.batch.cut, self.offsets)

    def encode_within(self, size_bytes_max: int) -> bytes:
        """As `encode`, but records that were stored compressed are compressed again if they exceed this size."""
        data = self.encode()
        if len(data) > max(size_bytes_max, len(self.batch.data)):
            return join_compressed(self.batch.cut, self.offsets)
        return data

    def sizes(self) -> list[tuple[int, int]]:
        """Offset and size in bytes of each, uncompressed."""
        cut = self.batch.cut
        return [(offset, len(cut.records[bisect_left(cut.offsets, offset)])) for offset in self.offsets]


class RecordWindow:
    """The cached batches of one queue partition."""

    def __init__(self, memory: WindowMemory) -> None:
        self._memory = memory
        self.generation = -1
        """Of the log; batches that were read in another one are not kept."""
        self._bases: list[int] = []
        self._batches: list[HeldBatch] = []
        self.size_bytes = 0
        self.record_size_bytes = 0
        """About how large a record is, going by those that are here or were last; 0: nobody knows."""
        self._records_size_bytes = self._record_count = 0

    def add(self, batch: HeldBatch) -> None:
        """Keep the batch that follows, and push out the oldest ones if that is too much."""
        if batch.generation != self.generation:
            return
        if self._bases and self._bases[-1] >= batch.cut.header.base_offset:
            self.add_again(batch, batch.waiting_count)  # records with a priority were read ahead of it
            return
        self._bases.append(batch.cut.header.base_offset)
        self._batches.append(batch)
        self._count(batch, 1)
        self._push_out(batch)

    def _push_out(self, newest: HeldBatch) -> None:
        windows = self._memory.windows
        windows.pop(self, None)
        while windows and self._memory.size_bytes > self._memory.size_bytes_max:
            next(iter(windows))._remove(-1)  # its last batch is the one that it needs last
        windows[self] = None
        while len(self._batches) > 1 and (
            self.size_bytes > WINDOW_SIZE_BYTES_MAX or self._memory.size_bytes > self._memory.size_bytes_max
        ):
            probe("queue.window.pushed_out")
            self._remove(-1 if self._batches[0] is newest else 0)

    def add_again(self, batch: HeldBatch, waiting_count: int) -> None:
        """Keep a batch that was taken out or read again, since so many more of its records will be asked for."""
        if batch.generation != self.generation:
            return
        base_offset = batch.cut.header.base_offset
        index = bisect_right(self._bases, base_offset)
        if index and self._bases[index - 1] == base_offset:
            self._batches[index - 1].waiting_count += waiting_count
        elif waiting_count > 0:
            probe("queue.window.kept_again")
            batch.waiting_count = waiting_count
            self._bases.insert(index, base_offset)
            self._batches.insert(index, batch)
            self._count(batch, 1)
            self._push_out(batch)

    def take(self, offsets: Sequence[int]) -> tuple[list[Portion], list[int]]:
        """The records at these ascending offsets, and the offsets of those that are not here."""
        portions: list[Portion] = []
        missing: list[int] = []
        position, count = 0, len(offsets)
        emptied: list[int] = []
        while position < count:
            index = bisect_right(self._bases, offsets[position]) - 1
            batch = self._batches[index] if index >= 0 else None
            if batch is None or offsets[position] > batch.cut.header.last_offset:
                missing.append(offsets[position])
                position += 1
                continue
            end = position + 1
            last_offset = batch.cut.header.last_offset
            while end < count and offsets[end] <= last_offset:
                end += 1
            portions.append(Portion(batch, offsets[position:end]))
            batch.waiting_count -= end - position
            if batch.waiting_count <= 0:
                emptied.append(index)
            position = end
        for index in reversed(emptied):
            self._remove(index)
        return portions, missing

    def follow(self, generation: int, log_start_offset: int) -> None:
        """Forget the batches that the log may not have any more."""
        if generation != self.generation:
            self.generation = generation
            self.clear()
        while self._batches and self._batches[0].cut.header.last_offset < log_start_offset:
            self._remove(0)

    def clear(self) -> None:
        """Forget everything."""
        self._memory.size_bytes -= self.size_bytes
        self.size_bytes = self._records_size_bytes = self._record_count = 0
        self._memory.windows.pop(self, None)
        self._bases.clear()
        self._batches.clear()

    def _remove(self, index: int) -> None:
        del self._bases[index]
        self._count(self._batches.pop(index), -1)
        if not self._batches:
            del self._memory.windows[self]

    def _count(self, batch: HeldBatch, sign: int) -> None:
        self.size_bytes += sign * batch.size_bytes
        self._memory.size_bytes += sign * batch.size_bytes
        self._records_size_bytes += sign * batch.records_size_bytes
        self._record_count += sign * len(batch.cut.offsets)
        if self._record_count:
            self.record_size_bytes = self._records_size_bytes // self._record_count
