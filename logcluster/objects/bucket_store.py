"""An object store in a bucket of S3, Google Cloud Storage or Azure Blob Storage."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Any, Final

from logcluster.model.limits import MIB
from logcluster.objects.bucket import Bucket, is_object_missing
from logcluster.record.compression import Buffer

PART_BYTES: Final = 5 * MIB
"""The smallest part that S3 accepts. A smaller object is written with one request."""
PARTS_IN_FLIGHT: Final = 3
_RETRIES: Final = {"max_retries": 2, "retry_timeout": timedelta(seconds=5)}
"""Few, because the callers retry."""
_ABORT_WAIT_S: Final = 2


class _Feed:
    """Passes parts from the writer's task to obstore, which aborts a multipart upload only if its source fails."""

    def __init__(self) -> None:
        self._parts: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._taken: asyncio.Future[None] | None = None
        self._is_aborted = False

    def __aiter__(self) -> _Feed:
        return self

    async def __anext__(self) -> bytes:
        part = await self._parts.get()
        if self._is_aborted:
            raise OSError("the upload was abandoned")
        if self._taken is not None:
            self._taken.set_result(None)
        if part is None:
            raise StopAsyncIteration
        return part

    def offer(self, part: bytes | None) -> asyncio.Future[None]:
        """Offer the next part, or None after the last. The result completes when obstore has taken it."""
        self._taken = asyncio.get_running_loop().create_future()
        self._parts.put_nowait(part)
        return self._taken

    def abort(self) -> None:
        self._is_aborted = True
        self._parts.put_nowait(None)


class BucketStore:
    """The `ObjectStore` below a prefix of a bucket. The requests run on obstore's threads."""

    def __init__(self, bucket: Bucket) -> None:
        from obstore import put_async

        self._start_upload: Any = put_async  # returns a future, unlike the method of the same name
        self._bucket = bucket
        self._client = bucket.connect(_RETRIES, timeout="60s", read_timeout="10s")
        self._writer = bucket.connect(_RETRIES, timeout="30s")  # a read timeout would include sending the part
        self._uploads: set[asyncio.Future[Any]] = set()

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        first: list[bytes] = []
        size_bytes = 0
        async for part in parts:
            first.append(part)
            size_bytes += len(part)
            if size_bytes > PART_BYTES:
                await self._put_multipart(name, first, parts)
                return
        with self._bucket.translating("write", name):
            await self._writer.put_async(name, b"".join(first), use_multipart=False)

    async def _put_multipart(self, name: str, first: list[bytes], rest: AsyncIterator[bytes]) -> None:
        feed = _Feed()
        with self._bucket.translating("write", name):
            upload: asyncio.Future[Any] = self._start_upload(
                self._writer, name, feed, chunk_size=PART_BYTES, max_concurrency=PARTS_IN_FLIGHT
            )
        # Cancelling `upload` would leave its parts in the bucket. It is left to finish, or to abort.
        self._uploads.add(upload)
        upload.add_done_callback(self._forget)
        try:
            while not upload.done():
                part = first.pop(0) if first else await anext(rest, None)
                await asyncio.wait((feed.offer(part), upload), return_when=asyncio.FIRST_COMPLETED)
                if part is None:
                    break
            with self._bucket.translating("write", name):
                await asyncio.shield(upload)
        finally:
            feed.abort()

    def _forget(self, upload: asyncio.Future[Any]) -> None:
        self._uploads.discard(upload)
        if not upload.cancelled():
            upload.exception()  # or asyncio would log its text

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
                await self._writer.delete_async(list(names))
                return
            except FileNotFoundError as error:
                if not is_object_missing(error):
                    raise
        if len(names) > 1:  # GCS and Azure report a missing object, which ends the whole call
            await self.delete(names[: len(names) // 2])
            await self.delete(names[len(names) // 2 :])

    async def close(self) -> None:
        """Give abandoned uploads a moment to abort."""
        if self._uploads:
            await asyncio.wait(self._uploads, timeout=_ABORT_WAIT_S)
        for upload in list(self._uploads):
            upload.cancel()
