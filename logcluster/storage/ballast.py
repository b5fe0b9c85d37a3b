"""Frees space at startup if the disk is full, before anything is opened: first deleted files, then the ballast.

The ballast is a file that only reserves blocks. A process that finds the disk full deletes it, because RocksDB needs
some space to open a store, and no topic can be deleted without the quorum's store. Once the stores are open, it takes
back nearly all that is left, for the next start. Merely leaving space free would not work, because other programs could
use it.

The file is filled with noise. On filesystems that compress, deduplicate or copy on write, such as ZFS, zeros and
preallocation reserve nothing. Earlier releases wrote zeros, and such a ballast is replaced.

A start also creates files. If the filesystem counts inodes, a directory of empty files reserves them in the same way.
"""

from __future__ import annotations

from contextlib import closing
from hashlib import shake_128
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
WORKING_BYTES_MAX: Final = 4 * MIB
"""The ballast leaves up to so much free, so that the quorum can commit deletions.

Another program may take it after every start. It is therefore at most a quarter of what is left.
"""
BALLAST_DIRECTORY: Final = "ballast-inodes"
BALLAST_INODES_MAX: Final = 64
WORKING_INODES: Final = 4
"""The ballast leaves so many free, for checkpoints and the tables of the quorum's store."""
_CHUNK_BYTES: Final = MIB
_SAMPLE_BYTES: Final = 64


def make_room(filesystem: Filesystem, directory: str) -> None:
    """Remove what was deleted before, and the ballast if a start may need more than is free; the caller has the lock.

    Raises:
        OSError: the disk failed.
    """
    names = filesystem.list(directory)
    if remove_deleted(filesystem, directory, names):
        probe("storage.start.deleted_removed")
    is_short = filesystem.free_bytes(directory) < PLENTY_BYTES or _lacks_inodes(filesystem, directory)
    for name in names:
        path = join(directory, name)
        if is_short and PartitionMetadata.from_directory_name(name) is not None:
            files = filesystem.list(path)
            if QUARANTINE_FILE not in files:
                for file_name in files:
                    if file_name.endswith((DELETED_SUFFIX, TEMPORARY_SUFFIX)):
                        filesystem.remove(join(path, file_name))
    if BALLAST_FILE in names and filesystem.free_bytes(directory) < BALLAST_BYTES_MAX:
        probe("storage.start.ballast_released")
        filesystem.remove(join(directory, BALLAST_FILE))
    if BALLAST_DIRECTORY in names and _lacks_inodes(filesystem, directory):
        probe("storage.start.ballast_released")
        filesystem.remove_tree(join(directory, BALLAST_DIRECTORY))


def _lacks_inodes(filesystem: Filesystem, directory: str) -> bool:
    inodes = filesystem.inodes(directory)
    return inodes is not None and inodes.free < BALLAST_INODES_MAX


def keep_ballast(filesystem: Filesystem, directory: str, reserve_bytes: int, *, seed: bytes) -> bool:
    """Grow the ballast towards half of the reserve, as far as there is room; blocks. Returns whether it is complete.

    Args:
        seed: differs between log directories, so that their ballasts cannot share blocks.

    Raises:
        OSError: the disk failed, other than by being full.
    """
    try:
        has_bytes = _keep_bytes(filesystem, directory, reserve_bytes, seed)
        return _keep_inodes(filesystem, directory) and has_bytes
    except OSError as error:
        if is_disk_full(error):
            return False
        raise


def _keep_bytes(filesystem: Filesystem, directory: str, reserve_bytes: int, seed: bytes) -> bool:
    target_bytes = min(BALLAST_BYTES_MAX, reserve_bytes // 2)
    with closing(filesystem.open(join(directory, BALLAST_FILE), create=True)) as file:
        if file.size() and not any(file.read_at(0, _SAMPLE_BYTES)):
            file.truncate(0)
        size_bytes = file.size()
        available_bytes = size_bytes + filesystem.free_bytes(directory)
        working_bytes = min(WORKING_BYTES_MAX, reserve_bytes // 8, available_bytes // 4)
        end = min(target_bytes, available_bytes - working_bytes)
        if end > size_bytes:
            for position in range(size_bytes, end, _CHUNK_BYTES):
                noise = shake_128(b"%d:%b" % (position, seed))
                file.write_at(position, noise.digest(min(_CHUNK_BYTES, end - position)))
            file.sync()
        return file.size() >= target_bytes


def _keep_inodes(filesystem: Filesystem, directory: str) -> bool:
    inodes = filesystem.inodes(directory)
    if inodes is None:
        return True
    path = join(directory, BALLAST_DIRECTORY)
    filesystem.make_dir(path)
    missing = sorted(set(map(str, range(min(BALLAST_INODES_MAX, inodes.total // 8)))) - set(filesystem.list(path)))
    count = max(0, inodes.free - WORKING_INODES)
    for name in missing[:count]:
        filesystem.open(join(path, name), create=True).close()
    if missing and count:
        filesystem.sync_dir(path)
        filesystem.sync_dir(directory)
    return len(missing) <= count
