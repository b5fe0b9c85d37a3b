"""Reads the backups of one location. Every file is checked against its size and checksum before it is used."""

from __future__ import annotations

import hashlib
from array import array
from collections import defaultdict
from collections.abc import AsyncIterator, Hashable, Iterator
from functools import partial
from typing import Final

from logcluster.apps.backup.manifest import (
    BACKUP_ID,
    MANIFESTS,
    ChunkList,
    FileReference,
    Manifest,
    decode_index,
    decode_manifest,
    manifest_name,
)
from logcluster.apps.backup.stores.store import Store
from logcluster.model.errors import BackupDamaged, NotFound

MANIFEST_SIZE_BYTES_MAX: Final = 1 << 30


class CompactSet:
    """A set that keeps only the 64-bit hashes of its members, so that a terabyte of chunks takes 4 MB."""

    def __init__(self) -> None:
        self._buckets: dict[int, array[int]] = defaultdict(partial(array, "q"))

    def add(self, member: Hashable) -> None:
        code = hash(member)
        self._buckets[code % 4096].append(code)

    def __contains__(self, member: Hashable) -> bool:
        code = hash(member)
        return code in self._buckets.get(code % 4096, ())


class Archive:
    """The backups in a store."""

    def __init__(self, store: Store) -> None:
        self.store = store

    async def backup_ids(self) -> list[str]:
        """The IDs of the complete backups, oldest first."""
        names = [name async for name, _ in self.store.files(MANIFESTS)]
        found = ((name, BACKUP_ID.search(name)) for name in names)
        return sorted(match[0] for name, match in found if match and name == manifest_name(match[0]))

    async def require(self, backup_id: str | None = None) -> list[str]:
        """As `backup_ids`, or only the given ID.

        Raises:
            NotFound: there is no such backup.
        """
        ids, location = await self.backup_ids(), self.store.location
        if not ids:
            raise NotFound(
                f"there is no complete backup in {location}",
                hint="check the location; `logcluster backup create LOCATION` makes a backup",
            )
        if backup_id is not None and backup_id not in ids:
            raise NotFound(
                f"there is no backup {backup_id!r} in {location}", hint="`logcluster backup ls LOCATION` lists the IDs"
            )
        return ids if backup_id is None else [backup_id]

    async def manifest(self, backup_id: str, *, with_contents: bool = True) -> Manifest:
        """Read a manifest. Raises as `decode_manifest`."""
        name = manifest_name(backup_id)
        data = await self.store.get(name, size_bytes_max=MANIFEST_SIZE_BYTES_MAX)
        if data is None:
            raise BackupDamaged(f"{name} is missing", file=name)
        return await self.store.disk.run(partial(decode_manifest, backup_id, data, with_contents=with_contents))

    async def read(self, file: FileReference) -> bytes:
        """Read a chunk or an index.

        Raises:
            BackupDamaged: it is missing, or is not what was written.
        """
        name = file.name
        data = await self.store.get(name, size_bytes_max=file.size_bytes)
        if data is None:
            raise BackupDamaged(f"{name} is missing", file=name)
        if len(data) != file.size_bytes or await checksum(self.store, data) != file.sha256:
            raise BackupDamaged(f"{name} does not match its checksum", file=name)
        return data

    async def index(self, file: FileReference) -> list[FileReference]:
        """The chunks that an index lists."""
        return decode_index(file.name, await self.read(file))

    async def chunks(self, data: ChunkList, start_offset: int = 0) -> AsyncIterator[FileReference]:
        """Yield the chunks that end after `start_offset`, in order."""
        for index in data.indexes:
            if index.end_offset > start_offset:
                for chunk in await self.index(index):
                    if chunk.end_offset > start_offset:
                        yield chunk
        for chunk in data.chunks:
            if chunk.end_offset > start_offset:
                yield chunk

    async def section(self, manifest: Manifest, name: str) -> AsyncIterator[bytes]:
        """Yield the bytes of a section."""
        if name not in manifest.sections:
            raise BackupDamaged(f"backup {manifest.facts.backup_id} has no section {name!r}")
        async for chunk in self.chunks(manifest.sections[name]):
            yield await self.read(chunk)


def chunk_lists(manifest: Manifest) -> Iterator[tuple[ChunkList, int]]:
    """Yield the chunk list of every section and partition, with its start offset."""
    for data in manifest.sections.values():
        yield data, 0
    for topic in manifest.topics:
        for partition in topic.partitions:
            yield partition.data, partition.start_offset


async def checksum(store: Store, data: bytes) -> str:
    return await store.disk.run(lambda: hashlib.sha256(data).hexdigest())
