"""What a subscriber has been sent, what it has acknowledged, and how much more it may be sent.

Invariant: every record of a partition between its start and `Track.processed` has been acknowledged.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from logcluster.model.limits import MIB

WINDOW_BYTES: Final = 4 * MIB
BYTES_PER_RECORD: Final = 12
"""The memory that an unacknowledged record takes here."""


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
    unacknowledged: array[int] = field(default_factory=lambda: array("q"))
    sizes: array[int] = field(default_factory=lambda: array("I"))

    @property
    def processed(self) -> int:
        """The offset to commit. It passes transaction markers and aborted records, which nobody acknowledges."""
        return self.unacknowledged[0] if self.unacknowledged else self.position

    @property
    def needs_commit(self) -> bool:
        return bool(self.pass_id) and self.committed != self.processed

    @property
    def is_readable(self) -> bool:
        return self.is_started and not (self.is_revoked or self.is_rewound)


class Window:
    """The partitions of a subscription, by topic and partition, and their unacknowledged records.

    Attributes:
        version: increases whenever running fetches may ask for the wrong partitions or offsets.
    """

    def __init__(self, count_max: int) -> None:
        self.tracks: dict[tuple[str, int], Track] = {}
        self.version = 0
        self.is_recalling = False
        self._count_max = count_max
        self._count = self._size_bytes = 0

    @property
    def room(self) -> int:
        """The number of records that may be sent now."""
        return 0 if self.is_recalling or self._size_bytes >= WINDOW_BYTES else self._count_max - self._count

    def place(self, track: Track, offset: int, leader_epoch: int | None, pass_id: str) -> None:
        """Set the start of a pass. The partition must have no unacknowledged records."""
        track.position, track.leader_epoch, track.pass_id = offset, leader_epoch, pass_id
        track.committed, track.is_started = None, False

    def start(self, track: Track) -> None:
        track.is_started, track.is_rewound = True, False
        self.version += 1

    def sent(self, track: Track, offsets: Sequence[int], record_bytes: int) -> None:
        """Count records of the given average size as unacknowledged."""
        track.unacknowledged.extend(offsets)
        track.sizes.extend([record_bytes] * len(offsets))
        track.position, track.is_at_beginning = offsets[-1] + 1, False
        self._count += len(offsets)
        self._size_bytes += record_bytes * len(offsets)

    def acknowledge(self, track: Track, offset: int, leader_epoch: int | None, pass_id: str) -> bool:
        """Acknowledge the records up to and including an offset. Returns whether that changed anything."""
        if pass_id != track.pass_id or offset < track.processed:
            return False
        self._forget(track, bisect_left(track.unacknowledged, offset + 1))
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
            self._forget(track, len(track.unacknowledged))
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

    def _forget(self, track: Track, count: int) -> None:
        self._count -= count
        self._size_bytes -= sum(track.sizes[:count])
        del track.unacknowledged[:count], track.sizes[:count]
