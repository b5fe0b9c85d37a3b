"""Stores recent first leases compactly, as runs of consecutive offsets in the queue's progress.

Most leases end with a delete within moments. Writing and removing a tracked record for each of them would cost more
than the records themselves. Every write repeats all runs, so their number is limited.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from logcluster.core.queues.shrinking import shrink
from logcluster.model.errors import CorruptMessage
from logcluster.model.queues import LeaseTerm, QueueProgress, QueueRecordState

RUNS_MAX: Final = 256
_RANGE: Final = struct.Struct("<qH")
"""The first offset and the number of records. `_SHARED` follows."""
_SHARED: Final = struct.Struct("<qqiqqqB")
"""The fields of `LeaseTerm`, then the key hash (-1 for none), the expiry time and the priority."""
_RUN_SIZE_BYTES: Final = _RANGE.size + _SHARED.size


class LeaseRuns:
    """The runs that the next progress contains."""

    __slots__ = ("_first_of", "_runs", "_shrunk", "is_changed")

    def __init__(self) -> None:
        self._runs: dict[int, bytes] = {}
        """The encoded runs by first offset, oldest first."""
        self._first_of: dict[int, int] = {}
        self._shrunk: dict[int, None] = {}
        self.is_changed = False

    def add(self, offsets: range, term: LeaseTerm, key_hash: int | None, expires_at_ms: int, priority: int) -> None:
        """Add records that have no history other than this lease."""
        shared = _SHARED.pack(*term, -1 if key_hash is None else key_hash, expires_at_ms, priority)
        self._put(offsets, shared)
        self.is_changed = True

    def _put(self, offsets: range, shared: bytes) -> None:
        self._runs[offsets.start] = _RANGE.pack(offsets.start, len(offsets)) + shared
        self._first_of.update(dict.fromkeys(offsets, offsets.start))

    def discard(self, offsets: Iterable[int]) -> None:
        """Remove records that are finished, or are stored individually from now on."""
        first_of = self._first_of
        for offset in offsets if first_of else ():
            if (first := first_of.pop(offset, None)) is not None:
                self._shrunk[first] = None

    def shrink(self) -> None:
        shrink(self._first_of, self._runs)

    def take(self) -> tuple[bytes, list[int]]:
        """Return the runs for a write, and the records that no longer fit and must be stored individually."""
        runs, first_of = self._runs, self._first_of
        for first, run in [(first, runs.pop(first)) for first in self._shrunk]:
            if left := [offset for offset in _offsets_of(run) if first_of.get(offset) == first]:
                for offsets in consecutive(left):
                    self._put(offsets, run[_RANGE.size :])
        self._shrunk.clear()
        self.is_changed = False
        oldest = list(islice(runs, max(0, len(runs) - RUNS_MAX)))
        evicted = [offset for first in oldest for offset in _offsets_of(runs.pop(first))]
        for offset in evicted:
            del first_of[offset]
        return b"".join(runs.values()), evicted


def consecutive(offsets: Sequence[int]) -> Iterator[range]:
    """Split ascending offsets into ranges without gaps."""
    start = 0
    for end in range(1, len(offsets) + 1):
        if end == len(offsets) or offsets[end] != offsets[end - 1] + 1:
            yield range(offsets[start], offsets[end - 1] + 1)
            start = end


def _offsets_of(run: bytes) -> range:
    first, count = _RANGE.unpack_from(run)
    return range(first, first + count)


def _split(data: bytes) -> list[bytes]:
    if len(data) % _RUN_SIZE_BYTES:
        raise CorruptMessage("the stored leases of a queue are truncated", size_bytes=len(data))
    return [data[start : start + _RUN_SIZE_BYTES] for start in range(0, len(data), _RUN_SIZE_BYTES)]


def runs_below(data: bytes, end_offset: int) -> bytes:
    """Return encoded runs without the records from `end_offset` on."""
    return b"".join(
        _RANGE.pack(offsets.start, min(offsets.stop, end_offset) - offsets.start) + run[_RANGE.size :]
        for run in _split(data)
        if (offsets := _offsets_of(run)).start < end_offset
    )


def runs_expiring_later(data: bytes, gain_ms: int) -> bytes:
    """Return encoded runs whose records, if they expire, do so this much later."""
    runs = []
    for run in _split(data):
        *fields, expires_at_ms, priority = _SHARED.unpack_from(run, _RANGE.size)
        runs.append(run[: _RANGE.size] + _SHARED.pack(*fields, expires_at_ms and expires_at_ms + gain_ms, priority))
    return b"".join(runs)


def with_leases(progress: QueueProgress, records: Sequence[QueueRecordState]) -> list[QueueRecordState]:
    """Return the tracked records, followed by those that exist only in the progress's runs."""
    found = {record.offset: record for record in records}
    # ablation sqs-lease-runs-loaded: ()
    for run in _split(progress.leases):
        *fields, key_hash, expires_at_ms, priority = _SHARED.unpack_from(run, _RANGE.size)
        term = LeaseTerm(*fields)
        for offset in _offsets_of(run):
            if offset not in found:  # a write in parts may have stored something newer ahead of its progress
                found[offset] = QueueRecordState(
                    offset=offset,
                    key_hash=None if key_hash < 0 else key_hash,
                    first_delivered_ms=term.started_ms,
                    expires_at_ms=expires_at_ms,
                    priority=priority,
                    lease=term,
                )
    return list(found.values())
