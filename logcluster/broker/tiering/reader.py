"""Reads records that are only in the object store, for the leader of their partition.

A read finds its block through the manifest, a page and the segment's index. All four are immutable and have unique
names, so the caches need no invalidation: each attempt starts from the partition's committed state, which decides what
is readable.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Final, TypeVar

from logcluster.broker.replication.ports import ReplicaRead
from logcluster.broker.replication.replica import Replica
from logcluster.broker.tiering.cache import LoadingCache
from logcluster.broker.tiering.folder import LeaderFolder
from logcluster.broker.tiering.read_failures import ReadFailures
from logcluster.broker.tiering.status import TieringStatus
from logcluster.broker.tiering.timestamps import find_in_store
from logcluster.core.tiering.blocks import Block, BlockEntry
from logcluster.core.tiering.lookup import extent_at, never_uploaded
from logcluster.core.tiering.manifest import PAGE_SEGMENTS, Extent, Listing
from logcluster.model.errors import LogClusterError, RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.model.limits import MIB
from logcluster.objects.remote_partition import BlockRun
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import resolve
from logcluster.storage.batch_scan import LogRead, take_batches

Value = TypeVar("Value")
BLOCKS_AHEAD: Final = 8
BLOCKS_PER_REQUEST: Final = 4
"""When reading ahead. Stores charge for each request, and spend as much time on it as on half a block."""
RETRY_MS: Final = 100
"""How often a reader asks again while the cache has no room for its load."""
WAIT_MS_MAX: Final = 60_000
_INDEXES_SIZE_BYTES_MIN: Final = 2 * MIB
"""A read needs a manifest, a page and an index at once. With less room, they could evict each other for ever."""
_EXTENT_SIZE_BYTES: Final = 450
_INDEX_EXPANSION: Final = 12
_ENTRY_SIZE_BYTES: Final = 700
"""Estimates of memory: per parsed extent, per byte of an index, and per cache entry."""


class RemoteReader:
    """Implements `RemoteReads`.

    Args:
        folder_of: returns a partition's folder. Raises `RemoteStorageUnavailable` if this broker has no store.
    """

    def __init__(
        self,
        folder_of: Callable[[Replica], LeaderFolder],
        status: TieringStatus,
        failures: ReadFailures,
        *,
        cache_bytes_max: int,
        clock: Clock,
        disk: DiskExecutor,
        scope: TaskScope,
    ) -> None:
        self._disk = disk
        self._folder_of = folder_of
        self._status = status
        self._failures = failures
        self._clock = clock
        self._waiters: list[asyncio.Future[None]] = []
        # Separate budgets, so that blocks never displace the indexes through which their readers find them.
        index_bytes_max = max(cache_bytes_max // 8, _INDEXES_SIZE_BYTES_MIN)
        self._indexes = LoadingCache(index_bytes_max, clock=clock, scope=scope, on_loaded=self._wake)
        self._blocks = LoadingCache(cache_bytes_max * 7 // 8, clock=clock, scope=scope, on_loaded=self._wake)

    @property
    def cache_bytes(self) -> int:
        return self._indexes.size_bytes + self._blocks.size_bytes

    def read_cached(
        self, replica: Replica, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool
    ) -> ReplicaRead | None:
        if offset >= end_offset:
            return LogRead(b"", offset, False), ()
        try:
            found = self._locate(replica, offset)
            if found is None:
                return None
            segment, index, number = found
            entry = index[number]
            block = self._blocks.get(*self._block_loads(replica, segment, (entry,))[0])
        except LogClusterError as error:
            raise self._failures.reported(replica, error) from None
        if block is None:
            return None
        self._status.has_read(replica.topic_partition, offset)
        data, next_offset = block.batches, entry.next_offset
        if offset > entry.base_offset or len(data) > size_bytes_max or next_offset > end_offset:
            data, next_offset = take_batches(data, offset, size_bytes_max=size_bytes_max, end_offset=end_offset)
        if next_offset == entry.next_offset:
            self._read_ahead(replica, next_offset)
        return LogRead(data, next_offset, False), block.aborted_between(offset, next_offset) if finds_aborted else ()

    def problems(self, replica: Replica) -> list[tuple[str, LogClusterError]]:
        return [*self._status.of_partition(replica.topic_partition)]

    def wake_on_load(self, woken: asyncio.Future[None]) -> None:
        self._waiters.append(woken)

    async def wait_for(self, attempt: Callable[[], Value | None]) -> Value:
        loop = asyncio.get_running_loop()
        deadline_ms = self._clock.monotonic_ms() + WAIT_MS_MAX
        while (value := attempt()) is None:
            if self._clock.monotonic_ms() >= deadline_ms:
                raise RemoteStorageUnavailable(f"the object store has not responded for {WAIT_MS_MAX // 1000} s")
            woken: asyncio.Future[None] = loop.create_future()
            self.wake_on_load(woken)
            timer = loop.call_later(RETRY_MS / 1000, resolve, woken, None)
            try:
                await woken
            finally:
                timer.cancel()
        return value

    async def find_timestamp(
        self, replica: Replica, timestamp_ms: int | None, offsets: range
    ) -> TimestampOffset | None:
        while True:
            remote = replica.remote
            offsets = range(max(offsets.start, replica.start_offset), offsets.stop)
            if not (offsets and remote.has_records) or (timestamp_ms is not None and remote.is_before(timestamp_ms)):
                return None
            folder = self._folder_of(replica)
            search = partial(find_in_store, folder, remote, offsets, timestamp_ms, self._clock, self._disk)
            try:
                found = await self._failures.checked(replica, search)
            except LogClusterError as error:
                if replica.remote.revision == remote.revision:  # otherwise, the object may just have been replaced
                    raise self._failures.reported(replica, error) from None
            else:
                self._status.succeeded(replica.topic_partition, "read")
                return found

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for woken in waiters:
            resolve(woken, None)

    def _locate(self, replica: Replica, offset: int) -> tuple[Extent, Sequence[BlockEntry], int] | None:
        """Find the segment, its index and the number of the block that covers an offset; None while they load."""
        remote, folder = replica.remote, self._folder_of(replica)
        if offset >= remote.end_offset:
            self._raise_gap(replica, never_uploaded(range(remote.end_offset, replica.log.log_start_offset)))
            return None
        extent_count = remote.segment_count // PAGE_SEGMENTS + min(remote.segment_count, PAGE_SEGMENTS)
        listing = self._listing(replica, folder.path(remote.manifest), extent_count, partial(folder.manifest, remote))
        while listing is not None:
            try:
                extent = extent_at(listing, offset)
            except RemoteDataDamaged as gap:
                self._raise_gap(replica, gap)
                return None
            if not extent.is_page:
                size_bytes = extent.index_size_bytes * _INDEX_EXPANSION + _ENTRY_SIZE_BYTES
                index = self._indexed(replica, folder.path(extent.name), size_bytes, partial(folder.index, extent))
                if index is None:
                    return None
                return extent, index, bisect_right(index, offset, key=attrgetter("next_offset"))
            listing = self._listing(
                replica, folder.path(extent.name), extent.segment_count, partial(folder.page, extent)
            )
        return None

    def _raise_gap(self, replica: Replica, gap: RemoteDataDamaged) -> None:
        """Return while the gap is not confirmed. A former leader's local start may be ahead of its metadata."""

        async def load() -> None:
            raise gap

        self._indexed(replica, (replica.topic_id_partition, gap.message), _ENTRY_SIZE_BYTES, load)

    def _listing(
        self, replica: Replica, path: str, extent_count: int, load: Callable[[], Awaitable[Listing]]
    ) -> Listing | None:
        return self._indexed(replica, path, extent_count * _EXTENT_SIZE_BYTES, load)

    def _indexed(
        self, replica: Replica, key: Hashable, size_bytes: int, load: Callable[[], Awaitable[Value]]
    ) -> Value | None:
        return self._indexes.get(key, size_bytes, partial(self._failures.checked, replica, load))

    def _block_loads(
        self, replica: Replica, segment: Extent, entries: Sequence[BlockEntry]
    ) -> list[tuple[Hashable, int, Callable[[], Awaitable[Block]]]]:
        """The cache's arguments for blocks that share one request."""
        run = BlockRun(self._folder_of(replica), segment, entries)

        async def load(entry: BlockEntry) -> Block:
            block = await self._failures.checked(replica, partial(run.block, entry))
            self._status.read_bytes += entry.size_bytes
            return block

        return [
            (_block_key(replica, segment, entry), entry.size_bytes + _ENTRY_SIZE_BYTES, partial(load, entry))
            for entry in entries
        ]

    def _read_ahead(self, replica: Replica, offset: int) -> None:
        with suppress(LogClusterError):  # the reader gets the error when it arrives there
            for segment, run in self._runs_ahead(replica, offset):
                missing = [entry for entry in run if _block_key(replica, segment, entry) not in self._blocks]
                if missing and not self._blocks.prefetch(self._block_loads(replica, segment, missing)):
                    # Filling all room block by block would leave none for a whole run again.
                    if missing[0].base_offset == offset:
                        self._blocks.prefetch(self._block_loads(replica, segment, missing[:1]))
                    return

    def _runs_ahead(self, replica: Replica, offset: int) -> Iterator[tuple[Extent, Sequence[BlockEntry]]]:
        """The next blocks that are only in the store, in runs whose ends do not depend on the reader's position."""
        end_offset, count = min(replica.remote.end_offset, replica.log.log_start_offset), 0
        while offset < end_offset and count < BLOCKS_AHEAD and (found := self._locate(replica, offset)) is not None:
            segment, index, number = found
            while number < len(index) and offset < end_offset and count < BLOCKS_AHEAD:
                run = index[number : number - number % BLOCKS_PER_REQUEST + BLOCKS_PER_REQUEST]
                yield segment, run
                number, count, offset = number + len(run), count + len(run), run[-1].next_offset


def _block_key(replica: Replica, segment: Extent, entry: BlockEntry) -> Hashable:
    return replica.topic_id_partition, segment.name, entry.position
