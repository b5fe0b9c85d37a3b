"""Tracks the free space of a log directory's disk, and decides which writes are still allowed.

Each kind of write stops at its own line, so that the more important ones can use the rest: first user records, then the
state that clients add to internal topics and the metadata, then internal topics altogether, and last compaction and the
coordinators' store. Leaders stop one level earlier than followers, so that accepted records can still be committed.

Inodes run out like bytes. They have a reserve of their own, and are converted to bytes in the ratio of the two
reserves. Whichever is scarcer sets the level.

The append path is cheap: appended bytes are subtracted from the last measurement, and the disk is queried again only
when the next level may have been reached. Other programs also write to the disk, so the owner calls `measure`
periodically. Everything runs on the event loop, unless it says otherwise.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Final

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.limits import KIB, MIB
from logcluster.model.probes import probe
from logcluster.storage.filesystem import Filesystem, Inodes

RESERVE_BYTES_MAX: Final = 1024 * MIB
"""What is kept free by default: an eighth of the disk, but no more than this."""
RESERVE_INODES_MAX: Final = 4096
SEGMENT_INODES: Final = 3
"""A new segment comes with a directory and a start marker, or with an index and a snapshot for its predecessor."""
_LATER_INODES: Final = 3
"""A log can add so many files without any append: its leader epochs, an index and a producer snapshot."""
_INODE_BYTES_MIN: Final = 16 * KIB
"""More than any filesystem needs for an inode, so that one that allocates them on demand runs out of bytes first."""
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
        free_bytes, disk_bytes, reserve_bytes, inodes: as last measured.
        usable_bytes: `free_bytes`, or what the free inodes are worth if that is less.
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
        self.inodes: Inodes | None = None
        self.usable_bytes = 0
        self._inode_bytes = 0
        self._logs: set[str] = set()
        self._pending_inodes = 0

    @property
    def lacks_inodes(self) -> bool:
        """Whether the disk is short of room, and more so of inodes than of bytes."""
        return self.room is not DiskSpaceLevel.PLENTY and self.usable_bytes < self.free_bytes

    def set_reserve(self, reserve_bytes: int) -> None:
        """Change the reserve, and measure again."""
        self.reserve_bytes, self._is_share = reserve_bytes, reserve_bytes == 0
        self.measure()

    def take(self, size_bytes: int) -> DiskSpaceLevel:
        """So much is about to be written, or reserved: what there is room for then."""
        self._left_bytes -= size_bytes
        return self.room if self._left_bytes >= 0 else self.measure(size_bytes)

    def add_log(self, directory: str) -> None:
        """Keep inodes for the files that a log writes later; idempotent; on any thread."""
        self._logs.add(directory)

    def remove_log(self, directory: str) -> None:
        """Undo `add_log`; on any thread."""
        self._logs.discard(directory)

    def note_segment(self, directory: str) -> None:
        """The log in `directory` begins a segment, which the next `take` considers."""
        self.add_log(directory)
        self._left_bytes -= (SEGMENT_INODES + _LATER_INODES) * self._inode_bytes

    def begin_new_log(self, directory: str) -> bool:
        """Whether there are inodes to create a log ahead of its first append. If so, `end_new_logs` must follow."""
        if self.take(0) >= DiskSpaceLevel.FULL and self.lacks_inodes:
            return False
        self.note_segment(directory)
        self._pending_inodes += SEGMENT_INODES
        return True

    def end_new_logs(self, count: int) -> None:
        """So many logs have been created, and the disk now counts their inodes."""
        self._pending_inodes -= count * SEGMENT_INODES

    def measure(self, size_bytes: int = 0) -> DiskSpaceLevel:
        """Ask the disk what there is room for once `size_bytes` more are written.

        A step is left again only when a quarter of the reserve more is free than when it was reached; within the
        reserve, an eighth.
        """
        try:
            self.free_bytes = self._filesystem.free_bytes(self._directory)
            self.disk_bytes = self._filesystem.disk_bytes(self._directory)
            self.inodes = self._filesystem.inodes(self._directory)
            if self._is_share:
                self.reserve_bytes = min(RESERVE_BYTES_MAX, self.disk_bytes // _SHARE)
        except OSError:
            return self.room  # a disk that fails says so with the next write
        self._inode_bytes = 0 if self.inodes is None else self._worth_bytes(self.inodes)
        self.usable_bytes = self._usable(self.free_bytes, self.inodes)
        free_bytes = min(self.usable_bytes, self.free_bytes - size_bytes)
        reserve_bytes, before = self.reserve_bytes, self.room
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

    def _worth_bytes(self, inodes: Inodes) -> int:
        """The bytes that count as much as one inode."""
        reserve_inodes = max(1, min(RESERVE_INODES_MAX, inodes.total // _SHARE))
        return max(_INODE_BYTES_MIN, -(-self.reserve_bytes // reserve_inodes))

    def _usable(self, free_bytes: int, inodes: Inodes | None, *, after_logs: bool = True) -> int:
        if inodes is None:
            return free_bytes
        promised = self._pending_inodes + _LATER_INODES * len(self._logs) if after_logs else 0
        return min(free_bytes, max(0, inodes.free - promised) * self._worth_bytes(inodes))

    def has_inodes_for_directory(self) -> bool:
        """Ask the disk whether a user's topic may take more inodes; on any thread. Raises `OSError`."""
        line = self.line_bytes(DiskSpaceLevel.FULL)
        return self._usable(line, self._filesystem.inodes(self._directory)) >= line

    def line_bytes(self, level: DiskSpaceLevel) -> int:
        """The free space below which a level other than `PLENTY` begins."""
        return self.reserve_bytes * _LINE_EIGHTHS[level] // 8

    @property
    def floor_bytes(self) -> int:
        """The last part of the reserve, which is left to the quorum's store and to checkpoints."""
        return self.reserve_bytes // 8

    def spare_bytes(self) -> int:
        """Ask the disk how much is free above `floor_bytes`; on any thread. Raises `OSError`."""
        free_bytes, inodes = self._filesystem.free_bytes(self._directory), self._filesystem.inodes(self._directory)
        return self._usable(free_bytes, inodes, after_logs=False) - self.floor_bytes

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
