"""Finds the undecided dead letters of a partition, with one bit of memory for each. Performs no I/O."""

from __future__ import annotations

from typing import Final

from logcluster.client.records import ConsumerRecord
from logcluster.record.dead_letters import read_history, settled_offsets

_WORD_BITS: Final = 4096


class UndecidedOffsets:
    """The offsets of the undecided dead letters within `span`, built from the partition's records in log order.

    A mark follows the dead letters that it settles, so the records after `span` must be added too.
    """

    def __init__(self, span: range) -> None:
        self.span = span
        self.first_foreign: int | None = None
        """The offset of the first record in the span that is neither a dead letter nor a mark."""
        self._words: dict[int, int] = {}

    def __contains__(self, offset: int) -> bool:
        number, bit = divmod(offset, _WORD_BITS)
        return bool(self._words.get(number, 0) >> bit & 1)

    def add(self, record: ConsumerRecord) -> None:
        """Take the next record of the partition."""
        is_within = record.offset in self.span
        if is_within and read_history(record.headers) is not None:
            number, bit = divmod(record.offset, _WORD_BITS)
            self._words[number] = self._words.get(number, 0) | 1 << bit
            return
        marked = settled_offsets(record.headers, record.value)
        if marked is None:
            if is_within and self.first_foreign is None:
                self.first_foreign = record.offset
        elif read_history(record.headers) is None:  # a dead letter can have any header, and still settles nothing
            for offsets in marked:
                self._remove(offsets)

    def _remove(self, offsets: range) -> None:
        numbers = range(offsets.start // _WORD_BITS, (offsets.stop - 1) // _WORD_BITS + 1)
        for number in numbers if len(numbers) <= len(self._words) else [one for one in self._words if one in numbers]:
            low = max(0, offsets.start - number * _WORD_BITS)
            high = min(_WORD_BITS, offsets.stop - number * _WORD_BITS)
            if high <= low:
                continue
            if word := self._words.get(number, 0) & ~((1 << high) - (1 << low)):
                self._words[number] = word
            else:
                self._words.pop(number, None)

    def bounds(self) -> range:
        """The shortest range that includes all undecided dead letters; it starts at the span's end if there is none."""
        if not self._words:
            return range(self.span.stop, self.span.stop)
        first, last = min(self._words), max(self._words)
        lowest_bit = self._words[first] & -self._words[first]
        return range(
            first * _WORD_BITS + lowest_bit.bit_length() - 1, last * _WORD_BITS + self._words[last].bit_length()
        )
