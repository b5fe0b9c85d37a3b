"""A location for backups in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator

from logcluster.apps.backup.stores.store import Store
from logcluster.runtime.disk import InlineDisk


class MemoryStore(Store):
    """A `Store` that takes no time and never fails."""

    def __init__(self) -> None:
        self.location, self.disk = "memory", InlineDisk()
        self.contents: dict[str, bytes] = {}

    async def put(self, name: str, data: bytes) -> None:
        self.contents[name] = bytes(data)

    async def get(self, name: str, *, size_bytes_max: int) -> bytes | None:
        return self.contents.get(name)

    async def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        for name, data in list(self.contents.items()):
            if not folder or name.startswith(folder.rstrip("/") + "/"):
                yield name, len(data)

    async def delete(self, name: str) -> None:
        self.contents.pop(name, None)

    async def sync(self) -> None:
        """Every write is durable at once."""
