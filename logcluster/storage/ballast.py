"""Frees space at startup if the disk is full, before anything is opened: first deleted files, then the ballast.

The ballast is a file that only reserves blocks. A process that finds the disk full deletes it, because RocksDB needs
some space to open a store, and no topic can be deleted without the quorum's store. The file is recreated when there is
plenty of space. Merely leaving space free would not work, because other programs could use it.
"""

from __future__ import annotations

from typing import Final

from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.storage.checkpoints import QUARANTINE_FILE, TEMPORARY_SUFFIX, PartitionMetadata
from logcluster.storage.disk_space import is_disk_full
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.segment import DELETED_SUFFIX
from logcluster.storage.set_aside import remove_deleted

BALLAST_FILE: Final = "ballast"
BALLAST_BYTES_MAX: Final = 16 * MIB
"""Two stores write what their logs hold into tables when they are opened: 4 MiB each, rarely 8."""
PLENTY_BYTES: Final = 4 * BALLAST_BYTES_MAX
"""With so much free, the deleted files of each log can wait until the log is opened."""
_CHUNK_BYTES: Final = MIB


def make_room(filesystem: Filesystem, directory: str) -> None:
    """Remove what was deleted before, and the ballast where less is free than it holds; the caller has the lock.

    Raises:
        OSError: the disk failed.
    """
    names = filesystem.list(directory)
    if remove_deleted(filesystem, directory, names):
        probe("storage.start.deleted_removed")
    is_short = filesystem.free_bytes(directory) < PLENTY_BYTES
    for name in names:
        path = join(directory, name)
        if is_short and PartitionMetadata.from_directory_name(name) is not None:
            files = filesystem.list(path)
            if QUARANTINE_FILE not in files:
                for file_name in files:
                    if file_name.endswith((DELETED_SUFFIX, TEMPORARY_SUFFIX)):
                        filesystem.remove(join(path, file_name))
    ballast_bytes = _size_of(filesystem, directory)
    if ballast_bytes and filesystem.free_bytes(directory) < ballast_bytes:
        probe("storage.start.ballast_released")
        filesystem.remove(join(directory, BALLAST_FILE))


def keep_ballast(filesystem: Filesystem, directory: str, reserve_bytes: int) -> bool:
    """Make the ballast, half as large as the reserve, where it is missing; blocks. False when there was no room.

    Raises:
        OSError: the disk failed otherwise.
    """
    size_bytes = min(BALLAST_BYTES_MAX, reserve_bytes // 2)
    if _size_of(filesystem, directory) >= size_bytes:
        return True
    file = filesystem.open(join(directory, BALLAST_FILE), create=True)
    try:
        file.preallocate(size_bytes)
        for position in range(file.size(), size_bytes, _CHUNK_BYTES):  # where blocks cannot be reserved
            file.write_at(position, bytes(min(_CHUNK_BYTES, size_bytes - position)))
        file.sync()
    except OSError as error:
        file.truncate(0)
        if is_disk_full(error):
            return False
        raise
    finally:
        file.close()
    return True


def _size_of(filesystem: Filesystem, directory: str) -> int:
    path = join(directory, BALLAST_FILE)
    if not filesystem.exists(path):
        return 0
    file = filesystem.open(path)
    try:
        return file.size()
    finally:
        file.close()
