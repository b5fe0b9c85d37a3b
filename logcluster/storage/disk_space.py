"""Tracks the free space of a log directory's disk, and decides which writes are still allowed.

Each kind of write stops at its own line, so that the more important ones can use the rest: first user records, then the
state that clients add to internal topics and the metadata, then internal topics altogether, and last compaction and the
coordinators' store. Leaders stop one level earlier than followers, so that accepted records can still be committed.

The append path is cheap: appended bytes are subtracted from the last measurement, and the disk is queried again only
when the next level may have been reached. Other programs also write to the disk, so the owner calls `measure`
periodically. Everything but `spare_bytes` runs on the event loop.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Final

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.storage.filesystem import Filesystem

RESERVE_BYTES_MAX: Final = 1024 * MIB
"""What is kept free by default: an eighth of the disk, but no more than this."""
_SHARE: Final = 8
_COMPACTED_SEGMENT_BYTES_MIN: Final = MIB
_LINE_EIGHTHS: Final = {
    DiskSpaceLevel.SHORT: 16,
    DiskSpaceLevel.FULL: 10,
    DiskSpaceLevel.NONE: 8,
    DiskSpaceLevel.CRITICAL: 4,
    DiskSpaceLevel.EXHAUSTED: 2,
}
"""A level begins below so many eighths of the reserve."""


class DiskSpace:
    """The free space on the disk of one log directory.

    Args:
        reserve_bytes: the space that client records must leave free; 0 means a share of the disk.

    Attributes:
        on_change: called with the previous level whenever `room` changes; must be fast.
        room: the current level, from the last measurement and the appends since then.
        free_bytes, disk_bytes, reserve_bytes: as last measured.
    """

    def __init__(self, filesystem: Filesystem, directory: str, *, reserve_bytes: int = 0) -> None:
        self.room = DiskSpaceLevel.PLENTY
        self.on_change: Callable[[DiskSpaceLevel], None] | None = None
        self.free_bytes = 0
        self.disk_bytes = 0
        self.reserve_bytes = reserve_bytes
        self._filesystem = filesystem
        self._directory = directory
        self._is_share = reserve_bytes == 0
        self._left_bytes = 0

    def set_reserve(self, reserve_bytes: int) -> None:
        """Change the reserve, and measure again."""
        self.reserve_bytes, self._is_share = reserve_bytes, reserve_bytes == 0
        self.measure()

    def take(self, size_bytes: int) -> DiskSpaceLevel:
        """So much is about to be written, or reserved: what there is room for then."""
        self._left_bytes -= size_bytes
        return self.room if self._left_bytes >= 0 else self.measure(size_bytes)

    def measure(self, size_bytes: int = 0) -> DiskSpaceLevel:
        """Ask the disk what there is room for once `size_bytes` more are written.

        A step is left again only when a quarter of the reserve more is free than when it was reached; within the
        reserve, an eighth.
        """
        try:
            self.free_bytes = self._filesystem.free_bytes(self._directory)
            self.disk_bytes = self._filesystem.disk_bytes(self._directory)
            if self._is_share:
                self.reserve_bytes = min(RESERVE_BYTES_MAX, self.disk_bytes // _SHARE)
        except OSError:
            return self.room  # a disk that fails says so with the next write
        free_bytes, reserve_bytes, before = self.free_bytes - size_bytes, self.reserve_bytes, self.room
        room, next_line = DiskSpaceLevel.PLENTY, 0
        for step in _LINE_EIGHTHS:
            line = self.line_bytes(step)
            margin = reserve_bytes // (4 if step <= DiskSpaceLevel.NONE else 8)
            if free_bytes >= line + (margin if before >= step else 0):
                next_line = line
                break
            room = step
        if room > before:
            probe("storage.space.less_room")
        elif room < before:
            probe("storage.space.more_room")
        self.room = room
        self._left_bytes = max(0, free_bytes - next_line)
        if room is not before and self.on_change is not None:
            self.on_change(before)
        return room

    def line_bytes(self, level: DiskSpaceLevel) -> int:
        """The free space below which a level other than `PLENTY` begins."""
        return self.reserve_bytes * _LINE_EIGHTHS[level] // 8

    @property
    def floor_bytes(self) -> int:
        """The last part of the reserve, which is left to the quorum's store and to checkpoints."""
        return self.reserve_bytes // 8

    def spare_bytes(self) -> int:
        """Ask the disk how much is free above `floor_bytes`; on any thread. Raises `OSError`."""
        return self._filesystem.free_bytes(self._directory) - self.floor_bytes

    def compacted_segment_bytes_max(self) -> int:
        """The largest segment that compaction can still copy when clients have used all the space that they may."""
        if not self.reserve_bytes:
            self.measure()
        return max(_COMPACTED_SEGMENT_BYTES_MIN, self.reserve_bytes // 4)

    def may_reserve(self, size_bytes: int) -> bool:
        """May blocks be reserved ahead of what is written? Only where that brings nobody nearer to a full disk."""
        if self.room is DiskSpaceLevel.PLENTY and size_bytes > self._left_bytes:
            self.measure()
        if self.room is not DiskSpaceLevel.PLENTY or size_bytes > self._left_bytes:
            return False
        self._left_bytes -= size_bytes
        return True


def is_disk_full(error: BaseException) -> bool:
    """Did an operation fail because the disk, or the quota, is used up?"""
    return isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}
