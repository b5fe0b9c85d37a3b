"""A simulated disk behind the `Filesystem` port, with lost and torn writes, errors, limited space and corruption.

Every file has durable bytes, volatile bytes, and the list of operations between the two. Every directory has durable
and volatile names. `crash(power_loss=True)` keeps a seeded subset of a file's unsynced operations and a seeded prefix
of a directory's unsynced renames. Some kept writes are torn: any of their sectors may be missing, and read as zeros
where the file grew. A caller therefore survives only if it relies on nothing beyond what `storage.filesystem`
guarantees. As on Linux, a failed sync drops the data that it should have made durable, which exposes callers that
retry, and the error of a failed write-back is forgotten as soon as nothing refers to the file.
"""

from __future__ import annotations

import errno
import os
import random
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import pairwise

from logcluster.storage.checkpoints import FILE_NAME_LENGTH_MAX
from logcluster.storage.exhaustion import final_error
from logcluster.storage.filesystem import Data, File, Inodes

SECTOR_SIZE_BYTES = 512
TEAR_PROBABILITY_DEFAULT = 0.3
FILE_TIME_MS_DEFAULT = 1_800_000_000_000
"""The modification time of files on a disk that has not been given a clock."""
UNBOUNDED_DISK_SIZE_BYTES = 2**20
"""What a disk without bound says its size is, so that a share of it, kept in memory here, stays small."""


@dataclass(slots=True)
class _Write:
    position: int
    data: bytes


@dataclass(slots=True)
class _Resize:
    size_bytes: int
    grow_only: bool


_FileOperation = _Write | _Resize


def _apply(content: bytearray, operation: _FileOperation) -> None:
    if isinstance(operation, _Write):
        position, data = operation.position, operation.data
        if position > len(content):
            content.extend(bytes(position - len(content)))
        content[position : position + len(data)] = data
    elif operation.size_bytes > len(content):
        content.extend(bytes(operation.size_bytes - len(content)))
    elif not operation.grow_only:
        del content[operation.size_bytes :]


class _FileNode:
    __slots__ = ("durable", "modified_ms", "pending", "volatile")

    def __init__(self) -> None:
        self.modified_ms = 0
        self.durable = bytearray()
        self.volatile = bytearray()
        self.pending: list[_FileOperation] = []

    def change(self, operation: _FileOperation) -> None:
        _apply(self.volatile, operation)
        self.pending.append(operation)

    def sync(self) -> None:
        for operation in self.pending:
            _apply(self.durable, operation)
        self.pending.clear()

    def lose_power(self, rng: random.Random, tear_probability: float) -> None:
        mode = rng.randrange(4)  # nothing, everything, a prefix, a subset
        pending = self.pending
        if mode == 0:
            pending = []
        elif mode == 2:
            pending = pending[: rng.randrange(len(pending) + 1)]
        for operation in pending:
            if mode == 3 and rng.random() < 0.5:
                continue
            if isinstance(operation, _Write) and mode != 1 and rng.random() < tear_probability:
                for kept in _torn(operation, rng):
                    _apply(self.durable, kept)
                continue
            _apply(self.durable, operation)
        self.pending = []
        self.volatile = bytearray(self.durable)


def _torn(write: _Write, rng: random.Random) -> list[_FileOperation]:
    """What is left of a write of which only some sectors reached the disk: the first, the last, or any of them.

    The size of a file is noted by itself, so it may have grown for sectors that are not there.
    """
    first_boundary = SECTOR_SIZE_BYTES - write.position % SECTOR_SIZE_BYTES
    boundaries = [0, *range(first_boundary, len(write.data), SECTOR_SIZE_BYTES), len(write.data)]
    grown = _Resize(write.position + len(write.data), grow_only=True)
    sectors = [_Write(write.position + start, write.data[start:end]) for start, end in pairwise(boundaries)]
    cut = rng.randrange(len(sectors))
    kind = rng.random()
    if kind < 0.4:
        return [*sectors[:cut]]
    if kind < 0.6:
        return [*sectors[cut + 1 :]]
    return [grown, *(sector for sector in sectors if rng.random() < 0.5)]


class _DirectoryNode:
    __slots__ = ("durable", "pending", "volatile")

    def __init__(self) -> None:
        self.durable: dict[str, _Node] = {}
        self.volatile: dict[str, _Node] = {}
        self.pending: list[dict[str, _Node | None]] = []

    def change(self, names: dict[str, _Node | None]) -> None:
        """Apply one atomic change: each name gets a node, or (None) is removed."""
        for name in names:
            if len(name) > FILE_NAME_LENGTH_MAX:
                raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG), name)
        _rename(self.volatile, names)
        self.pending.append(names)

    def sync(self) -> None:
        self.durable = dict(self.volatile)
        self.pending.clear()

    def lose_power(self, rng: random.Random, tear_probability: float) -> None:
        for names in self.pending[: rng.randrange(len(self.pending) + 1)]:
            _rename(self.durable, names)
        self.pending.clear()
        self.volatile = dict(self.durable)
        for name in sorted(self.volatile):
            self.volatile[name].lose_power(rng, tear_probability)


_Node = _FileNode | _DirectoryNode


def _rename(entries: dict[str, _Node], names: dict[str, _Node | None]) -> None:
    for name, node in names.items():
        if node is None:
            entries.pop(name, None)
        else:
            entries[name] = node


@dataclass(slots=True)
class _Fault:
    operation: str
    error_number: int
    path_contains: str
    count: int


@dataclass(slots=True)
class _WriteError:
    """A failed write-back. Every handle that is open gets it once; a new handle only if no sync has received it."""

    is_seen: bool = False


class _Held:
    """A descriptor, a reference to a file, or both."""

    __slots__ = ("_descriptors", "_disk", "_incarnation", "_is_open", "_node")

    def __init__(self, disk: SimulatedDisk, node: _FileNode | None, *, descriptors: int) -> None:
        self._disk, self._node, self._descriptors = disk, node, descriptors
        self._incarnation = disk.incarnation
        self._is_open = True
        disk.count_held(node, descriptors, 1)

    @property
    def is_valid(self) -> bool:
        return self._is_open and self._incarnation == self._disk.incarnation

    def close(self) -> None:
        if self.is_valid:
            self._disk.count_held(self._node, self._descriptors, -1)
        self._is_open = False


class SimulatedFile:
    """A handle to a simulated file. A crash of the disk invalidates it."""

    __slots__ = ("_disk", "_held", "_known_error", "_node", "path")

    def __init__(self, disk: SimulatedDisk, path: str, node: _FileNode) -> None:
        self.path = path
        self._disk = disk
        self._node = node
        self._held = _Held(disk, node, descriptors=1)
        error = disk.write_errors.get(node)
        self._known_error = error if error is not None and error.is_seen else None

    def pin(self) -> _Held:
        """See `SystemFilesystem.pin`."""
        return _Held(self._disk, self._node, descriptors=0)

    def _use(self, operation: str) -> None:
        if not self._held.is_valid:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF), self.path)
        self._disk.check_fault(operation, self.path)

    def _change(self, operation: _FileOperation) -> None:
        if isinstance(operation, _Write):
            self._disk.before_change("write", self.path)
        elif operation.size_bytes != len(self._node.volatile):
            self._disk.before_change("resize", self.path)
        self._node.change(operation)
        self._node.modified_ms = self._disk.now_ms()

    def write_at(self, position: int, data: Data) -> None:
        self._use("write")
        try:
            self._disk.reserve(max(0, position + len(data) - len(self._node.volatile)), self.path)
        except OSError:
            fitting_bytes = len(self._node.volatile) + self._disk.free_bytes(self.path) - position
            if fitting_bytes > 0:
                self._change(_Write(position, bytes(data[:fitting_bytes])))
            raise
        self._change(_Write(position, bytes(data)))

    def read_at(self, position: int, size_bytes: int) -> bytes:
        self._use("read")
        return bytes(self._node.volatile[position : position + size_bytes])

    def sync(self) -> None:
        self._disk.before_sync(self.path)
        try:
            self._use("sync")
        except OSError as error:
            if error.errno != errno.EBADF:
                self._node.pending.clear()
            raise final_error(error) from None
        write_error = self._disk.write_errors.get(self._node)
        if write_error is not None and write_error is not self._known_error:
            self._known_error, write_error.is_seen = write_error, True
            raise OSError(errno.EIO, os.strerror(errno.EIO), self.path)
        if self._node.pending:
            self._disk.before_change("sync", self.path)
        self._node.sync()

    def truncate(self, size_bytes: int) -> None:
        self._use("truncate")
        self._change(_Resize(size_bytes, grow_only=False))

    def preallocate(self, size_bytes: int) -> None:
        self._use("preallocate")
        self._disk.reserve(max(0, size_bytes - len(self._node.volatile)), self.path)
        self._change(_Resize(size_bytes, grow_only=True))

    def size(self) -> int:
        self._use("size")
        return len(self._node.volatile)

    def close(self) -> None:
        self._held.close()


class SimulatedLock:
    """A file lock that is released when the disk's node crashes."""

    __slots__ = ("_disk", "_path")

    def __init__(self, disk: SimulatedDisk, path: str) -> None:
        self._disk = disk
        self._path = path

    def release(self) -> None:
        if self._disk.locks.get(self._path) is self:
            del self._disk.locks[self._path]


@dataclass(slots=True)
class DiskCounters:
    """The number of calls of each disk operation."""

    counts: dict[str, int] = field(default_factory=dict)

    def add(self, operation: str) -> None:
        self.counts[operation] = self.counts.get(operation, 0) + 1


class SimulatedDisk:
    """The disk of one simulated node. It survives the node's crashes.

    Args:
        capacity_bytes: the size beyond which writes fail with ENOSPC, or None for no limit.

    Attributes:
        before_change: called with the name and path of each operation that is about to change contents or names, or to
            make a change durable. It may raise to prevent the operation.
        descriptors_max: the number of descriptors beyond which an operation that needs one fails with EMFILE.
        inodes_max: the number of files and directories beyond which creating one fails with ENOSPC, or None if the disk
            does not count them.
        before_sync: called with the path of each file, directory or store that is about to be synced, changed or not.
        now_ms: the wall clock of the machine.
        tear_probability: the probability that an unsynced write which survives a power loss is only partly kept.
    """

    def __init__(self, *, capacity_bytes: int | None = None) -> None:
        self.capacity_bytes = capacity_bytes
        self.inodes_max: int | None = None
        self.now_ms: Callable[[], int] = lambda: FILE_TIME_MS_DEFAULT
        self.tear_probability = TEAR_PROBABILITY_DEFAULT
        self.before_change: Callable[[str, str], None] = lambda _operation, _path: None
        self.before_sync: Callable[[str], None] = lambda _path: None
        self.incarnation = 0
        self.descriptors_max: int | None = None
        self.descriptor_count = 0
        self.write_errors: dict[_FileNode, _WriteError] = {}
        self._references: Counter[_FileNode] = Counter()
        self.locks: dict[str, SimulatedLock] = {}
        self.counters = DiskCounters()
        self._boots = 1
        self._root = _DirectoryNode()
        self._faults: list[_Fault] = []

    # -- the port ---------------------------------------------------------------------------------------------------

    def open(self, path: str, *, create: bool = False) -> SimulatedFile:
        self.check_fault("open", path)
        self._need_descriptor(path)
        directory, name = self._parent(path)
        node = directory.volatile.get(name)
        if node is None:
            if not create:
                raise _not_found(path)
            self._need_inode(path)
            self.before_change("create", path)
            node = _FileNode()
            node.modified_ms = self.now_ms()
            directory.change({name: node})
        if isinstance(node, _DirectoryNode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
        return SimulatedFile(self, path, node)

    def pin(self, file: File) -> _Held | None:
        return file.pin() if isinstance(file, SimulatedFile) else None

    def spare_descriptor(self) -> _Held:
        self._need_descriptor(os.devnull)
        return _Held(self, None, descriptors=1)

    def exists(self, path: str) -> bool:
        return self._find(path) is not None

    def is_dir(self, path: str) -> bool:
        return isinstance(self._find(path), _DirectoryNode)

    def names(self, path: str) -> list[str]:
        """As `list`, for an observer, which needs none of the node's descriptors."""
        return sorted(self._directory(path).volatile)

    def list(self, path: str) -> list[str]:
        self._need_descriptor(path)
        return self.names(path)

    def make_dir(self, path: str) -> None:
        self.check_fault("make_dir", path)
        directory = self._root
        for name in _parts(path):
            node = directory.volatile.get(name)
            if node is None:
                self._need_inode(path)
                self.before_change("make_dir", path)
                node = _DirectoryNode()
                directory.change({name: node})
            if isinstance(node, _FileNode):
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
            directory = node

    def rename(self, old: str, new: str) -> None:
        self.check_fault("rename", old)
        directory, old_name = self._parent(old)
        new_directory, new_name = self._parent(new)
        if directory is not new_directory:
            raise OSError(errno.EXDEV, "a rename must stay within one directory", new)
        node = directory.volatile.get(old_name)
        if node is None:
            raise _not_found(old)
        target = directory.volatile.get(new_name)
        if isinstance(target, _DirectoryNode) and target.volatile:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), new)
        if old_name != new_name:
            self.before_change("rename", old)
            directory.change({old_name: None, new_name: node})

    def remove(self, path: str) -> None:
        self.check_fault("remove", path)
        directory, name = self._parent(path)
        node = directory.volatile.get(name)
        if node is None:
            raise _not_found(path)
        if isinstance(node, _DirectoryNode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
        self.before_change("remove", path)
        directory.change({name: None})

    def remove_tree(self, path: str) -> None:
        self.check_fault("remove", path)
        if not self.exists(path):
            return
        self._need_descriptor(path)
        directory, name = self._parent(path)
        self.before_change("remove_tree", path)
        directory.change({name: None})

    def modified_ms(self, path: str) -> int:
        return self._file(path).modified_ms

    def set_modified_ms(self, path: str, modified_ms: int) -> None:
        self._file(path).modified_ms = modified_ms

    def sync_dir(self, path: str) -> None:
        self.before_sync(path)
        self.check_fault("sync_dir", path)
        self._need_descriptor(path)
        directory = self._directory(path)
        if directory.pending:
            self.before_change("sync_dir", path)
        directory.sync()

    def free_bytes(self, path: str) -> int:
        del path
        return 2**40 if self.capacity_bytes is None else max(0, self.capacity_bytes - self.used_bytes())

    def disk_bytes(self, path: str) -> int:
        del path
        return UNBOUNDED_DISK_SIZE_BYTES if self.capacity_bytes is None else self.capacity_bytes

    def inodes(self, path: str) -> Inodes | None:
        del path
        if self.inodes_max is None:
            return None
        return Inodes(max(0, self.inodes_max - self.used_inodes()), self.inodes_max)

    def can_preallocate(self, directory: str) -> bool:
        del directory
        return True

    def lock(self, path: str) -> SimulatedLock:
        self.open(path, create=True).close()
        if path in self.locks:
            raise BlockingIOError(errno.EWOULDBLOCK, "the lock is already held", path)
        lock = SimulatedLock(self, path)
        self.locks[path] = lock
        return lock

    def boot_id(self) -> str:
        return f"boot-{self._boots}"

    # -- faults -----------------------------------------------------------------------------------------------------

    def crash(self, *, power_loss: bool, rng: random.Random) -> None:
        """End the node: every handle and lock dies; with `power_loss`, unsynced changes survive only by luck."""
        self.incarnation += 1
        self.locks.clear()
        self.descriptor_count = 0
        self._references.clear()
        self._faults.clear()
        if power_loss:
            self._boots += 1
            self.write_errors.clear()
            self._root.lose_power(rng, self.tear_probability)

    def snapshot(self) -> SimulatedDisk:
        """Return another disk with the files that a reader of this one sees now, as a copy of all of them has."""
        other = SimulatedDisk(capacity_bytes=self.capacity_bytes)
        other.now_ms, other._root = self.now_ms, deepcopy(self._root)
        _sync_tree(other._root)
        return other

    def replace(self, disk: SimulatedDisk) -> None:
        """Take the place of another disk in its machine, which boots anew."""
        self.incarnation, self.capacity_bytes, self._boots = disk.incarnation + 1, disk.capacity_bytes, disk._boots + 1

    def fail_next(self, operation: str, error_number: int, *, path_contains: str = "", count: int = 1) -> None:
        """Let the next `count` operations of this name, on paths that contain the text, raise the error.

        Names: open, read, write, sync, sync_dir, truncate, preallocate, size, rename, remove, make_dir.
        """
        self._faults.append(_Fault(operation, error_number, path_contains, count))

    def fail_write_back(self, path: str) -> None:
        """Let the kernel fail to write a file's unsynced changes in the background. They stay visible for now."""
        node = self._file(path)
        node.pending.clear()
        self.write_errors[node] = _WriteError()
        self.count_held(node, 0, 0)

    def count_held(self, node: _FileNode | None, descriptors: int, change: int) -> None:
        """Count descriptors and references to a file. For handles of this disk."""
        self.descriptor_count += change * descriptors
        if node is not None:
            self._references[node] += change
            if not self._references[node]:
                del self._references[node]
                if self.write_errors.pop(node, None) is not None:  # the kernel drops the inode and its pages
                    node.volatile = bytearray(node.durable)
                    for operation in node.pending:
                        _apply(node.volatile, operation)

    def _need_descriptor(self, path: str) -> None:
        if self.descriptors_max is not None and self.descriptor_count >= self.descriptors_max:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), path)

    def _need_inode(self, path: str) -> None:
        if self.inodes_max is not None and self.used_inodes() >= self.inodes_max:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)

    def forget_failures(self) -> None:
        """Let every operation succeed again that `fail_next` was to fail."""
        self._faults.clear()

    def content(self, path: str) -> bytes:
        """What a file holds as its node would read it; meets no injected error and counts as no operation.

        Raises:
            FileNotFoundError: there is no such file.
        """
        return bytes(self._file(path).volatile)

    def durable_content(self, path: str) -> bytes:
        """What a file would surely hold after a power loss; as `content`."""
        return bytes(self._file(path).durable)

    def flip_bit(self, path: str, bit: int) -> None:
        """Change one stored bit of a file, durably."""
        node = self._file(path)
        for content in (node.durable, node.volatile):
            if bit // 8 < len(content):
                content[bit // 8] ^= 1 << bit % 8

    def cut_file(self, path: str, size_bytes: int) -> None:
        """Lose the end of a file, durably."""
        node = self._file(path)
        node.pending.clear()
        del node.durable[size_bytes:]
        del node.volatile[size_bytes:]

    def overwrite(self, path: str, position: int, data: bytes) -> None:
        """Change stored bytes of a file, durably."""
        node = self._file(path)
        for content in (node.durable, node.volatile):
            _apply(content, _Write(position, data))

    def check_fault(self, operation: str, path: str) -> None:
        """Count the operation, and raise the injected error if one is due. For handles of this disk."""
        self.counters.add(operation)
        for fault in self._faults:
            if fault.operation == operation and fault.path_contains in path:
                fault.count -= 1
                if fault.count == 0:
                    self._faults.remove(fault)
                raise OSError(fault.error_number, os.strerror(fault.error_number), path)

    def reserve(self, size_bytes: int, path: str) -> None:
        """Raise ENOSPC unless `size_bytes` more bytes fit. For handles of this disk."""
        if self.capacity_bytes is not None and size_bytes and self.used_bytes() + size_bytes > self.capacity_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)

    def used_bytes(self) -> int:
        """Bytes in all files."""
        return _used_bytes(self._root)

    def used_inodes(self) -> int:
        """The number of files and directories."""
        return _used_inodes(self._root)

    # -- names ------------------------------------------------------------------------------------------------------

    def _find(self, path: str) -> _Node | None:
        node: _Node | None = self._root
        for name in _parts(path):
            if not isinstance(node, _DirectoryNode):
                return None
            node = node.volatile.get(name)
        return node

    def _directory(self, path: str) -> _DirectoryNode:
        node = self._find(path)
        if node is None:
            raise _not_found(path)
        if isinstance(node, _FileNode):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
        return node

    def _file(self, path: str) -> _FileNode:
        node = self._find(path)
        if not isinstance(node, _FileNode):
            raise _not_found(path)
        return node

    def _parent(self, path: str) -> tuple[_DirectoryNode, str]:
        *directories, name = _parts(path)
        return self._directory("/".join(directories)), name


def _sync_tree(node: _Node) -> None:
    node.sync()
    if isinstance(node, _DirectoryNode):
        for child in node.volatile.values():
            _sync_tree(child)


def _parts(path: str) -> list[str]:
    return [part for part in path.split("/") if part]


def _not_found(path: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _used_bytes(node: _Node) -> int:
    if isinstance(node, _FileNode):
        return len(node.volatile)
    return sum(_used_bytes(child) for child in node.volatile.values())


def _used_inodes(node: _Node) -> int:
    return 1 if isinstance(node, _FileNode) else 1 + sum(map(_used_inodes, node.volatile.values()))
