"""Writes the chunks and indexes of a new backup, under names that no other backup uses."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterable, Iterable
from functools import partial
from typing import Final

from logcluster.apps.backup.archive import Archive, checksum
from logcluster.apps.backup.manifest import CHUNK_SIZE_BYTES, ChunkList, FileReference, encode_index
from logcluster.record.compression import Buffer
from logcluster.record.header import iterate_headers
from logcluster.runtime.window import Window

INLINE_CHUNKS_MAX: Final = 4
"""Of one partition in the manifest, whose size must not grow with that of the data."""
INDEX_CHUNKS_MAX: Final = 1024
SMALL_INDEX_SIZE_BYTES: Final = 64 << 10
"""A smaller index is replaced by a longer one, so that frequent backups do not pile up indexes."""


class FileWriter:
    """Numbers the files of one backup, and uploads them in the background."""

    def __init__(self, archive: Archive, backup_id: str, uploads: Window) -> None:
        self.archive = archive
        self.backup_id = backup_id
        self.written_bytes = 0
        self._uploads = uploads
        self._count = 0

    async def drain(self) -> None:
        """Wait until the files can be read."""
        await self._uploads.drain()

    async def write(self, data: bytes, *, end_offset: int, unless: FileReference | None = None) -> FileReference:
        """Store a file, or return `unless` if that has the same contents."""
        store = self.archive.store
        sha256 = await checksum(store, data)
        if unless is not None and unless.sha256 == sha256:
            return unless._replace(end_offset=end_offset)
        self._count += 1
        self.written_bytes += len(data)
        file = FileReference(self.backup_id, self._count, len(data), sha256, end_offset)
        await self._uploads.submit(partial(store.put, file.name, data), len(data))
        return file

    async def trimmed(self, data: ChunkList, start_offset: int) -> ChunkList:
        """Replace the first chunk if it has batches below `start_offset`, so that deleted records leave the backups."""
        listed = await self.archive.index(data.indexes[0]) if data.indexes else data.chunks
        chunks = [chunk for chunk in listed if chunk.end_offset > start_offset]
        if not chunks:
            return data
        batches = await self.archive.read(chunks[0])
        kept = (position for position, header in iterate_headers(batches) if header.next_offset > start_offset)
        if not (position := next(kept, len(batches))):
            return data
        rest = batches[position:]
        chunks[:1] = [await self.write(rest, end_offset=chunks[0].end_offset)] if rest else []
        size_bytes = data.size_bytes - position
        if not data.indexes:
            return ChunkList((), tuple(chunks), size_bytes)
        index = [await self.write(encode_index(chunks), end_offset=chunks[-1].end_offset)] if chunks else []
        return ChunkList((*index, *data.indexes[1:]), data.chunks, size_bytes)

    async def write_section(self, parts: AsyncIterable[bytes]) -> ChunkList:
        chunks = ChunkWriter(self)
        buffer = bytearray()
        async for part in parts:
            buffer += part
            while len(buffer) >= CHUNK_SIZE_BYTES:
                await chunks.add(bytes(buffer[:CHUNK_SIZE_BYTES]), end_offset=1)
                del buffer[:CHUNK_SIZE_BYTES]
        if buffer:
            await chunks.add(bytes(buffer), end_offset=1)
        return await chunks.finish()


class ChunkWriter:
    """Builds one chunk list, which may continue that of an earlier backup."""

    def __init__(self, files: FileWriter, earlier: ChunkList | None = None) -> None:
        earlier = earlier or ChunkList()
        self._files = files
        self._indexes = list(earlier.indexes)
        self._chunks = list(earlier.chunks)
        self._size_bytes = earlier.size_bytes

    async def add(self, data: bytes, *, end_offset: int, unless: FileReference | None = None) -> None:
        self._chunks.append(await self._files.write(data, end_offset=end_offset, unless=unless))
        self._size_bytes += len(data)
        if len(self._chunks) >= INDEX_CHUNKS_MAX:
            await self._write_index()

    async def finish(self) -> ChunkList:
        if len(self._chunks) > INLINE_CHUNKS_MAX:
            await self._write_index()
        return ChunkList(tuple(self._indexes), tuple(self._chunks), self._size_bytes)

    async def _write_index(self) -> None:
        files, chunks = self._files, self._chunks
        last = self._indexes[-1] if self._indexes else None
        if last is not None and last.size_bytes < SMALL_INDEX_SIZE_BYTES and last.backup_id != files.backup_id:
            chunks = [*await files.archive.index(self._indexes.pop()), *chunks]
        self._indexes.append(await files.write(encode_index(chunks), end_offset=chunks[-1].end_offset))
        self._chunks = []


class BatchWriter:
    """Gathers the batches of a partition into chunks.

    Args:
        size_bytes: a chunk is closed when it is larger.
        earlier: the chunks that the batches follow.
        similar: earlier chunks of the same offsets. New ones end where they do, and those that are equal are reused.
    """

    def __init__(
        self,
        files: FileWriter,
        size_bytes: int,
        earlier: ChunkList | None = None,
        similar: Iterable[FileReference] = (),
    ) -> None:
        self._chunks = ChunkWriter(files, earlier)
        self._size_bytes = size_bytes
        self._similar = deque(similar)
        self._parts: list[Buffer] = []
        self._end_offset = 0

    async def add(self, data: Buffer, next_offset: int) -> None:
        """Take the batches that end at or before `next_offset`."""
        view, start = memoryview(data), 0
        for position, header in iterate_headers(data) if self._similar else ():
            while self._similar and header.base_offset >= self._similar[0].end_offset:
                self._parts.append(view[start:position])
                start, self._end_offset = position, header.base_offset
                await self._close()
        self._parts.append(view[start:])
        self._end_offset = next_offset
        size_bytes = sum(map(len, self._parts))
        if size_bytes > max(self._size_bytes, self._similar[0].size_bytes if self._similar else 0):
            await self._close()

    async def finish(self) -> ChunkList:
        await self._close()
        return await self._chunks.finish()

    async def _close(self) -> None:
        data, self._parts = b"".join(self._parts), []
        similar = self._similar.popleft() if self._similar else None
        if data:
            await self._chunks.add(data, end_offset=self._end_offset, unless=similar)
