"""Finds pages of parked records by time and by key, without decoding them."""

from __future__ import annotations

import heapq
from array import array
from bisect import bisect_left
from typing import Final

_NUMBER_BITS: Final = 40
_BUCKET_COUNT: Final = 256


class PageTimes:
    """The time at which each page must be examined next."""

    __slots__ = ("_heap", "_times")

    def __init__(self) -> None:
        self._times: dict[int, int] = {}
        self._heap: list[tuple[int, int]] = []

    def lower(self, number: int, time_ms: int) -> None:
        """Examine a page no later than this."""
        if time_ms < self._times.get(number, time_ms + 1):
            self._times[number] = time_ms
            heapq.heappush(self._heap, (time_ms, number))
            if len(self._heap) > 2 * len(self._times):
                self._heap = sorted([(at_ms, page) for page, at_ms in self._times.items()])

    def discard(self, number: int) -> None:
        self._times.pop(number, None)

    def next_ms(self) -> int | None:
        heap = self._heap
        while heap and self._times.get(heap[0][1]) != heap[0][0]:
            heapq.heappop(heap)
        return heap[0][0] if heap else None

    def take(self, wall_ms: int) -> int | None:
        """Remove and return the page that has been due the longest."""
        if (next_ms := self.next_ms()) is None or next_ms > wall_ms:
            return None
        _, number = heapq.heappop(self._heap)
        del self._times[number]
        return number


class PageKeys:
    """The pages in which each 32-bit key hash occurs, at eight bytes for each pair."""

    __slots__ = ("_buckets", "count")

    def __init__(self) -> None:
        self._buckets: dict[int, array[int]] = {}
        self.count = 0

    def add(self, key: int, number: int) -> None:
        high, low = divmod(key, _BUCKET_COUNT)
        bucket = self._buckets.get(low) or self._buckets.setdefault(low, array("Q"))
        index = bisect_left(bucket, entry := high << _NUMBER_BITS | number)
        if index == len(bucket) or bucket[index] != entry:
            bucket.insert(index, entry)
            self.count += 1

    def remove(self, key: int, number: int) -> None:
        high, low = divmod(key, _BUCKET_COUNT)
        bucket = self._buckets[low]
        del bucket[bisect_left(bucket, high << _NUMBER_BITS | number)]
        self.count -= 1
        if not bucket:
            del self._buckets[low]

    def first(self, key: int | None) -> int | None:
        """The lowest page that has this key."""
        if key is None or (bucket := self._buckets.get(key % _BUCKET_COUNT)) is None:
            return None
        lowest = key // _BUCKET_COUNT << _NUMBER_BITS
        index = bisect_left(bucket, lowest)
        return bucket[index] - lowest if index < len(bucket) and bucket[index] - lowest < 1 << _NUMBER_BITS else None
