"""The interface of an object store. The simulator replaces its implementations."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

from logcluster.record.compression import Buffer


class ObjectStore(Protocol):
    """The immutable objects below one location. Names are relative, with `/` between their parts.

    No method blocks the event loop, or waits for ever. Each raises `RemoteStorageUnavailable` if the store
    cannot be used. A write or deletion that fails or is cancelled may still take effect, even much later.
    """

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        """Write an object, which appears whole or not at all, and is durable when this returns.

        An error that `parts` raises is propagated unchanged. Only a few parts are held in memory.
        """

    async def get(self, name: str) -> Buffer | None:
        """Read a small object; None if it does not exist."""

    async def get_range(self, name: str, position: int, size_bytes: int) -> Buffer | None:
        """Read part of an object; None if it does not exist. Of an object that is too short, less is returned."""

    def names(self, folder: str) -> AsyncIterator[str]:
        """Yield the full name of every object below a folder, in any order.

        An unfinished write may be listed under its object's name. It cannot be read, but it can be deleted.
        """

    def folders(self, folder: str) -> AsyncIterator[str]:
        """Yield the last part of the name of each direct subfolder, in any order."""

    async def delete(self, names: Sequence[str]) -> None:
        """Delete those of the objects that exist."""

    async def close(self) -> None:
        """Release threads and connections. Called once, by whoever opened the store."""
