"""Splits a change that is too large for one batch, or a state that is too large for one response.

The parts of a change are written first and its progress last, so the queue's progress is unchanged until the end. A
partial change from a leader that crashed is still consistent. A record with a stored history is also unfinished in the
old state. A record whose history was removed had been settled, but no worker has received a confirmation of that.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from logcluster.core.queues.pages import PAGE_BASE
from logcluster.model.limits import MIB
from logcluster.model.queues import QueueRecordState, QueueStateChange

PART_SIZE_BYTES_MAX: Final = 4 * MIB
"""Of a change; a batch may have twice as much, and the progress is beside it."""
ANSWER_SIZE_BYTES_MAX: Final = 32 * MIB
_KEY_SIZE_BYTES: Final = 400
"""At most: names of topic id, partition and group, and an offset."""
_VALUE_SIZE_BYTES: Final = 400
"""At most, without the text: numbers, and a transactional id."""
_CHARACTER_SIZE_BYTES: Final = 4


class Part(NamedTuple):
    """Some of the records of a change."""

    records: tuple[QueueRecordState, ...]
    removed_offsets: tuple[int, ...]


def removals_per_part() -> int:
    """How many histories are removed at once."""
    return PART_SIZE_BYTES_MAX // _KEY_SIZE_BYTES


def take_part(records: Sequence[QueueRecordState], *, size_bytes_max: int | None = None) -> int:
    """How many of the records, from the first on, make one part; at least one, if there is one.

    Args:
        size_bytes_max: None: that of a part of a change.
    """
    size_bytes, size_bytes_max = 0, size_bytes_max or PART_SIZE_BYTES_MAX
    for count, record in enumerate(records):
        size_bytes += _KEY_SIZE_BYTES + _VALUE_SIZE_BYTES + _CHARACTER_SIZE_BYTES * len(record.last_reason)
        size_bytes += len(record.traceback.encode()) + len(record.page)
        if record.owed_to:
            size_bytes += _CHARACTER_SIZE_BYTES * sum([len(name) + 1 for name in record.owed_to])
        if count and size_bytes > size_bytes_max:
            return count
    return len(records)


def split_change(change: QueueStateChange) -> tuple[list[Part], QueueStateChange]:
    """Parts that go ahead, and the change that is left; none as a rule."""
    ahead: list[Part] = []
    records, removed_offsets = change.records, change.removed_offsets
    while (count := take_part(records)) < len(records):
        ahead.append(Part(records[:count], ()))
        records = records[count:]
    if (
        records
        and len(removed_offsets) > removals_per_part()
        and (records[-1].page or removed_offsets[-1] >= PAGE_BASE)
    ):
        # A record that moves into or out of a page must be stored in its new place before it leaves the old one.
        ahead.append(Part(records, ()))
        records = ()
    while len(removed_offsets) > removals_per_part():
        ahead.append(Part((), removed_offsets[: removals_per_part()]))
        removed_offsets = removed_offsets[removals_per_part() :]
    return ahead, replace(change, records=records, removed_offsets=removed_offsets) if ahead else change
