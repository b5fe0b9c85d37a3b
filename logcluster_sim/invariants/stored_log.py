"""Iterates incrementally over the batches of one log on a simulated disk.

A walk reads the disk's bytes directly, bypassing handles, injected faults and counters. It stops at the first missing
or incomplete batch and resumes there on the next call. If the log is truncated below the walk's position, the caller
must `restart` it.
"""

from __future__ import annotations

from logcluster.model.errors import CorruptMessage, UnsupportedVersion
from logcluster.record.batch import BatchHeader, check_crc, read_header
from logcluster.storage.fillers import is_filler
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.invariants.durable_journal import DurableEntries
from logcluster_sim.invariants.view import StoredFile, stored_file, stored_names

LOG_SUFFIX = ".log"


class StoredLogWalk:
    """A position in the log of one partition directory.

    Args:
        durable: see only batches with a valid checksum that would survive a power loss, in a segment or the journal.

    Attributes:
        is_compacted: offsets may be missing, and segments may have been merged since the walk passed them.
    """

    __slots__ = (
        "_base",
        "_directory",
        "_disk",
        "_file",
        "_is_durable",
        "_journal",
        "_position",
        "_size",
        "is_compacted",
        "next_offset",
    )

    def __init__(self, disk: SimulatedDisk, directory: str, *, durable: bool) -> None:
        self._disk = disk
        self._directory = directory
        self._is_durable = durable
        self._journal = DurableEntries(disk, directory) if durable else None
        self.is_compacted = False
        self._file: StoredFile | None = None
        self._base = -1
        self._position = 0
        self._size = 0
        self.next_offset: int | None = None
        """Where the walk is; None before its first batch."""

    def restart(self) -> None:
        """Go back to the first batch there is."""
        self._file = None
        self._base = -1
        self._position = 0
        self.next_offset = None

    def next(self) -> BatchHeader | None:
        """The next batch; None when no whole one follows now."""
        while True:
            file = self._file
            if file is None:
                if not self._open_segment():
                    return None
                continue
            header = self._header(file.data, self._position)
            if header is None and self._journal and (data := self._journal.bytes_at(self._base, self._position)):
                header = self._header(data, 0)
            if header is not None:
                self._size = header.size_bytes
                self._position += header.size_bytes
                if is_filler(header) or (self.is_compacted and header.next_offset <= (self.next_offset or 0)):
                    continue
                self.next_offset = header.next_offset
                return header
            if not self._open_segment():
                return None

    def bytes_of_last(self) -> bytes:
        """The batch that `next` returned last; not for a durable walk."""
        assert self._file is not None
        return bytes(self._file.data[self._position - self._size : self._position])

    def is_last_sound(self) -> bool:
        """Whether the checksum of the batch that `next` returned last is right."""
        data = self.bytes_of_last()
        return check_crc(data, 0, read_header(data))

    def _header(self, data: bytes | bytearray, position: int) -> BatchHeader | None:
        try:
            header = read_header(data, position)
        except CorruptMessage, UnsupportedVersion:
            return None
        if position + header.size_bytes > len(data):
            return None
        if self.next_offset is not None and header.base_offset != self.next_offset and not self.is_compacted:
            return None
        if self._is_durable and not check_crc(bytes(data[position : position + header.size_bytes]), 0, header):
            return None
        return header

    def first_base_offset(self) -> int | None:
        """Where the oldest segment begins; None when there is none."""
        names = stored_names(self._disk, self._directory, durable=self._is_durable)
        return next((int(name[: -len(LOG_SUFFIX)]) for name in names if name.endswith(LOG_SUFFIX)), None)

    def _open_segment(self) -> bool:
        """Open the segment that begins at the walk's offset, or at the very start the first one; False: no other."""
        base = self.next_offset
        if base is None:
            base = self.first_base_offset()
            if base is None:
                return False
        if self.is_compacted:
            return self._open_segment_around(base)
        path = f"{self._directory}/{base:020d}{LOG_SUFFIX}"
        file = stored_file(self._disk, path, durable=self._is_durable)
        # A log that restarts at its end replaces its empty segment with another of the same name.
        if file is None or (base == self._base and self._file is not None and self._file.data is file.data):
            return False
        self._file, self._base, self._position = file, base, 0
        return True

    def _open_segment_around(self, offset: int) -> bool:
        """Open the segment in which `offset` lies now, unless the walk has just come to its end."""
        names = stored_names(self._disk, self._directory, durable=self._is_durable)
        bases = [int(name[: -len(LOG_SUFFIX)]) for name in names if name.endswith(LOG_SUFFIX)]
        base = max((base for base in bases if base <= offset), default=-1)
        file = stored_file(self._disk, f"{self._directory}/{base:020d}{LOG_SUFFIX}", durable=self._is_durable)
        if file is None or (self._file is not None and self._file.data is file.data):
            return False
        self._file, self._base, self._position = file, base, 0
        return True
