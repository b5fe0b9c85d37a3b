"""An index of one group's undecided dead letters, by error. Performs no I/O.

The index is built from the dead-letter topic in log order. It holds 27 bytes for each dead letter and no contents. Its
size is bounded: when it is full, it skips further dead letters until enough of the indexed ones are settled.
"""

from __future__ import annotations

import heapq
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter, OrderedDict, deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import compress, islice
from typing import Final, NamedTuple

from logcluster.apps.console.pages.dead_letters.patterns import error_key
from logcluster.client.records import ConsumerRecord
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.record.dead_letters import SETTLED_HEADER, LetterHistory, read_history, settled_offsets

LETTERS_MAX: Final = 1_200_000
ERROR_GROUPS_MAX: Final = 200
ORIGINS_MAX: Final = 10_000
REDRIVES_MAX: Final = 5_000
"""The number of records whose latest redrives are remembered."""
DISCARDS_MAX: Final = 5_000
"""The number of dead letters that are remembered as discarded."""
OTHER_KEY: Final = "other"
"""The key of the error group that takes all errors beyond `ERROR_GROUPS_MAX`."""
UNKNOWN_ORIGIN: Final = TopicPartition("", 0)
"""Stands for all original partitions beyond `ORIGINS_MAX`."""
_BLOCK_LETTERS: Final = 2048
_REDRIVES_PER_RECORD_MAX: Final = 5
_SETTLED: Final = 0
_OTHER: Final = 255


@dataclass(slots=True)
class ErrorGroup:
    """The dead letters whose errors differ only in IDs and numbers."""

    key: str
    number: int
    reason: str
    example: str
    count: int = 0
    is_varied: bool = False
    """Whether some errors differ from the example."""


class Entry(NamedTuple):
    """When a dead letter was written, and its position in the dead-letter topic."""

    time_ms: int
    partition: int
    offset: int


class Redrive(NamedTuple):
    """When a dead letter was sent back, and its position in the dead-letter topic."""

    time_ms: int
    partition: int
    offset: int


class _Block:
    """Consecutive dead letters of a partition, as columns. Work on one block is short enough for the event loop."""

    __slots__ = ("count", "errors", "offsets", "origin_offsets", "origins", "times_ms")

    def __init__(self) -> None:
        self.count = 0
        self.errors = bytearray()
        self.offsets = array("q")
        self.times_ms = array("q")
        self.origins = array("H")
        self.origin_offsets = array("q")

    def drop_settled(self) -> None:
        kept = self.errors
        self.errors = bytearray(compress(kept, kept))
        self.offsets = array("q", compress(self.offsets, kept))
        self.times_ms = array("q", compress(self.times_ms, kept))
        self.origins = array("H", compress(self.origins, kept))
        self.origin_offsets = array("q", compress(self.origin_offsets, kept))

    def places(self, error: ErrorGroup | None, *, newest_first: bool) -> Iterator[int]:
        errors = self.errors
        if error is None:
            order = range(len(errors))
            yield from (place for place in (reversed(order) if newest_first else order) if errors[place])
            return
        place = errors.rfind(error.number) if newest_first else errors.find(error.number)
        while place >= 0:
            yield place
            place = errors.rfind(error.number, 0, place) if newest_first else errors.find(error.number, place + 1)


def _first_offset(block: _Block) -> int:
    return block.offsets[0]


class LetterIndex:
    """The undecided dead letters of `group` among the records that were added."""

    def __init__(self, group: str, *, letters_max: int = LETTERS_MAX) -> None:
        self.group = group
        self.count = 0
        self.positions: dict[int, int] = {}
        """The offset of the next record to add, by partition."""
        self.skipped: dict[int, int] = {}
        """The offset of the first dead letter that did not fit, by partition."""
        self.errors: dict[str, ErrorGroup] = {}
        self._letters_max = letters_max
        self._numbered: dict[int, ErrorGroup] = {}
        self._blocks: dict[int, list[_Block]] = {}
        self._origins = [UNKNOWN_ORIGIN]
        self._origin_numbers: dict[tuple[str, int], int] = {}
        self._counts: dict[int, Counter[int]] = {}
        """By error number and origin number."""
        self._redrives: OrderedDict[tuple[int, int], tuple[Redrive, ...]] = OrderedDict()
        self._discards: deque[tuple[int, int]] = deque(maxlen=DISCARDS_MAX)
        self._last_error: tuple[str, str, str] | None = None

    # Building.

    def add(self, record: ConsumerRecord) -> Iterator[None]:
        """Take the next record of a partition. Exhaust the iterator, which pauses between the steps of a long task."""
        history = read_history(record.headers)
        if history is None:
            redriven_ms = record.timestamp_ms if (SETTLED_HEADER, b"redriven") in record.headers else None
            is_discard = (SETTLED_HEADER, b"purged") in record.headers
            for offsets in settled_offsets(record.headers, record.value) or ():
                yield from self.remove(record.partition, offsets, redriven_ms, is_discard=is_discard)
                yield
        self.take(record, history if history is not None and history.group == self.group else None)

    def take(self, record: ConsumerRecord, history: LetterHistory | None) -> None:
        """Take the next record of a partition, which is a dead letter of the group if it has a history."""
        if history is not None:
            if record.partition in self.skipped or self.count >= self._letters_max:
                self.skipped.setdefault(record.partition, record.offset)
            else:
                self._add_letter(record.partition, record.offset, history)
        self.positions[record.partition] = record.offset + 1

    def _add_letter(self, partition: int, offset: int, history: LetterHistory) -> None:
        blocks = self._blocks.setdefault(partition, [])
        if not blocks or len(blocks[-1].errors) >= _BLOCK_LETTERS:
            blocks.append(_Block())
        block, error, origin = blocks[-1], self._error_group(history), self._origin_number(history)
        block.errors.append(error.number)
        block.offsets.append(offset)
        block.times_ms.append(history.time_ms)
        block.origins.append(origin)
        block.origin_offsets.append(history.offset)
        block.count += 1
        error.count += 1
        self.count += 1
        self._counts[error.number][origin] += 1

    def _error_group(self, history: LetterHistory) -> ErrorGroup:
        if self._last_error is None or self._last_error[:2] != (history.reason, history.error):
            self._last_error = history.reason, history.error, error_key(history.reason, history.error)
        key, text = self._last_error[2], history.error[:QUEUE_TEXT_LENGTH_MAX]
        # No group is added while the rest has members, so all dead letters with one key are in the same group.
        error = self.errors.get(key) or self.errors.get(OTHER_KEY)
        if error is None:
            if len(self.errors) < ERROR_GROUPS_MAX:
                number = next(one for one in range(1, _OTHER) if one not in self._numbered)
                error = ErrorGroup(key, number, history.reason[:QUEUE_TEXT_LENGTH_MAX], text)
            else:
                error = ErrorGroup(OTHER_KEY, _OTHER, "", "")
            self.errors[error.key] = self._numbered[error.number] = error
            self._counts[error.number] = Counter()
        if text != error.example:
            error.is_varied = True
        return error

    def _origin_number(self, history: LetterHistory) -> int:
        number = self._origin_numbers.get((history.topic, history.partition))
        if number is not None:
            return number
        if len(self._origins) > ORIGINS_MAX or len(history.topic) > TOPIC_NAME_LENGTH_MAX:
            return 0
        self._origin_numbers[history.topic, history.partition] = len(self._origins)
        self._origins.append(TopicPartition(history.topic, history.partition))
        return len(self._origins) - 1

    def remove(
        self, partition: int, offsets: range, redriven_ms: int | None = None, *, is_discard: bool = False
    ) -> Iterator[None]:
        """Forget dead letters that are settled or deleted. Exhaust the iterator, which pauses after each block."""
        blocks = self._blocks.get(partition, [])
        first = max(0, bisect_right(blocks, offsets.start, key=_first_offset) - 1)
        for block in blocks[first : bisect_left(blocks, offsets.stop, key=_first_offset)]:
            for place in range(bisect_left(block.offsets, offsets.start), bisect_left(block.offsets, offsets.stop)):
                if block.errors[place] != _SETTLED:
                    if redriven_ms is not None:
                        self._remember(block, place, Redrive(redriven_ms, partition, block.offsets[place]))
                    elif is_discard:
                        self._discards.append((partition, block.offsets[place]))
                    self._settle(block, place)
            if not block.count:
                blocks.remove(block)
            elif block.count < len(block.errors) // 2:
                block.drop_settled()
            yield

    def _settle(self, block: _Block, place: int) -> None:
        error = self._numbered[block.errors[place]]
        block.errors[place] = _SETTLED
        block.count -= 1
        error.count -= 1
        self.count -= 1
        self._counts[error.number][block.origins[place]] -= 1
        if not error.count:
            del self.errors[error.key], self._numbered[error.number], self._counts[error.number]

    def _remember(self, block: _Block, place: int, redrive: Redrive) -> None:
        original = block.origins[place], block.origin_offsets[place]
        self._redrives[original] = (*self._redrives.pop(original, ()), redrive)[-_REDRIVES_PER_RECORD_MAX:]
        if len(self._redrives) > REDRIVES_MAX:
            self._redrives.popitem(last=False)

    def rewind_if_there_is_room(self) -> None:
        """Go back to the skipped dead letters. Adding a mark for a second time changes nothing."""
        if self.skipped and self.count <= self._letters_max // 2:
            self.positions |= self.skipped
            self.skipped = {}

    # Queries.

    def covered(self) -> dict[int, int]:
        """The offset below which every undecided dead letter is indexed, by partition."""
        return self.positions | self.skipped

    def is_undecided(self, partition: int, offset: int) -> bool | None:
        """Whether the dead letter is neither sent back nor discarded; None if the index does not cover it."""
        if offset >= self.covered().get(partition, 0):
            return None
        blocks = self._blocks.get(partition, [])
        after = bisect_right(blocks, offset, key=_first_offset)
        if not after:
            return False
        block = blocks[after - 1]
        place = bisect_left(block.offsets, offset)
        return place < len(block.offsets) and block.offsets[place] == offset and block.errors[place] != _SETTLED

    def is_discarded(self, partition: int, offset: int) -> bool:
        """Whether the dead letter is among those that were discarded last."""
        return (partition, offset) in self._discards

    def entries(self, error: ErrorGroup | None, start: int, count: int, *, newest_first: bool) -> list[Entry]:
        """A slice of the dead letters of an error group, or of all, by time. The cost grows with `start`."""

        def of(partition: int, blocks: list[_Block]) -> Iterator[Entry]:
            for block in reversed(blocks) if newest_first else blocks:
                for place in block.places(error, newest_first=newest_first):
                    yield Entry(block.times_ms[place], partition, block.offsets[place])

        merged = heapq.merge(*(of(*item) for item in self._blocks.items()), reverse=newest_first)
        return list(islice(merged, start, start + count))

    def origins(self, error: ErrorGroup | None) -> Counter[TopicPartition]:
        """The number of dead letters by original partition."""
        found: Counter[TopicPartition] = Counter()
        for counts in self._counts.values() if error is None else [self._counts[error.number]]:
            found.update({self._origins[number]: count for number, count in counts.items() if count})
        return found

    def originals_before(
        self, error: ErrorGroup | None, starts: Mapping[TopicPartition, int]
    ) -> Iterator[Counter[TopicPartition]]:
        """For each block, count the dead letters whose original record lies before the start of its partition."""
        limits = {self._origin_numbers.get(name, 0): start for name, start in starts.items()}
        highest = max(limits.values(), default=0)
        for block in [block for blocks in self._blocks.values() for block in blocks] if highest else ():
            if min(block.origin_offsets) >= highest:
                yield Counter()
                continue
            yield Counter(
                self._origins[origin]
                for number, origin, offset in zip(block.errors, block.origins, block.origin_offsets, strict=True)
                if offset < limits.get(origin, 0) and (number != _SETTLED if error is None else number == error.number)
            )

    def redrives(self, history: LetterHistory) -> tuple[Redrive, ...]:
        """The remembered redrives of the dead letters that were made from the same original record, oldest first."""
        origin = self._origin_numbers.get((history.topic, history.partition))
        return () if origin is None else self._redrives.get((origin, history.offset), ())
