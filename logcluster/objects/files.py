"""Blocking file operations that the folders of tiered storage and of backups share."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

PARTIAL_SUFFIX: Final = ".part"


class PartialFile:
    """A file that gets its name only when it is complete and synced. The caller syncs the folder."""

    def __init__(self, path: Path, *, mode: int) -> None:
        self._path, self._scratch = path, partial_path(path)
        self.file: BinaryIO = os.fdopen(os.open(self._scratch, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb")

    def commit(self) -> None:
        self.file.flush()
        os.fsync(self.file.fileno())
        self.file.close()
        self._scratch.replace(self._path)

    def discard(self) -> None:
        """Remove the file unless it is committed. Errors are ignored."""
        with suppress(OSError):
            self.file.close()
        with suppress(OSError):
            self._scratch.unlink()


def partial_path(path: Path) -> Path:
    """The name of a file while it is written."""
    return path.with_name(path.name + PARTIAL_SUFFIX)


def list_folder(path: Path) -> tuple[list[tuple[str, int]], list[str]]:
    """The files with their sizes, and the subfolders. Links to folders are left out, so cleanup never follows one."""
    files: list[tuple[str, int]] = []
    folders: list[str] = []
    with suppress(FileNotFoundError), os.scandir(path) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):  # renamed by a write that is running
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.name)
                elif entry.is_file():
                    files.append((entry.name, entry.stat().st_size))
    return files, folders


def sync_folder(path: Path) -> None:
    """Make the entries of a folder durable, if it exists."""
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
