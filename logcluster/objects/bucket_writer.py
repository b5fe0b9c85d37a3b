"""Writes objects to a bucket at the pace of the link, for tiered storage and backups."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any, Final

from logcluster.model.errors import LogClusterError
from logcluster.objects.bucket import UNLIMITED, Bucket, is_timeout
from logcluster.objects.uplink import LIMIT_S_MAX, PART_BYTES, Uplink

PARTS_IN_FLIGHT: Final = 3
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


class BucketWriter:
    """The writes to one bucket. Its methods raise the error of the bucket's purpose.

    Args:
        reader: a client whose requests end when the service is silent.
        retries: obstore's `retry_config`.
    """

    def __init__(self, bucket: Bucket, reader: Any, retries: Mapping[str, object]) -> None:
        from obstore import put_async

        self._start_upload: Any = put_async  # returns a future, unlike the method of the same name
        self._bucket = bucket
        self._reader = reader
        self._retries = retries
        self._uplink = Uplink()
        self._client = bucket.connect(retries, timeout=UNLIMITED)  # a read timeout would include sending the body
        self._part_clients: dict[float, Any] = {}
        """By time limit. Only obstore can apply one to each part."""
        self._uploads: set[asyncio.Future[Any]] = set()

    async def put(self, name: str, data: bytes, *, is_patient: bool = False) -> None:
        """Write an object with one request.

        Args:
            is_patient: repeat a request that timed out, for as long as the store responds and the limit can grow.
        """
        loop, part_count = asyncio.get_running_loop(), max(1, len(data) / PART_BYTES)
        while True:
            async with self._uplink.turn(len(data)):
                limit_s, start_s = self._uplink.limit_s, loop.time()
                with self._bucket.translating("write", name), suppress(TimeoutError):
                    async with asyncio.timeout(limit_s * part_count):
                        await self._client.put_async(name, data, use_multipart=False)
                    self._uplink.succeeded(min(len(data), PART_BYTES), (loop.time() - start_s) / part_count)
                    return
                error = await self._slow_down(name, limit_s)
            if not is_patient or limit_s >= LIMIT_S_MAX:
                raise error

    async def put_parts(self, name: str, first: list[bytes], rest: AsyncIterator[bytes]) -> None:
        """Write an object that is larger than a part. An error that `rest` raises is propagated unchanged."""
        loop, feed, size_bytes = asyncio.get_running_loop(), _Feed(), 0
        async with self._uplink.turn(PART_BYTES, PARTS_IN_FLIGHT) as count:
            limit_s, start_s = self._uplink.limit_s, loop.time()
            upload = self._start(name, feed, count, limit_s)
            try:
                while not upload.done():
                    part = first.pop(0) if first else await anext(rest, None)
                    await asyncio.wait((feed.offer(part), upload), return_when=asyncio.FIRST_COMPLETED)
                    if part is None:
                        break
                    size_bytes += len(part)
                await asyncio.wait((upload,))
            finally:
                feed.abort()
            if isinstance(error := upload.exception(), Exception) and is_timeout(error):
                raise await self._slow_down(name, limit_s)
            with self._bucket.translating("write", name):
                upload.result()
            self._uplink.succeeded(PART_BYTES, (loop.time() - start_s) * count * PART_BYTES / size_bytes)

    def _start(self, name: str, feed: _Feed, count: int, limit_s: float) -> asyncio.Future[Any]:
        if limit_s not in self._part_clients:
            self._part_clients[limit_s] = self._bucket.connect(self._retries, timeout=f"{round(limit_s * 1000)}ms")
        with self._bucket.translating("write", name):
            upload: asyncio.Future[Any] = self._start_upload(
                self._part_clients[limit_s], name, feed, chunk_size=PART_BYTES, max_concurrency=count
            )
        # Cancelling `upload` would leave its parts in the bucket. It is left to finish, or to abort.
        self._uploads.add(upload)
        upload.add_done_callback(self._forget)
        return upload

    def _forget(self, upload: asyncio.Future[Any]) -> None:
        self._uploads.discard(upload)
        if not upload.cancelled():
            upload.exception()  # or asyncio would log its text

    async def _slow_down(self, name: str, limit_s: float) -> LogClusterError:
        """Return the error for a timeout. Raises if the store does not respond at all, which is no reason to wait."""
        self._uplink.window_bytes = 0
        with self._bucket.translating("write", name), suppress(FileNotFoundError):
            await self._reader.get_range_async(name, start=0, length=1)
        self._uplink.lengthen(limit_s)
        return self._bucket.error(
            "write",
            name,
            f"the store responds, but sending up to {PART_BYTES >> 20} MiB took more than {limit_s:g} s",
            "uploads continue one at a time, with a longer limit; if this persists, check the bandwidth to the store",
        )

    async def close(self) -> None:
        """Give abandoned uploads a moment to abort."""
        if self._uploads:
            await asyncio.wait(self._uploads, timeout=_ABORT_WAIT_S)
        for upload in list(self._uploads):
            upload.cancel()
