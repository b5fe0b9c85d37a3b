"""What a subscriber has been sent, what it has acknowledged, and how much more it may be sent.

Invariant: every record of a partition between its start and `Track.processed` has been acknowledged.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.model.limits import KIB, MIB

TYPED_WINDOW_BYTES: Final = 4 * MIB
ENCODED_WINDOW_BYTES: Final = 16 * MIB
"""Tens of milliseconds for the fastest subscribers, which an acknowledgement's round trip must not exceed."""
_RANGE_BYTES: Final = 16
_MERGED_BYTES: Final = 64 * KIB
"""A range of this size is not extended, because an acknowledgement within it frees only an estimate of its bytes."""
_LENGTH_MAX: Final = 2**32 - 1


class Room(NamedTuple):
    """What a partition may be sent now. The last batch or record may exceed the size."""

    record_count: int
    size_bytes: int


class Ranges:
    """Ascending ranges of offsets, with their sizes. Each ends with a record, so acknowledging that one removes it.

    Attributes:
        count: the number of offsets, which is that of the records unless a range has gaps.
    """

    __slots__ = ("_lengths", "_sizes", "_starts", "count", "size_bytes")

    def __init__(self) -> None:
        self._starts, self._lengths, self._sizes = array("q"), array("I"), array("I")
        self.count = self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._starts)

    @property
    def first(self) -> int:
        return self._starts[0]

    def add(self, start: int, end: int, size_bytes: int, *, may_have_gaps: bool) -> None:
        self.size_bytes += size_bytes
        if self._starts and self._sizes[-1] < _MERGED_BYTES:
            length = end - self._starts[-1]
            added = length - self._lengths[-1]
            if (may_have_gaps or added == end - start) and length <= _LENGTH_MAX:
                self._lengths[-1] = length
                self._sizes[-1] += size_bytes
                self.count += added
                return
        self._starts.append(start)
        self._lengths.append(end - start)
        self._sizes.append(size_bytes)
        self.count += end - start

    def remove_below(self, offset: int) -> None:
        starts, lengths, sizes = self._starts, self._lengths, self._sizes
        index = bisect_left(starts, offset)
        if index and (count := offset - starts[index - 1]) < lengths[index - 1]:
            index -= 1
            size_bytes = sizes[index] * count // lengths[index]
            starts[index] = offset
            lengths[index] -= count
            sizes[index] -= size_bytes
            self.count -= count
            self.size_bytes -= size_bytes
        if index:
            self.count -= sum(lengths[:index])
            self.size_bytes -= sum(sizes[:index])
            del starts[:index], lengths[:index], sizes[:index]


@dataclass(slots=True, eq=False)
class Track:
    """One partition of a subscription."""

    topic: str
    topic_id: bytes
    partition: int
    position: int = 0
    """The next offset to read."""
    leader_epoch: int | None = None
    """No record before the position has a higher one."""
    pass_id: str = ""
    """Changes when the offset is reset or the log is truncated, which voids earlier acknowledgements. It is empty until
    the start is known."""
    committed: int | None = None
    """The group's offset in this pass."""
    is_truncated: bool = False
    """Whether the next commit may lower the group's offset."""
    is_started: bool = False
    """Whether the subscriber has been told where this pass starts."""
    is_at_beginning: bool = False
    """Whether it starts at the first record, and none has been sent. A deletion then only moves the start."""
    is_revoked: bool = False
    is_rewound: bool = False
    """Whether a recall has moved the position back, possibly below what a transaction has committed."""
    unacknowledged: Ranges = field(default_factory=Ranges)

    @property
    def processed(self) -> int:
        """The offset to commit. It passes transaction markers and aborted records, which nobody acknowledges."""
        return self.unacknowledged.first if self.unacknowledged else self.position

    @property
    def needs_commit(self) -> bool:
        return bool(self.pass_id) and self.committed != self.processed

    @property
    def is_readable(self) -> bool:
        return self.is_started and not (self.is_revoked or self.is_rewound)


class Window:
    """The partitions of a subscription, by topic and partition, and their unacknowledged records.

    Args:
        count_max: None limits only the bytes. Ranges may then have gaps, so that there are few of them.

    Attributes:
        version: increases whenever running fetches may ask for the wrong partitions or offsets.
        size_bytes: of the unacknowledged records.
    """

    def __init__(self, count_max: int | None, size_bytes_max: int) -> None:
        self.tracks: dict[tuple[str, int], Track] = {}
        self.version = 0
        self.is_recalling = False
        self.size_bytes = self._count = 0
        self._is_counted = count_max is not None
        self._count_max, self._size_bytes_max = count_max or sys.maxsize, size_bytes_max

    @property
    def memory_bytes(self) -> int:
        """The most that its ranges take, apart from one or two for each partition."""
        return _RANGE_BYTES * (self._count_max if self._is_counted else self._size_bytes_max // _MERGED_BYTES)

    @property
    def is_full(self) -> bool:
        return self.is_recalling or self._count >= self._count_max or self.size_bytes >= self._size_bytes_max

    def has_room(self, track: Track) -> bool:
        """One of several partitions must hold less than is free. If it is stuck, the others then still have room."""
        held = track.unacknowledged
        return not self.is_full and (
            len(self.tracks) == 1
            or (held.count < self._count_max - self._count and held.size_bytes < self._size_bytes_max - self.size_bytes)
        )

    def room(self, track: Track) -> Room:
        """Return the room of a partition that has some."""
        count, size_bytes = self._count_max - self._count, self._size_bytes_max - self.size_bytes
        if len(self.tracks) == 1:
            return Room(count, size_bytes)
        held = track.unacknowledged
        return Room((count - held.count + 1) // 2, (size_bytes - held.size_bytes + 1) // 2)

    def place(self, track: Track, offset: int, leader_epoch: int | None, pass_id: str) -> None:
        """Set the start of a pass. The partition must have no unacknowledged records."""
        track.position, track.leader_epoch, track.pass_id = offset, leader_epoch, pass_id
        track.committed, track.is_started = None, False

    def start(self, track: Track) -> None:
        track.is_started, track.is_rewound = True, False
        self.version += 1

    def sent(self, track: Track, offsets: Sequence[int], size_bytes: int) -> None:
        """Count records of one batch or fetch as unacknowledged."""
        held, start, end = track.unacknowledged, offsets[0], offsets[-1] + 1
        count, held_bytes = held.count, held.size_bytes
        if self._is_counted and end - start > len(offsets):
            for offset in offsets:
                held.add(offset, offset + 1, size_bytes // len(offsets), may_have_gaps=False)
        else:
            held.add(start, end, size_bytes, may_have_gaps=not self._is_counted)
        track.position, track.is_at_beginning = end, False
        self._count += held.count - count
        self.size_bytes += held.size_bytes - held_bytes

    def acknowledge(self, track: Track, offset: int, leader_epoch: int | None, pass_id: str) -> bool:
        """Acknowledge the records up to and including an offset. Returns whether that changed anything."""
        if pass_id != track.pass_id or offset < track.processed:
            return False
        self._forget(track, offset + 1)
        if offset >= track.position:  # it was sent on an earlier stream, or before a recall
            track.position, track.leader_epoch = offset + 1, leader_epoch
            self.version += 1
        return True

    def set_revoked(self, track: Track, is_revoked: bool) -> bool:
        """Stop or resume a partition. Returns whether the subscriber must be sent a recall."""
        self.version += track.is_revoked != is_revoked
        track.is_revoked = is_revoked
        must_recall = is_revoked and bool(track.unacknowledged) and not self.is_recalling
        self.is_recalling |= must_recall
        return must_recall

    def recalled(self) -> bool:
        """Go back to the unacknowledged records, which the subscriber has discarded. Returns False without a recall."""
        if not self.is_recalling:
            return False
        for track in self.tracks.values():
            track.is_rewound |= bool(track.unacknowledged)
            track.position = track.processed
            self._forget(track, sys.maxsize)
        self.is_recalling = False
        self.version += 1
        return True

    def release(self) -> list[Track]:
        """Remove and return the revoked partitions that another member can continue without repeating a record."""
        released = [
            track
            for track in self.tracks.values()
            if track.is_revoked and not (track.unacknowledged or track.needs_commit)
        ]
        for track in released:
            del self.tracks[track.topic, track.partition]
        return released

    def _forget(self, track: Track, end_offset: int) -> None:
        held = track.unacknowledged
        count, size_bytes = held.count, held.size_bytes
        held.remove_below(end_offset)
        self._count -= count - held.count
        self.size_bytes -= size_bytes - held.size_bytes
