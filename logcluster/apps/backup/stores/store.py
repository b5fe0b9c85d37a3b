"""The interface of a backup store: named files, each written and read whole."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator

from logcluster.runtime.disk import DiskExecutor


class Store(ABC):
    """The files below one location. Names are relative, with `/` between their parts.

    Every method raises `BackupStoreFailed` if the store cannot be used.

    Attributes:
        location: the location as shown to the user.
        disk: runs blocking work, including checksums.
    """

    location: str
    disk: DiskExecutor

    @abstractmethod
    async def put(self, name: str, data: bytes) -> None:
        """Write a file, which appears whole or not at all. It survives a power loss after the next `sync`."""

    @abstractmethod
    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        """Read a file; None if it does not exist. Of a larger file, more than `size_bytes_max` bytes are returned."""

    @abstractmethod
    def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        """Yield the name and size of every file below a folder, in any order."""

    @abstractmethod
    async def delete(self, name: str) -> None:
        """Delete a file if it exists."""

    @abstractmethod
    async def sync(self) -> None:
        """Make all completed writes and deletions durable."""
