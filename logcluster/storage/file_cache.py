"""Keeps a bounded number of segment files open, however many handles there are.

`FileCache` is a `Filesystem` on top of another. Beyond its bound, it closes the descriptor that was opened first and is
not in use. The handle opens the file again when it is next used. Nothing here syncs unless the caller asks for it.

Invariants:
    A handle always reaches the file that it opened. Before a name is changed, its handles get descriptors for good.
    A sync never misses a write error. Linux keeps the error with the inode and reports it to a new descriptor only
    until some sync has received it, and it may forget an inode that nothing refers to (PostgreSQL's "fsyncgate").
    So a file with unsynced data is pinned before it loses a descriptor, and from then on each sync of it also
    takes the results of the others.

If the process runs out of descriptors all the same, the cache closes idle ones, and then spare ones that it holds for
this purpose. A change of several steps, such as a truncation, can then finish.

All methods are thread-safe. No lock that two files share is held during a system call.
"""

from __future__ import annotations

import errno
import threading
from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from logcluster.model.probes import probe
from logcluster.storage.exhaustion import final_error, is_exhausted
from logcluster.storage.filesystem import Closable, Data, DirectoryLock, File, Inodes, SystemFilesystem
from logcluster.storage.segment import LOG_SUFFIX

SPARES: Final = 16
"""More than there are threads that use files."""
CANDIDATES_MAX: Final = 16
"""How many descriptors one open may find in use before the bound is exceeded for a while."""

SyncResults = Mapping[int, OSError | None]
"""The error of each sync, or None for success, by the index of its file. A missing index was not synced."""


class _Inode:
    """What the handles of one file share. `lock` guards all of it, and the descriptors of the handles."""

    __slots__ = ("error", "handles", "is_dirty", "is_fixed", "lock", "path", "pin", "sync_count", "was_released")

    def __init__(self, path: str, *, is_fixed: bool) -> None:
        self.path = path
        self.is_fixed = is_fixed
        """Whether its handles keep their descriptors."""
        self.lock = threading.Lock()
        self.handles: tuple[CachedFile, ...] = ()
        """Replaced under the cache's lock."""
        self.is_dirty = False
        """Set without the lock after each write, while the handle is still in use."""
        self.sync_count = 0
        self.was_released = False
        self.pin: Closable | None = None
        self.error: OSError | None = None

    def unpin(self) -> None:
        pin, self.pin = self.pin, None
        if pin is not None:
            pin.close()


class CachedFile:
    """A `File` that has a descriptor only some of the time.

    A user first adds itself to `_users` and then reads `_file`. `release` first clears `_file` and then reads `_users`.
    One of them therefore sees the other, and an append needs no lock.
    """

    __slots__ = ("_cache", "_file", "_inode", "_is_closed", "_users")

    def __init__(self, cache: FileCache, inode: _Inode) -> None:
        self._cache = cache
        self._inode = inode
        self._file: File | None = None
        self._users: list[None] = []
        self._is_closed = False

    @property
    def system(self) -> SystemFilesystem:
        """The filesystem that has the file."""
        return self._cache.system

    def write_at(self, position: int, data: Data) -> None:
        self._users.append(None)
        try:
            (self._file or self._acquire_to_write()).write_at(position, data)
        finally:
            self._inode.is_dirty = True
            self._users.pop()

    def read_at(self, position: int, size_bytes: int) -> bytes:
        return self._use(lambda file: file.read_at(position, size_bytes))

    def size(self) -> int:
        return self._use(lambda file: file.size())

    def truncate(self, size_bytes: int) -> None:
        self._use(lambda file: file.truncate(size_bytes), is_change=True)

    def preallocate(self, size_bytes: int) -> None:
        self._use(lambda file: file.preallocate(size_bytes), is_change=True)

    def sync(self) -> None:
        file = self.begin_sync()
        results: dict[int, OSError | None] = {}
        try:
            file.sync()
            results[0] = None
        except OSError as error:
            results[0] = error
        finally:
            self.end_sync(is_done=bool(results), error=results.get(0))
        if (failure := results[0] or self.missed_error()) is not None:
            raise failure

    def close(self) -> None:
        with self._inode.lock:
            if self._is_closed:
                return
            file, self._file, self._is_closed = self._file, None, True
            if self._cache.forget(self, self._inode):
                self._inode.unpin()
        if file is not None:
            file.close()
            self._cache.restore_spares()

    def _use[Result](self, work: Callable[[File], Result], *, is_change: bool = False) -> Result:
        self._users.append(None)
        try:
            return work(self._file or self.acquire())
        finally:
            if is_change:
                self._inode.is_dirty = True
            self._users.pop()

    def _acquire_to_write(self) -> File:
        self._cache.check_room(self._inode.path)
        return self.acquire()

    def acquire(self, *, create: bool = False) -> File:
        """Return the descriptor, opening the file if necessary."""
        with self._inode.lock:
            return self.acquire_locked(create=create)

    def acquire_locked(self, *, create: bool = False) -> File:
        """As `acquire`, for a caller that holds the inode's lock."""
        inode = self._inode
        if self._is_closed:
            raise OSError(errno.EBADF, "the file is closed", inode.path)
        if self._file is None:
            try:
                self._file = self._cache.open_descriptor(self, inode, create=create)
            except OSError as error:
                if error.errno == errno.ENOMEM:  # from a write, it would mean that a part may be in the file
                    raise OSError(errno.ENFILE, error.strerror, inode.path) from error
                raise
        return self._file

    def release(self) -> bool:
        """Close the descriptor unless it is needed; returns whether it did. It never waits for another thread."""
        inode = self._inode
        if not inode.lock.acquire(blocking=False):
            return False
        try:
            file, self._file = self._file, None
            if file is None or self._users or inode.is_fixed or not self._pin_unsynced(file):
                self._file = file
                return False
            probe("storage.file_cache.released")
            inode.was_released = True
            self._cache.forget_descriptor(self)
            try:
                file.close()
            except OSError as error:  # NFS writes back here
                inode.error = inode.error or final_error(error)
            return True
        finally:
            inode.lock.release()

    def _pin_unsynced(self, file: File) -> bool:
        inode = self._inode
        # ablation unsynced-file-pinned: True
        if inode.pin is not None or not (inode.is_dirty or inode.sync_count):
            return True
        inode.pin = self._cache.pin(file)
        return inode.pin is not None

    def has_room(self) -> bool:
        """Whether it has a descriptor, or can get one within the bound."""
        return self._file is not None or self._cache.trim()

    def begin_sync(self) -> File:
        """Return the descriptor to sync. It stays open until `end_sync`."""
        inode = self._inode
        with inode.lock:
            file = self.acquire_locked()
            self._users.append(None)
            inode.is_dirty = False
            inode.sync_count += 1
        return file

    def end_sync(self, *, is_done: bool, error: OSError | None) -> None:
        """Record the result of the sync, or that there was none."""
        inode = self._inode
        with inode.lock:
            inode.error = inode.error or error
            inode.sync_count -= 1
            self._users.pop()
            if not is_done:
                inode.is_dirty = True
            elif not (inode.is_dirty or inode.sync_count):
                inode.unpin()
        with self._cache.sync_ended:
            self._cache.sync_ended.notify_all()

    def missed_error(self) -> OSError | None:
        """After a sync: the error that another sync, or a close, has received before this descriptor could see it."""
        inode = self._inode
        # ablation write-error-of-a-released-file: True
        if not inode.was_released:
            return None
        with self._cache.sync_ended:
            self._cache.sync_ended.wait_for(lambda: not inode.sync_count)
        return inode.error


def sync_together(files: Sequence[File], sync: Callable[[Sequence[File]], SyncResults]) -> SyncResults:
    """Call `sync` with the descriptors of the first files, as many as the bound allows, and return its results."""
    descriptors: list[File] = []
    results: SyncResults = {}
    try:
        with suppress(OSError):  # the caller syncs the others one by one, and gets the error then
            for file in files:
                if descriptors and isinstance(file, CachedFile) and not file.has_room():
                    break
                descriptors.append(file.begin_sync() if isinstance(file, CachedFile) else file)
        results = sync(descriptors)
    finally:
        for index, file in enumerate(files[: len(descriptors)]):
            if isinstance(file, CachedFile):
                file.end_sync(is_done=index in results, error=results.get(index))
    missed = {index: file.missed_error() for index in results if isinstance(file := files[index], CachedFile)}
    return {index: error or missed.get(index) for index, error in results.items()}


class FileCache:
    """See the module. Call `restore_spares` before the first use, and `close` after the last.

    Args:
        files_max: the bound. Files other than segments do not count, because they are few or open only briefly.

    Attributes:
        sync_ended: notified after every sync.
    """

    def __init__(self, system: SystemFilesystem, *, files_max: int) -> None:
        self.system = system
        self.files_max = files_max
        self.sync_ended = threading.Condition(threading.Lock())
        self._lock = threading.Lock()
        """Guards the next four. It is taken after the lock of an inode."""
        self._open: OrderedDict[CachedFile, None] = OrderedDict()
        self._inodes: dict[str, _Inode] = {}
        self._paths: list[str] = []
        """The keys of `_inodes`, sorted, to find those in a directory."""
        self._changing: list[str] = []
        self._spares: list[Closable] = []
        self._spares_wanted = SPARES
        self._is_pin_denied = False

    @property
    def open_count(self) -> int:
        """The number of descriptors that count toward the bound."""
        return len(self._open)

    def close(self) -> None:
        """Release the spare descriptors. Handles are closed by their owners."""
        self._spares_wanted = 0
        while self._release_spare():
            pass

    # -- for handles ------------------------------------------------------------------------------------------------

    def open_descriptor(self, handle: CachedFile, inode: _Inode, *, create: bool) -> File:
        """Open a handle's file, within the bound."""
        # ablation open-segments-bounded: False
        if not inode.is_fixed:
            self.trim()
        file = self._retrying(partial(self.system.open, inode.path, create=create))
        if not inode.is_fixed:
            with self._lock:
                self._open[handle] = None
        return file

    def check_room(self, path: str) -> None:
        """Refuse one more file with unsynced data if such files cannot be closed, and have used up the bound."""
        if self._is_pin_denied and not self.trim():
            raise OSError(errno.EMFILE, "too many open files have unsynced data", path)

    def pin(self, file: File) -> Closable | None:
        """See `SystemFilesystem.pin`."""
        pin = self.system.pin(file)
        self._is_pin_denied = pin is None
        return pin

    def forget_descriptor(self, handle: CachedFile) -> None:
        """Stop counting a handle's descriptor."""
        with self._lock:
            self._open.pop(handle, None)

    def forget(self, handle: CachedFile, inode: _Inode) -> bool:
        """Drop a closed handle; returns whether it was the last of its file."""
        with self._lock:
            self._open.pop(handle, None)
            inode.handles = tuple(other for other in inode.handles if other is not handle)
            if not inode.handles and self._inodes.get(inode.path) is inode:
                self._unlist(inode.path)
            return not inode.handles

    def restore_spares(self) -> None:
        """Take the spare descriptors that are missing, as far as there are any."""
        with suppress(OSError):
            while len(self._spares) < self._spares_wanted:
                self._spares.append(self.system.spare_descriptor())

    # -- descriptors ------------------------------------------------------------------------------------------------

    def trim(self) -> bool:
        """Make room for one more descriptor; returns whether there is."""
        for _ in range(2):  # one more than is needed, to return to the bound after a burst
            if len(self._open) < self.files_max or not self._release_idle():
                break
        return len(self._open) < self.files_max

    def _release_idle(self) -> bool:
        for _ in range(min(len(self._open), CANDIDATES_MAX)):
            with self._lock:
                handle = next(iter(self._open), None)
                if handle is None:
                    return False
                self._open.move_to_end(handle)
            if handle.release():
                return True
        return False

    def _release_spare(self) -> bool:
        try:
            self._spares.pop().close()
        except IndexError:
            return False
        return True

    def _retrying[Result](self, work: Callable[[], Result]) -> Result:
        """Do `work`, which may be repeated, and give up a descriptor whenever it lacks one."""
        idle_left = SPARES  # if the limit was lowered, the numbers of idle descriptors may be beyond it
        while True:
            try:
                return work()
            except OSError as error:
                idle_left -= 1
                if not is_exhausted(error) or not ((idle_left >= 0 and self._release_idle()) or self._release_spare()):
                    raise
                probe("storage.file_cache.out_of_descriptors")

    def _briefly[Result](self, work: Callable[[], Result]) -> Result:
        """As `_retrying`, for work that keeps no descriptor."""
        try:
            return self._retrying(work)
        finally:
            if len(self._spares) < self._spares_wanted:
                self.restore_spares()

    # -- names ------------------------------------------------------------------------------------------------------

    def _unlist(self, path: str) -> None:
        del self._inodes[path], self._paths[bisect_left(self._paths, path)]

    @contextmanager
    def _changing_names(self, *paths: str) -> Iterator[None]:
        """Inside, these names and those below them may come to mean other files."""
        with self._lock:
            self._changing += paths
            inodes = [self._inodes[one] for path in paths for one in self._listed_under(path)]
        try:
            for inode in inodes:
                self._fix(inode)
            yield
        finally:
            with self._lock:
                for path in paths:
                    self._changing.remove(path)

    def _listed_under(self, path: str) -> list[str]:
        below = self._paths[bisect_left(self._paths, path + "/") : bisect_left(self._paths, path + "0")]  # "/" + 1
        return [path, *below] if path in self._inodes else below

    def _fix(self, inode: _Inode) -> None:
        """Give the handles of a file descriptors that they keep."""
        with inode.lock:
            for handle in inode.handles:
                with suppress(FileNotFoundError):  # its first open is about to find the same, or to create the file
                    handle.acquire_locked()
            inode.is_fixed = True
            with self._lock:
                for handle in inode.handles:
                    self._open.pop(handle, None)
                if self._inodes.get(inode.path) is inode:
                    self._unlist(inode.path)

    # -- the interface ----------------------------------------------------------------------------------------------

    def open(self, path: str, *, create: bool = False) -> CachedFile:
        with self._lock:
            is_fixed = not path.endswith(LOG_SUFFIX) or any(f"{path}/".startswith(f"{one}/") for one in self._changing)
            inode = None if is_fixed else self._inodes.get(path)
            if inode is None:
                inode = _Inode(path, is_fixed=is_fixed)
                if not is_fixed:
                    self._inodes[path] = inode
                    insort(self._paths, path)
            handle = CachedFile(self, inode)
            inode.handles += (handle,)
        try:
            handle.acquire(create=create)
        except BaseException:
            handle.close()
            raise
        return handle

    def rename(self, old: str, new: str) -> None:
        with self._changing_names(old, new):
            self._briefly(partial(self.system.rename, old, new))

    def remove(self, path: str) -> None:
        with self._changing_names(path):
            self._briefly(partial(self.system.remove, path))

    def remove_tree(self, path: str) -> None:
        with self._changing_names(path):
            self._briefly(partial(self.system.remove_tree, path))

    def exists(self, path: str) -> bool:
        return self._briefly(partial(self.system.exists, path))

    def is_dir(self, path: str) -> bool:
        return self._briefly(partial(self.system.is_dir, path))

    def make_dir(self, path: str) -> None:
        self._briefly(partial(self.system.make_dir, path))

    def sync_dir(self, path: str) -> None:
        self._briefly(partial(self.system.sync_dir, path))

    def modified_ms(self, path: str) -> int:
        return self._briefly(partial(self.system.modified_ms, path))

    def set_modified_ms(self, path: str, modified_ms: int) -> None:
        self._briefly(partial(self.system.set_modified_ms, path, modified_ms))

    def free_bytes(self, path: str) -> int:
        return self.system.free_bytes(path)

    def disk_bytes(self, path: str) -> int:
        return self.system.disk_bytes(path)

    def inodes(self, path: str) -> Inodes | None:
        return self.system.inodes(path)

    def can_preallocate(self, directory: str) -> bool:
        return self.system.can_preallocate(directory)

    def lock(self, path: str) -> DirectoryLock:
        return self._retrying(partial(self.system.lock, path))

    def boot_id(self) -> str:
        return self.system.boot_id()

    def list(self, path: str) -> list[str]:
        return self._briefly(partial(self.system.list, path))
