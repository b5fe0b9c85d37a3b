"""Read-only file access for inspection. `PosixFilesystem` opens every file for writing; this never does."""

from __future__ import annotations

import errno
import os
import stat
from typing import Any, Final, Protocol

from logcluster.model.errors import CorruptLog
from logcluster.model.limits import MIB
from logcluster.storage.checkpoints import decode_checked
from logcluster.storage.filesystem import File, join
from logcluster.storage.posix_filesystem import PosixFile, PosixFilesystem

WHOLE_FILE_SIZE_BYTES_MAX: Final = 64 * MIB
"""Larger than any index or checkpoint that a broker writes."""


class Files(Protocol):
    """The methods of `Filesystem` that change nothing."""

    def open(self, path: str) -> File: ...
    def exists(self, path: str) -> bool: ...
    def is_dir(self, path: str) -> bool: ...
    def list(self, path: str) -> list[str]: ...
    def modified_ms(self, path: str) -> int: ...
    def boot_id(self) -> str: ...


class ReadOnlyFiles:
    """The local filesystem. It needs only read permission, and works on a read-only mount."""

    def __init__(self) -> None:
        self._filesystem = PosixFilesystem()

    def open(self, path: str) -> File:
        """Open a regular file for reading."""
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a named pipe would block
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise OSError(errno.EINVAL, "not a regular file", path)
        return PosixFile(path, descriptor)

    def exists(self, path: str) -> bool:
        return self._filesystem.exists(path)

    def is_dir(self, path: str) -> bool:
        return self._filesystem.is_dir(path)

    def list(self, path: str) -> list[str]:
        return self._filesystem.list(path)

    def modified_ms(self, path: str) -> int:
        return self._filesystem.modified_ms(path)

    def boot_id(self) -> str:
        return self._filesystem.boot_id()


def read_file(files: Files, path: str) -> bytes | None:
    """Return the contents of a file, or None if it does not exist. A file above the size limit is cut off."""
    try:
        file = files.open(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    try:
        return file.read_at(0, min(file.size(), WHOLE_FILE_SIZE_BYTES_MAX))
    finally:
        file.close()


def read_small_file(files: Files, directory: str, name: str) -> dict[str, Any] | None:
    """Return the contents of a file in the format of `checkpoints`, or None if it does not exist.

    Raises:
        CorruptLog: the file is damaged.
    """
    path = join(directory, name)
    data = read_file(files, path)
    return None if data is None else decode_checked(data, path=path)


def read_if_valid(files: Files, directory: str, name: str) -> dict[str, Any] | None:
    """As `read_small_file`, but a damaged file counts as missing."""
    try:
        return read_small_file(files, directory, name)
    except CorruptLog:
        return None
