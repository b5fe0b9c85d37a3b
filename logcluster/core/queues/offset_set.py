"""A set of offsets that lists its smallest members without looking at all of them."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable
from typing import Final

_BUCKET_BITS: Final = 8


class OffsetSet:
    """Offsets in buckets of neighbours; only the bucket numbers are kept in order."""

    __slots__ = ("_buckets", "_count", "_numbers")

    def __init__(self, offsets: Iterable[int] = ()) -> None:
        self._buckets: dict[int, set[int]] = {}
        self._numbers: list[int] = []
        self._count = 0
        for offset in offsets:
            self.add(offset)

    def __len__(self) -> int:
        return self._count

    def __contains__(self, offset: int) -> bool:
        return offset in self._buckets.get(offset >> _BUCKET_BITS, ())

    def add(self, offset: int) -> None:
        """Add an offset unless it is a member."""
        number = offset >> _BUCKET_BITS
        bucket = self._buckets.get(number)
        if bucket is None:
            bucket = self._buckets[number] = set()
            insort(self._numbers, number)
        if offset not in bucket:
            bucket.add(offset)
            self._count += 1

    def discard(self, offset: int) -> None:
        """Remove an offset if it is a member."""
        number = offset >> _BUCKET_BITS
        bucket = self._buckets.get(number)
        if bucket is None or offset not in bucket:
            return
        bucket.remove(offset)
        self._count -= 1
        if not bucket:
            del self._buckets[number], self._numbers[bisect_left(self._numbers, number)]

    def smallest(self) -> int | None:
        """The smallest member; None if the set is empty."""
        return min(self._buckets[self._numbers[0]]) if self._count else None

    def first(self, count_max: int, *, from_offset: int = 0, below_offset: int | None = None) -> list[int]:
        """Up to `count_max` members within a range of offsets, in ascending order."""
        found: list[int] = []
        for index in range(bisect_left(self._numbers, from_offset >> _BUCKET_BITS), len(self._numbers)):
            found += sorted([offset for offset in self._buckets[self._numbers[index]] if offset >= from_offset])
            if len(found) >= count_max or (below_offset is not None and found and found[-1] >= below_offset):
                break
        if below_offset is not None:
            del found[bisect_left(found, below_offset) :]
        return found[:count_max]
