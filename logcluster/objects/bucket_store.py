"""An object store in a bucket of S3, Google Cloud Storage or Azure Blob Storage."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Final

from logcluster.objects.bucket import UNLIMITED, Bucket, is_object_missing
from logcluster.objects.bucket_writer import BucketWriter
from logcluster.objects.uplink import PART_BYTES
from logcluster.record.compression import Buffer

_RETRIES: Final = {"max_retries": 2, "retry_timeout": timedelta(seconds=5)}
"""Few, because the callers retry."""


class BucketStore:
    """The `ObjectStore` below a prefix of a bucket. The requests run on obstore's threads."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._client = bucket.connect(_RETRIES, timeout=UNLIMITED, read_timeout="10s")
        self._deleter = bucket.connect(_RETRIES, timeout="30s")
        self._writer = BucketWriter(bucket, self._client, _RETRIES)

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        first: list[bytes] = []
        size_bytes = 0
        async for part in parts:
            first.append(part)
            size_bytes += len(part)
            if size_bytes > PART_BYTES:
                await self._writer.put_parts(name, first, parts)
                return
        await self._writer.put(name, b"".join(first))

    async def get(self, name: str) -> Buffer | None:
        with self._bucket.translating("read", name):
            try:
                response = await self._client.get_async(name)
            except FileNotFoundError as error:
                if is_object_missing(error):
                    return None
                raise
            return memoryview(await response.bytes_async())

    async def get_range(self, name: str, position: int, size_bytes: int) -> Buffer | None:
        with self._bucket.translating("read", name):
            try:
                data = await self._client.get_range_async(name, start=position, length=max(size_bytes, 1))
            except Exception as error:
                if isinstance(error, FileNotFoundError) and is_object_missing(error):
                    return None
                if "416 Range Not Satisfiable" in str(error):  # the object ends before the position
                    return b""
                raise
            return memoryview(data)[:size_bytes]

    async def names(self, folder: str) -> AsyncIterator[str]:
        with self._bucket.translating("list", folder):
            async for page in self._client.list(folder or None, chunk_size=1000):
                for entry in page:
                    yield entry["path"]

    async def folders(self, folder: str) -> AsyncIterator[str]:
        with self._bucket.translating("list", folder):
            listing = await self._client.list_with_delimiter_async(folder or None)
        for path in listing["common_prefixes"]:
            yield path.rpartition("/")[2]

    async def delete(self, names: Sequence[str]) -> None:
        if not names:
            return
        with self._bucket.translating("delete", names[0]):
            try:
                await self._deleter.delete_async(list(names))
                return
            except FileNotFoundError as error:
                if not is_object_missing(error):
                    raise
        if len(names) > 1:  # GCS and Azure report a missing object, which ends the whole call
            await self.delete(names[: len(names) // 2])
            await self.delete(names[len(names) // 2 :])

    async def close(self) -> None:
        await self._writer.close()
