"""An object store in a bucket of S3, Google Cloud Storage or Azure Blob Storage."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Final

from logcluster.objects.bucket import UNLIMITED, Bucket, is_beyond_end, is_object_missing
from logcluster.objects.bucket_writer import BucketWriter
from logcluster.objects.uplink import PART_BYTES
from logcluster.record.compression import Buffer

_RETRIES: Final = {"max_retries": 2, "retry_timeout": timedelta(seconds=5)}
"""Few, because the callers retry."""
_PATIENT_RETRIES: Final = {"max_retries": 10, "retry_timeout": timedelta(seconds=90)}


class BucketStore:
    """The `ObjectStore` below a prefix of a bucket. The requests run on obstore's threads.

    Args:
        is_patient: retry for longer, for a caller that does not retry. Listings are not patient until one has
            succeeded, so that a wrong endpoint is reported quickly.
    """

    def __init__(self, bucket: Bucket, *, is_patient: bool = False) -> None:
        self._bucket = bucket
        self._is_patient = is_patient
        self._lister = bucket.connect(_RETRIES, timeout=UNLIMITED, read_timeout="10s")
        if is_patient:
            self._client = self._deleter = bucket.connect(_PATIENT_RETRIES, timeout=UNLIMITED, read_timeout="60s")
        else:
            self._client, self._deleter = self._lister, bucket.connect(_RETRIES, timeout="30s")
        self._writer = BucketWriter(bucket, self._client, _PATIENT_RETRIES if is_patient else _RETRIES)

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        first: list[bytes] = []
        size_bytes = 0
        async for part in parts:
            first.append(part)
            size_bytes += len(part)
            if size_bytes > PART_BYTES:
                await self._writer.put_parts(name, first, parts)
                return
        await self.put_whole(name, b"".join(first))

    async def put_whole(self, name: str, data: bytes) -> None:
        """Write an object with one request, which leaves no parts behind if the process dies."""
        await self._writer.put(name, data, is_patient=self._is_patient)

    async def get(self, name: str, *, size_bytes_max: int | None = None) -> Buffer | None:
        """Read an object, or its first `size_bytes_max` bytes; None if it does not exist."""
        with self._bucket.translating("read", name):
            try:
                response = await self._client.get_async(name)
            except FileNotFoundError as error:
                if is_object_missing(error):
                    return None
                raise
            if size_bytes_max is None or response.meta["size"] <= size_bytes_max:
                return memoryview(await response.bytes_async())
        return await self.get_range(name, 0, size_bytes_max)

    async def get_range(self, name: str, position: int, size_bytes: int) -> Buffer | None:
        with self._bucket.translating("read", name):
            try:
                data = await self._client.get_range_async(name, start=position, length=max(size_bytes, 1))
            except Exception as error:
                if isinstance(error, FileNotFoundError) and is_object_missing(error):
                    return None
                if is_beyond_end(error):
                    return b""
                raise
            return memoryview(data)[:size_bytes]

    async def names(self, folder: str) -> AsyncIterator[str]:
        async for name, _ in self.sizes(folder):
            yield name

    async def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        """Yield the full name and the size of every object below a folder."""
        with self._bucket.translating("list", folder):
            async for page in self._lister.list(folder or None, chunk_size=1000):
                for entry in page:
                    yield entry["path"], entry["size"]
        self._lister = self._client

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
