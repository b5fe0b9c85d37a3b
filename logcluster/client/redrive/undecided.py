"""Finds the undecided dead letters of a partition, with one bit of memory for each. Performs no I/O."""

from __future__ import annotations

from typing import Final

from logcluster.client.records import ConsumerRecord
from logcluster.record.dead_letters import read_history, settled_offsets

_WORD_BITS: Final = 4096


class OffsetSet:
    """A set of offsets that is compact if they lie close together."""

    def __init__(self) -> None:
        self._words: dict[int, int] = {}

    def __contains__(self, offset: int) -> bool:
        number, bit = divmod(offset, _WORD_BITS)
        return bool(self._words.get(number, 0) >> bit & 1)

    def add(self, offset: int) -> None:
        """Add one offset."""
        number, bit = divmod(offset, _WORD_BITS)
        self._words[number] = self._words.get(number, 0) | 1 << bit

    def remove(self, offsets: range) -> int:
        """Remove a range of any length, and return how many of its offsets were in the set."""
        count = 0
        numbers = range(offsets.start // _WORD_BITS, (offsets.stop - 1) // _WORD_BITS + 1)
        for number in numbers if len(numbers) <= len(self._words) else [one for one in self._words if one in numbers]:
            low = max(0, offsets.start - number * _WORD_BITS)
            high = min(_WORD_BITS, offsets.stop - number * _WORD_BITS)
            if high <= low or number not in self._words:
                continue
            removed = self._words[number] & ((1 << high) - (1 << low))
            count += removed.bit_count()
            self._words[number] ^= removed
            if not self._words[number]:
                del self._words[number]
        return count

    def bounds(self) -> range:
        """The shortest range that includes all offsets."""
        if not self._words:
            return range(0)
        first, last = min(self._words), max(self._words)
        lowest_bit = self._words[first] & -self._words[first]
        return range(
            first * _WORD_BITS + lowest_bit.bit_length() - 1, last * _WORD_BITS + self._words[last].bit_length()
        )


class UndecidedOffsets:
    """The offsets of the undecided dead letters within `span`, built from the partition's records in log order.

    A mark follows the dead letters that it settles, so the records after `span` must be added too.
    """

    def __init__(self, span: range) -> None:
        self.span = span
        self.offsets = OffsetSet()
        self._first_foreign = span.stop

    def add(self, record: ConsumerRecord) -> None:
        """Take the next record of the partition."""
        if record.offset in self.span and read_history(record.headers) is not None:
            self.offsets.add(record.offset)
            return
        marked = settled_offsets(record.headers, record.value)
        if marked is None:
            self._first_foreign = min(self._first_foreign, record.offset)
        elif read_history(record.headers) is None:  # a dead letter can have any header, and still settles nothing
            for offsets in marked:
                self.offsets.remove(offsets)

    @property
    def first_kept_offset(self) -> int:
        """Everything in the span below this offset is a settled dead letter or a mark."""
        bounds = self.offsets.bounds()
        return min(self._first_foreign, bounds.start) if bounds else self._first_foreign
