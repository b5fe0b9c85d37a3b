"""An object store in a folder, usually on a network file system.

The folder itself is never created. If it is absent, its file system is probably not mounted: objects must not be
written to the local disk then, nor be reported as lost.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects.files import PARTIAL_SUFFIX, PartialFile, list_folder, partial_path, sync_folder
from logcluster.runtime.disk import ThreadedDisk
from logcluster.runtime.threads import native_lock

Result = TypeVar("Result")
THREADS_MAX: Final = 8
TIMEOUT_S: Final = 30.0
_SYNC_BYTES: Final = 64 << 20
"""A large object is synced in steps, so that no single sync reaches the time limit."""
_CREATE_ATTEMPTS: Final = 5


class FolderStore:
    """The `ObjectStore` in a folder. It has its own threads, so that a mount that hangs does not stall the logs.

    The file that a crashed writer left is listed and deleted under the name of its object.
    """

    def __init__(self, root: Path, *, timeout_s: float = TIMEOUT_S) -> None:
        self._root, self._timeout_s = root, timeout_s
        self._threads = ThreadedDisk(threads_max=THREADS_MAX, name="tiering")
        self._free_threads = asyncio.Semaphore(THREADS_MAX)

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        writer = _Writer(self._root, self._path(name))
        try:
            async for part in parts:
                await self._run("write", name, partial(writer.write, part))
            await self._run("write", name, writer.commit)
        except BaseException as error:
            if writer.abandon():
                with suppress(RuntimeError):  # closed; the file is deleted as garbage later
                    discarding = self._threads.submit(writer.discard)
                    if not isinstance(error, asyncio.CancelledError | RemoteStorageUnavailable):
                        await asyncio.wait([discarding], timeout=self._timeout_s)  # a retry needs the file's name
            raise

    async def get(self, name: str) -> bytes | None:
        return await self._run("read", name, partial(self._read, self._path(name), 0, None))

    async def get_range(self, name: str, position: int, size_bytes: int) -> bytes | None:
        return await self._run("read", name, partial(self._read, self._path(name), position, size_bytes))

    async def names(self, folder: str) -> AsyncIterator[str]:
        files, folders = await self._run("list", folder, partial(self._list, self._path(folder)))
        prefix = f"{folder}/" if folder else ""
        for name in dict.fromkeys(name.removesuffix(PARTIAL_SUFFIX) for name, _ in files):
            yield prefix + name
        for name in folders:
            async for found in self.names(prefix + name):
                yield found

    async def folders(self, folder: str) -> AsyncIterator[str]:
        _, folders = await self._run("list", folder, partial(self._list, self._path(folder)))
        for name in folders:
            yield name

    async def delete(self, names: Sequence[str]) -> None:
        for name in names:
            await self._run("delete", name, partial(self._delete, self._path(name)))

    async def close(self) -> None:
        """Stop the threads without waiting for them."""
        self._threads.close(wait=False)

    def _path(self, name: str) -> Path:
        if name.startswith("/") or ".." in name.split("/"):
            raise ValueError(f"{name!r} is not a valid object name")
        return self._root / name

    async def _run(self, action: str, name: str, work: Callable[[], Result]) -> Result:
        hint = "check the mount, the owner of the folder (`ls -ld`) and the free space (`df`)"
        try:
            async with asyncio.timeout(self._timeout_s):
                # Work waits here, not in the executor, so that abandoned work cannot pile up behind a hanging mount.
                await self._free_threads.acquire()
                running = self._threads.submit(work)
                running.add_done_callback(self._release)
                return await asyncio.shield(running)
        except _NoRoot:
            problem = f"the folder {self._root} does not exist"
            hint = "mount its file system; create the folder only if the cluster has never uploaded to it"
        except OSError as error:
            problem = error.strerror or f"no response within {self._timeout_s:g} s"
        raise RemoteStorageUnavailable(f"cannot {action} {self._root / name}: {problem}", hint=hint)

    def _release(self, running: asyncio.Future[Any]) -> None:
        self._free_threads.release()
        running.exception()  # nobody else retrieves it after a timeout

    def _read(self, path: Path, position: int, size_bytes: int | None) -> bytes | None:
        try:
            with path.open("rb") as file:
                available_bytes = max(0, os.fstat(file.fileno()).st_size - position)
                file.seek(position)
                return file.read(available_bytes if size_bytes is None else min(size_bytes, available_bytes))
        except FileNotFoundError:
            _require(self._root)
            return None

    def _list(self, path: Path) -> tuple[list[tuple[str, int]], list[str]]:
        _require(self._root)
        files, folders = list_folder(path)
        if not files and not folders:
            _remove_empty_folders(self._root, path)  # left by a crash
        return files, folders

    def _delete(self, path: Path) -> None:
        _require(self._root)
        partial_path(path).unlink(missing_ok=True)
        path.unlink(missing_ok=True)
        _remove_empty_folders(self._root, path.parent)


class _NoRoot(FileNotFoundError):
    """The folder of the store does not exist."""


class _Writer:
    """The steps of one write. They run on threads, and one may still be running when the write is abandoned."""

    def __init__(self, root: Path, path: Path) -> None:
        self._root, self._path = root, path
        self._lock = native_lock()
        self._partial: PartialFile | None = None
        self._unsynced_bytes = 0
        self._is_abandoned = False

    def write(self, part: bytes) -> None:
        with self._lock:
            file = self._open().file
            file.write(part)
            self._unsynced_bytes += len(part)
            if self._unsynced_bytes >= _SYNC_BYTES:
                self._unsynced_bytes = 0
                os.fsync(file.fileno())

    def commit(self) -> None:
        with self._lock:
            self._open().commit()
            # Another writer may have created a folder without having synced it yet.
            for folder in (*_folders_below(self._root, self._path.parent), self._root):
                sync_folder(folder)

    def abandon(self) -> bool:
        """Make later steps fail. Returns whether there may be a file to discard."""
        self._is_abandoned = True
        return self._lock.locked() or self._partial is not None

    def discard(self) -> None:
        with self._lock:
            if self._partial is not None:
                self._partial.discard()
                _remove_empty_folders(self._root, self._path.parent)

    def _open(self) -> PartialFile:
        if self._is_abandoned:
            raise InterruptedError
        attempts_left = _CREATE_ATTEMPTS
        while self._partial is None:
            # Brokers of different users share a folder through its group, which then may write to it.
            mode = 0o770 if _require(self._root).st_mode & stat.S_IWGRP else 0o700
            try:
                for folder in reversed(_folders_below(self._root, self._path.parent)):
                    with suppress(FileExistsError):
                        folder.mkdir(mode=mode)
                self._partial = PartialFile(self._path, mode=mode & 0o666)
            except FileNotFoundError:  # a deletion has removed the folder while it was empty
                attempts_left -= 1
                if not attempts_left:
                    raise
        return self._partial


def _require(root: Path) -> os.stat_result:
    try:
        return root.stat()
    except FileNotFoundError:
        raise _NoRoot from None


def _folders_below(root: Path, folder: Path) -> list[Path]:
    """A folder and its ancestors below the root, innermost first."""
    return [folder, *folder.parents][: len(folder.parts) - len(root.parts)]


def _remove_empty_folders(root: Path, folder: Path) -> None:
    with suppress(OSError):  # not empty
        for path in _folders_below(root, folder):
            with suppress(FileNotFoundError):
                path.rmdir()
