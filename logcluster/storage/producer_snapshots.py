"""Producer-state snapshots beside a log: opaque payloads named by the offset at which they were taken.

    magic 4 | offset 8 | crc32 of the payload 4 | payload

A snapshot is derived data, and is synced only if it has to outlast its batches. If one is missing or damaged, more
batch headers are replayed from an earlier one.

A snapshot removed by a truncation must never reappear, so the log syncs the directory in that case.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.checkpoints import read_whole, write_whole
from logcluster.storage.disk_space import is_disk_full
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.segment import segment_stem

SNAPSHOT_SUFFIX: Final = ".snapshot"
_MAGIC: Final = b"LCP1"
_HEADER: Final = struct.Struct(">4sqI")


class ProducerSnapshots:
    """The snapshots of one partition directory. Failures raise `OSError`.

    Args:
        names: the names of the files in the directory.
    """

    __slots__ = ("_directory", "_filesystem", "_offsets")

    def __init__(self, filesystem: Filesystem, directory: str, names: Iterable[str] = ()) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._offsets = sorted(
            int(name[: -len(SNAPSHOT_SUFFIX)])
            for name in names
            if name.endswith(SNAPSHOT_SUFFIX) and name[: -len(SNAPSHOT_SUFFIX)].isdigit()
        )

    def offsets(self) -> list[int]:
        """The offsets that have a snapshot, ascending."""
        return list(self._offsets)

    def write(self, offset: int, payload: bytes) -> None:
        """Keep `payload` as the state after all batches below `offset`.

        A full disk goes without: a restart reads back from an older snapshot then.
        """
        failpoint("storage.producer_snapshot.before_write")
        data = _HEADER.pack(_MAGIC, offset, zlib.crc32(payload)) + payload
        try:
            write_whole(self._filesystem, self._directory, _name(offset), data, durable=False)
        except OSError as error:
            if not is_disk_full(error):
                raise
            probe("storage.producer_snapshot.no_room")
            return
        if offset not in self._offsets:
            insort(self._offsets, offset)

    def sync(self, offset: int) -> None:
        """Make a snapshot durable, on any thread. There is none if the disk was full, or the log was removed since."""
        with suppress(FileNotFoundError):
            file = self._filesystem.open(join(self._directory, _name(offset)))
            try:
                file.sync()
            finally:
                file.close()
            self._filesystem.sync_dir(self._directory)

    def latest(self, offset_max: int) -> tuple[int, bytes] | None:
        """The newest sound snapshot at or below `offset_max`."""
        for offset in reversed(self.offsets()):
            if offset <= offset_max:
                payload = self._read(offset)
                if payload is not None:
                    return offset, payload
        return None

    def remove_above(self, offset: int) -> bool:
        """Remove snapshots taken above `offset`; returns whether there were any."""
        return self._remove([taken for taken in self.offsets() if taken > offset])

    def remove_below(self, offset: int) -> bool:
        """Remove snapshots below `offset`, except the newest snapshot of all; returns whether there were any."""
        return self._remove([taken for taken in self.offsets()[:-1] if taken < offset])

    def remove_between(self, start_offset: int, end_offset: int, *, count_max: int) -> None:
        """Remove the oldest snapshots that lie strictly between two offsets."""
        first, end = bisect_right(self._offsets, start_offset), bisect_left(self._offsets, end_offset)
        self._remove(self._offsets[first : min(end, first + count_max)])

    def _read(self, offset: int) -> bytes | None:
        data = read_whole(self._filesystem, join(self._directory, _name(offset)))
        if data is None or len(data) < _HEADER.size:
            return None
        magic, stored_offset, crc = _HEADER.unpack_from(data)
        payload = data[_HEADER.size :]
        if magic != _MAGIC or stored_offset != offset or crc != zlib.crc32(payload):
            probe("storage.producer_snapshot.damaged")
            return None
        return payload

    def _remove(self, offsets: list[int]) -> bool:
        for offset in offsets:
            failpoint("storage.producer_snapshot.before_remove")
            with suppress(FileNotFoundError):
                self._filesystem.remove(join(self._directory, _name(offset)))
            self._offsets.remove(offset)
        return bool(offsets)


def _name(offset: int) -> str:
    return segment_stem(offset) + SNAPSHOT_SUFFIX
