"""Keeps the recently appended bytes of all logs of a broker in memory, within one budget.

Consumers and followers that keep up are served from here without file access. The cache evicts the oldest entries of
all logs, or of one log if that log exceeds its own limit. Age is tracked only by generation, so an append costs one
dictionary update, and an eviction drops many entries at once.

An entry holds the batches of one append. It never spans two segments, and it is dropped when the log truncates,
deletes or compacts its records.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from typing import Final

from logcluster.model.limits import TAIL_CACHE_SIZE_BYTES_MAX
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.storage.batch_scan import LogRead, take_batches

_ENTRY_OVERHEAD_BYTES: Final = 200
"""The memory overhead of an entry, so that many small appends also count against the budget."""
GENERATIONS: Final = 8
"""The budget holds this many generations."""


class TailCache:
    """The budget that the logs of a broker share.

    Attributes:
        generation: the end offset of each log that has appended in the current generation.
        added_bytes, removed_bytes: running totals, which the tails update.
        trim_at_bytes: a tail calls `trim` when `added_bytes` exceeds it.
    """

    __slots__ = (
        "_generation_start_bytes", "_generations", "_size_bytes_max", "added_bytes", "generation", "removed_bytes",
        "trim_at_bytes",
    )  # fmt: skip

    def __init__(self, *, size_bytes_max: int = TAIL_CACHE_SIZE_BYTES_MAX) -> None:
        self.generation: dict[LogTail, int] = {}
        self.added_bytes = self.removed_bytes = self.trim_at_bytes = 0
        self._size_bytes_max = size_bytes_max
        self._generations = deque([self.generation])
        self._generation_start_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self.added_bytes - self.removed_bytes

    @property
    def size_bytes_max(self) -> int:
        return self._size_bytes_max

    def resize(self, size_bytes_max: int) -> None:
        """Change the budget, and drop the oldest entries beyond it."""
        self._size_bytes_max = size_bytes_max
        self.trim()

    def trim(self) -> None:
        """Start a new generation if this one is full, and drop the oldest entries beyond the budget."""
        budget, generations = self._size_bytes_max, self._generations
        if self.added_bytes - self._generation_start_bytes > budget // GENERATIONS:
            self._generation_start_bytes, self.generation = self.added_bytes, {}
            generations.append(self.generation)
            if len(generations) > 2 * GENERATIONS:  # the logs' own limits have kept the cache below its budget
                newer, oldest = generations[1], generations.popleft()
                oldest.update(newer)
                generations[0] = oldest
        while self.added_bytes - self.removed_bytes > budget:
            if generations[0]:
                tail, end_offset = generations[0].popitem()
                if tail.evict_below(end_offset):
                    generations[0][tail] = end_offset
            else:
                generations.popleft()
        self.trim_at_bytes = min(self.removed_bytes + budget, self._generation_start_bytes + budget // GENERATIONS)

    def forget(self, tail: LogTail) -> None:
        """Remove an empty tail from all generations."""
        for generation in tuple(self._generations):
            generation.pop(tail, None)


class LogTail:
    """The newest appends of one log, contiguous up to its end."""

    __slots__ = ("_base_offsets", "_cache", "_data", "_next_offsets", "size_bytes", "size_bytes_max")

    def __init__(self, cache: TailCache, *, size_bytes_max: int) -> None:
        self._cache = cache
        self._base_offsets: list[int] = []
        self._next_offsets: list[int] = []
        self._data: list[bytes] = []
        self.size_bytes = 0
        self.size_bytes_max = size_bytes_max

    def append(self, data: bytes, base_offset: int, next_offset: int) -> None:
        """Add the log's next append."""
        self._base_offsets.append(base_offset)
        self._next_offsets.append(next_offset)
        self._data.append(data)
        cache, size_bytes = self._cache, len(data) + _ENTRY_OVERHEAD_BYTES
        cache.generation[self] = next_offset
        cache.added_bytes += size_bytes
        self.size_bytes += size_bytes
        while self.size_bytes > self.size_bytes_max:
            self._drop(slice(len(self._data) // 32 + 1))
        if cache.added_bytes > cache.trim_at_bytes:
            cache.trim()

    def read(self, start_offset: int, *, size_bytes_max: int, end_offset: int) -> LogRead | None:
        """Return whole batches from the one that contains `start_offset`; None if it is not cached.

        Nothing at or after `end_offset` is returned. The first batch is returned even if it exceeds `size_bytes_max`.
        """
        base_offsets, next_offsets, data = self._base_offsets, self._next_offsets, self._data
        count = len(base_offsets)
        if not count or start_offset < base_offsets[0]:
            return None
        index = count - 1 if start_offset >= base_offsets[-1] else bisect_right(base_offsets, start_offset) - 1
        if next_offsets[index] <= start_offset:  # in a gap between two entries
            index += 1
            if index == count:
                return None
        first, next_offset = data[index], next_offsets[index]
        if base_offsets[index] < start_offset or next_offset > end_offset or len(first) > size_bytes_max:
            first, next_offset = take_batches(first, start_offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
        index += 1
        if index == count or next_offset != next_offsets[index - 1] or base_offsets[index] >= end_offset:
            return LogRead(first, next_offset, True)
        return self._read_following(first, index, size_bytes_max - len(first), end_offset)

    def _read_following(self, first: bytes, index: int, remaining_bytes: int, end_offset: int) -> LogRead:
        """Return `first`, followed by as many batches from entry `index` on as fit in `remaining_bytes`."""
        next_offsets, data = self._next_offsets, self._data
        last, count = index, len(data)
        while last < count and next_offsets[last] <= end_offset and len(data[last]) <= remaining_bytes:
            remaining_bytes -= len(data[last])
            last += 1
        parts, next_offset = [first, *data[index:last]], next_offsets[last - 1]
        if last < count and self._base_offsets[last] < end_offset and remaining_bytes > 0:
            part, part_end = take_batches(
                data[last], next_offset, size_bytes_max=remaining_bytes, end_offset=end_offset
            )
            if len(part) <= remaining_bytes:
                parts.append(part)
                next_offset = part_end
        return LogRead(b"".join(parts), next_offset, True)

    def since(self, offset: int, size_bytes_max: int) -> bytes:
        """All appends from the one that starts at `offset`; empty if they are not all in memory, or are larger."""
        base_offsets = self._base_offsets
        if base_offsets and base_offsets[-1] == offset:
            data = self._data[-1]
            return data if len(data) <= size_bytes_max else b""
        index = bisect_right(base_offsets, offset) - 1
        if (
            index < 0
            or base_offsets[index] != offset
            or (len(base_offsets) - index) * HEADER_SIZE_BYTES > size_bytes_max
        ):
            return b""
        parts = self._data[index:]
        return b"".join(parts) if sum(map(len, parts)) <= size_bytes_max else b""

    def drop_below(self, offset: int) -> None:
        """Drop the entries that end at or below `offset`, because the log has deleted or rewritten their records."""
        self._drop(slice(bisect_right(self._next_offsets, offset)))

    def evict_below(self, offset: int) -> bool:
        """Like `drop_below`, but drop only a fraction of the tail. Return whether more such entries remain."""
        count, count_max = bisect_right(self._next_offsets, offset), len(self._data) // GENERATIONS + 1
        self._drop(slice(min(count, count_max)))
        return count > count_max

    def truncate_to(self, offset: int) -> None:
        """Drop the entries that extend beyond `offset`, or all entries if the rest does not end exactly there."""
        self._drop(slice(bisect_right(self._next_offsets, offset), None))
        if self._next_offsets[-1:] != [offset]:
            self.clear()

    def clear(self) -> None:
        """Drop all entries."""
        self._drop(slice(None))
        self._cache.forget(self)

    def _drop(self, entries: slice) -> None:
        dropped = self._data[entries]
        size_bytes = sum(map(len, dropped)) + len(dropped) * _ENTRY_OVERHEAD_BYTES
        del self._base_offsets[entries], self._next_offsets[entries], self._data[entries]
        self.size_bytes -= size_bytes
        self._cache.removed_bytes += size_bytes
