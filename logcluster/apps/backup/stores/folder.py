"""A backup store in a folder. Only the owner can read what it creates, because backups hold password verifiers.

Unlike the folder of tiered storage, it creates its root, waits for a slow disk, changes nothing when it lists, and
makes deletions durable.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupStoreFailed
from logcluster.objects.files import PartialFile, list_folder, sync_folder
from logcluster.runtime.disk import DiskExecutor

Result = TypeVar("Result")


class FolderStore(Store):
    """The files below a folder, which the first write creates."""

    def __init__(self, root: Path, *, disk: DiskExecutor) -> None:
        self.location = str(root)
        self.disk = disk
        self._root = root.absolute()
        self._unsynced: set[Path] = set()

    async def put(self, name: str, data: bytes) -> None:
        path = self._root / name
        self._unsynced.update(await self._run("write", path, partial(_write, path, data)))

    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        path = self._root / name
        return await self._run("read", path, partial(_read, path, size_bytes_max))

    async def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        path = self._root / folder
        files, folders = await self._run("list", path, partial(list_folder, path))
        for name, size_bytes in files:
            yield f"{folder}/{name}", size_bytes
        for name in folders:
            async for found in self.files(f"{folder}/{name}"):
                yield found

    async def delete(self, name: str) -> None:
        path = self._root / name
        await self._run("delete", path, partial(_delete, path, with_folder=name.count("/") > 1))
        self._unsynced.add(path.parent)

    async def sync(self) -> None:
        folders, self._unsynced = self._unsynced, set()
        for folder in sorted(folders):
            await self._run("sync", folder, partial(sync_folder, folder))

    async def _run(self, action: str, path: Path, work: Callable[[], Result]) -> Result:
        try:
            return await self.disk.run(work)
        except OSError as error:
            raise BackupStoreFailed(
                f"cannot {action} {path}: {error.strerror or error}",
                hint="check the path, its owner (`ls -ld`) and the free space (`df`)",
            ) from error


def _write(path: Path, data: bytes) -> list[Path]:
    """Write and sync a file; returns the folders whose entries changed."""
    missing = [folder for folder in path.parents if not folder.exists()]
    for folder in reversed(missing):
        folder.mkdir(mode=0o700, exist_ok=True)
    scratch = PartialFile(path, mode=0o600)
    try:
        scratch.file.write(data)
        scratch.commit()
    except OSError:
        scratch.discard()
        raise
    return [path.parent, *(folder.parent for folder in missing)]


def _read(path: Path, size_bytes_max: int) -> bytes | None:
    try:
        with path.open("rb") as file:
            return file.read(min(os.fstat(file.fileno()).st_size, size_bytes_max + 1))
    except FileNotFoundError:
        return None


def _delete(path: Path, *, with_folder: bool) -> None:
    path.unlink(missing_ok=True)
    if with_folder:
        with suppress(OSError):  # not empty yet
            path.parent.rmdir()
