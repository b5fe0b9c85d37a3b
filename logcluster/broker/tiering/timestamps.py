"""Looks up offsets by timestamp in the object store, by the same rules as in local segments.

Lookups are rare, and read a few objects each, so they bypass the cache.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.core.tiering.blocks import BlockEntry
from logcluster.core.tiering.manifest import Extent, Listing
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.record.batch import decode_records, iterate_headers
from logcluster.record.timestamp_search import TimestampOffset, TimestampSearch
from logcluster.record.timestamps import NO_TIMESTAMP
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor

REQUEST_MS_MAX: Final = 4_000
"""Less than the 5 s that clients wait for a lookup, so that they learn why it fails."""


async def find_in_store(
    folder: LeaderFolder, remote: RemoteLog, offsets: range, timestamp_ms: int | None, clock: Clock, disk: DiskExecutor
) -> TimestampOffset | None:
    """Search as `RemoteReads.find_timestamp`. Raises as `LeaderFolder`."""
    search = _RemoteTimestamps(folder, await _in_time(folder.manifest(remote)), offsets, disk)
    return await (search.find_newest() if timestamp_ms is None else search.find(timestamp_ms, now_ms=clock.now_ms()))


async def _in_time[Value](request: Awaitable[Value]) -> Value:
    try:
        async with asyncio.timeout(REQUEST_MS_MAX / 1000):
            return await request
    except TimeoutError:
        raise RemoteStorageUnavailable(f"the object store has not responded for {REQUEST_MS_MAX} ms") from None


class _RemoteTimestamps:
    """Searches one range of offsets."""

    def __init__(self, folder: LeaderFolder, manifest: Listing, offsets: range, disk: DiskExecutor) -> None:
        self._folder = folder
        self._manifest = manifest
        self._offsets = offsets
        self._disk = disk

    async def find(self, timestamp_ms: int, *, now_ms: int | None) -> TimestampOffset | None:
        """The first record whose timestamp is at least `timestamp_ms`. See `TimestampSearch` for `now_ms`."""
        search = TimestampSearch(timestamp_ms, self._offsets, now_ms=now_ms)

        def may_match(part: Extent | BlockEntry) -> bool:
            is_ahead = isinstance(part, Extent) and not part.is_page and part.max_timestamp_ms > search.believed_ms
            newest_ms = part.age_timestamp_ms if isinstance(part, Extent) and is_ahead else part.max_timestamp_ms
            if newest_ms < timestamp_ms:
                search.skip_older()
            return newest_ms >= timestamp_ms

        async for batches in self._blocks(may_match):
            if await self._disk.run(partial(_search, search, batches)):
                break
        return search.found

    async def find_newest(self) -> TimestampOffset | None:
        """The first record with the largest timestamp."""
        newest_ms = max((one.max_timestamp_ms for one in self._manifest if self._is_inside(one)), default=NO_TIMESTAMP)

        def may_be_newer(part: Extent | BlockEntry) -> bool:
            nonlocal newest_ms
            if self._is_inside(part):
                newest_ms = max(newest_ms, part.max_timestamp_ms)
            return part.max_timestamp_ms > newest_ms

        async for batches in self._blocks(may_be_newer):
            newest_ms = max(newest_ms, await self._disk.run(partial(_newest_ms, batches, self._offsets)))
        return None if newest_ms <= NO_TIMESTAMP else await self.find(newest_ms, now_ms=None)

    def _is_inside(self, part: Extent | BlockEntry) -> bool:
        return self._offsets.start <= part.base_offset and part.next_offset <= self._offsets.stop

    async def _blocks(self, is_wanted: Callable[[Extent | BlockEntry], bool]) -> AsyncIterator[bytes]:
        """Yield the batches of each wanted block that overlaps the range, unless its segment or page is not wanted."""

        def visit(part: Extent | BlockEntry) -> bool:
            return part.next_offset > self._offsets.start and part.base_offset < self._offsets.stop and is_wanted(part)

        for extent in filter(visit, self._manifest):
            page = await _in_time(self._folder.page(extent)) if extent.is_page else None
            for segment in (extent,) if page is None else filter(visit, page):
                for entry in filter(visit, await _in_time(self._folder.index(segment))):
                    yield (await _in_time(self._folder.block(segment, entry))).batches


def _search(search: TimestampSearch, batches: bytes) -> bool:
    return any(
        search.visit(header, partial(decode_records, batches[position : position + header.size_bytes]))
        for position, header in iterate_headers(batches)
    )


def _newest_ms(batches: bytes, offsets: range) -> int:
    newest_ms = NO_TIMESTAMP
    for position, header in iterate_headers(batches):
        if header.max_timestamp_ms > newest_ms and header.next_offset > offsets.start:
            records = decode_records(batches[position : position + header.size_bytes])
            newest_ms = max([newest_ms, *(record.timestamp for record in records if record.offset in offsets)])
    return newest_ms
