"""Accesses the objects of one tiered partition, and verifies what it reads. Brokers and backups share it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final

from logcluster.core.tiering.blocks import Block, BlockEntry, decode_block, decode_index
from logcluster.core.tiering.manifest import Extent, Listing, decode_listing
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects.store import ObjectStore
from logcluster.record.compression import Buffer

MISSING_HINT: Final = "check that all brokers have the same tiering.url, and that the store was not replaced or emptied"


class RemotePartition:
    """The folder of a partition in the store. Every method raises `RemoteStorageUnavailable` or `RemoteDataDamaged`."""

    def __init__(self, store: ObjectStore, folder: str) -> None:
        self.store = store
        self.folder = folder

    def path(self, name: str) -> str:
        return f"{self.folder}/{name}"

    async def names(self) -> set[str]:
        """The names of all objects, within the folder."""
        return {path.removeprefix(f"{self.folder}/") async for path in self.store.names(self.folder)}

    async def put(self, name: str, data: bytes) -> None:
        """Write a small object."""

        async def parts() -> AsyncIterator[bytes]:
            yield data

        await self.store.put(self.path(name), parts())

    async def listing(self, name: str) -> Listing:
        """Read a manifest or a page. A missing one may just have been replaced, so that error is retriable."""
        path = self.path(name)
        data = await self.store.get(path)
        if data is None:
            raise RemoteStorageUnavailable(f"object {path} is missing from the store", hint=MISSING_HINT, object=path)
        return decode_listing(path, data)

    async def index(self, segment: Extent) -> tuple[BlockEntry, ...]:
        path = self.path(segment.name)
        data = await self.store.get_range(path, segment.index_position, segment.index_size_bytes)
        return decode_index(segment._replace(name=path), data)

    async def block(self, segment: Extent, entry: BlockEntry) -> Block:
        return await BlockRun(self, segment, (entry,)).block(entry)


class BlockRun:
    """Neighboring blocks of a segment, in order, that are read with one request. Each is verified on its own."""

    def __init__(self, folder: RemotePartition, segment: Extent, entries: Sequence[BlockEntry]) -> None:
        self._store = folder.store
        self._segment = segment._replace(name=folder.path(segment.name))
        self._position = entries[0].position
        self._size_bytes = entries[-1].position + entries[-1].size_bytes - self._position
        # The lock also lets the event loop serve other clients between two blocks.
        self._lock = asyncio.Lock()
        self._is_read = False
        self._data: Buffer | None = None
        self._error: RemoteStorageUnavailable | None = None

    async def block(self, entry: BlockEntry) -> Block:
        """Return one of the blocks. Raises `RemoteStorageUnavailable` or `RemoteDataDamaged`."""
        async with self._lock:
            if not self._is_read:
                try:
                    self._data = await self._store.get_range(self._segment.name, self._position, self._size_bytes)
                except RemoteStorageUnavailable as error:
                    self._error = error
                self._is_read = True
        if self._error is not None:
            raise self._error
        start = entry.position - self._position
        data = None if self._data is None else memoryview(self._data)[start : start + entry.size_bytes]
        return decode_block(self._segment, entry, data)
