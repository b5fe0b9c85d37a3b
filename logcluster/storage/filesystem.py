"""The interface for all file access in a log directory.

Callers may rely only on what a journaling POSIX filesystem guarantees after a power failure:

* Written bytes are visible to readers immediately, and durable after `File.sync`. Before that, any subset of their
  sectors may have reached the disk.
* The creation, removal and renaming of a file are durable after `Filesystem.sync_dir` of its directory. A rename is
  atomic.
* After a failed `sync`, everything written before it counts as lost, even if a later `sync` succeeds. The exception
  is an error for which `exhaustion.is_exhausted` holds: that sync has not begun, and may be repeated.

`storage.posix_filesystem` and `testing.simulated_disk` implement it and pass the same contract tests. All failures are
`OSError` with an `errno`. Paths are strings with `/`. Several threads may read, write and sync one file concurrently,
and any thread may open, rename and remove files.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

Data = bytes | bytearray | memoryview


class Inodes(NamedTuple):
    """The inodes of a filesystem. Each file and directory takes one. Some filesystems add more while they have room."""

    free: int
    total: int


class File(Protocol):
    """An open file."""

    def write_at(self, position: int, data: Data) -> None:
        """Write all of `data` at `position`; beyond the end the file grows and a gap reads as zeros.

        Raises:
            OSError: some unknown part of `data` may have been written.
        """
        ...

    def read_at(self, position: int, size_bytes: int) -> bytes:
        """Read up to `size_bytes` bytes; fewer only where the file ends."""
        ...

    def sync(self) -> None:
        """Make everything written durable, and the size needed to read it back (fdatasync)."""
        ...

    def truncate(self, size_bytes: int) -> None:
        """Set the size; what is added reads as zeros."""
        ...

    def preallocate(self, size_bytes: int) -> None:
        """Reserve blocks and grow the file to at least `size_bytes`; what is added reads as zeros.

        Where the filesystem cannot reserve blocks the file is left as it is, and grows with what is written.
        """
        ...

    def size(self) -> int:
        """The size in bytes, preallocated zeros included."""
        ...

    def close(self) -> None:
        """Release the file without syncing it; idempotent."""
        ...


class DirectoryLock(Protocol):
    """An exclusive lock that lasts until `release` or the death of the process."""

    def release(self) -> None:
        """Give the lock up; idempotent."""
        ...


class Filesystem(Protocol):
    """Opens, lists, renames and removes files and directories."""

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and writing.

        Raises:
            FileNotFoundError: there is no such file and `create` is false, or its directory is missing.
        """
        ...

    def exists(self, path: str) -> bool:
        """Whether a file or directory has this name."""
        ...

    def is_dir(self, path: str) -> bool:
        """Whether a directory has this name."""
        ...

    def list(self, path: str) -> list[str]:
        """Names in a directory, sorted.

        Raises:
            FileNotFoundError: there is no such directory.
        """
        ...

    def make_dir(self, path: str) -> None:
        """Create a directory and those above it; one that exists is left as it is."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Give a file or directory another name in the same directory; an existing file `new` is replaced."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file.

        Raises:
            FileNotFoundError: there is no such file.
        """
        ...

    def remove_tree(self, path: str) -> None:
        """Remove a directory and everything in it; a missing one is fine."""
        ...

    def modified_ms(self, path: str) -> int:
        """When a file was last changed, by the machine's wall clock; after a power cut perhaps some seconds less."""
        ...

    def set_modified_ms(self, path: str, modified_ms: int) -> None:
        """Say when a file was last changed; ignored where the process does not own the file."""
        ...

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable."""
        ...

    def free_bytes(self, path: str) -> int:
        """How many bytes can still be written on the filesystem of `path`."""
        ...

    def disk_bytes(self, path: str) -> int:
        """The size of the filesystem of `path`, free or not."""
        ...

    def inodes(self, path: str) -> Inodes | None:
        """The inodes of the filesystem of `path`, or None if it does not count them."""
        ...

    def can_preallocate(self, directory: str) -> bool:
        """Whether files in a directory can have blocks reserved; tried with a file there that is removed again."""
        ...

    def lock(self, path: str) -> DirectoryLock:
        """Take the exclusive lock that the file `path` stands for, creating the file if needed.

        Raises:
            BlockingIOError: another holder has it.
        """
        ...

    def boot_id(self) -> str:
        """An id that changes whenever unsynced data may have been forgotten: with every boot of the machine.

        When it is unchanged, a process that died lost nothing that it had written.
        """
        ...


class Closable(Protocol):
    """Something that the operating system keeps for the process."""

    def close(self) -> None:
        """Give it back."""
        ...


class SystemFilesystem(Filesystem, Protocol):
    """A filesystem in which each `File` takes one descriptor, with what `FileCache` needs to bound their number."""

    def pin(self, file: File) -> Closable | None:
        """Keep the write errors of a file from being forgotten, without a descriptor; None if that is not possible."""
        ...

    def spare_descriptor(self) -> Closable:
        """Occupy one descriptor."""
        ...


def join(directory: str, name: str) -> str:
    """The path of `name` in `directory`."""
    return f"{directory}/{name}"
