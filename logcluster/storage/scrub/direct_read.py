"""Reads that bypass the page cache, so that they see what is on the disk and evict nothing."""

from __future__ import annotations

import errno
import mmap
import os
from typing import Final

from logcluster.storage.filesystem import Data, File
from logcluster.storage.posix_filesystem import PosixFile

_ALIGNMENT_BYTES: Final = 4096
_DIRECT: Final = getattr(os, "O_DIRECT", 0)


def open_direct(path: str) -> File:
    """Open a file for reading. Where the filesystem has no direct I/O, reads go through the page cache."""
    try:
        return DirectFile(path, os.open(path, os.O_RDONLY | os.O_CLOEXEC | _DIRECT))
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return _open_cached(path)


def _open_cached(path: str) -> PosixFile:
    return PosixFile(path, os.open(path, os.O_RDONLY | os.O_CLOEXEC))


class DirectFile:
    """A read-only `File` with `O_DIRECT`, which requires aligned positions, sizes and buffers."""

    def __init__(self, path: str, descriptor: int) -> None:
        self._file = PosixFile(path, descriptor)

    def read_at(self, position: int, size_bytes: int) -> bytes:
        skipped = position % _ALIGNMENT_BYTES
        aligned_size = (skipped + size_bytes) // _ALIGNMENT_BYTES * _ALIGNMENT_BYTES + _ALIGNMENT_BYTES
        with mmap.mmap(-1, aligned_size) as buffer:
            try:
                count = os.preadv(self._file.descriptor, [buffer], position - skipped)
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                count = 0  # the filesystem requires another alignment
            if count >= skipped + size_bytes or position - skipped + count >= self.size():
                return buffer[skipped : min(count, skipped + size_bytes)]
        cached = _open_cached(self._file.path)
        try:
            return cached.read_at(position, size_bytes)
        finally:
            cached.close()

    def size(self) -> int:
        return self._file.size()

    def close(self) -> None:
        self._file.close()

    # The descriptor is read-only, so the operating system rejects every change.

    def write_at(self, position: int, data: Data) -> None:
        self._file.write_at(position, data)

    def sync(self) -> None:
        self._file.sync()

    def truncate(self, size_bytes: int) -> None:
        self._file.truncate(size_bytes)

    def preallocate(self, size_bytes: int) -> None:
        self._file.preallocate(size_bytes)
