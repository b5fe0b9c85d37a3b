"""Looks up the timestamp of the next batch that a group has to read.

One batch is read for each lagging partition, off the event loop and at most `READS_PER_LOOK_MAX` per sample. The result
is cached until the offset changes. A batch that cannot be read in time has no age in that sample. If it is in the
object store, it gets the age of the oldest local batch instead, so that alerts on the lag still fire.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from logcluster.broker.replication.reads import read_batches, remote_source
from logcluster.broker.replication.replica import Replica
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.record.batch import read_header
from logcluster.runtime.disk import DiskExecutor

READS_PER_LOOK_MAX: Final = 100
STORE_WAIT_MS: Final = 1_000

Key = tuple[str, TopicIdPartition]
"""A group and a partition."""


class Unread(NamedTuple):
    """The first record of a partition that a group has not read yet."""

    key: Key
    replica: Replica
    offset: int


class BatchTimes:
    """Reads and caches the timestamps of unread batches."""

    def __init__(self, disk: DiskExecutor) -> None:
        self._disk = disk
        self._times_ms: dict[Key, tuple[int, int]] = {}
        """An offset, and when its batch was made."""

    async def look(self, unread: Sequence[Unread]) -> dict[Key, int]:
        """When these batches were made, by their producers' clocks; of those that could be read."""
        known = {
            item.key: self._times_ms[item.key]
            for item in unread
            if self._times_ms.get(item.key, (-1, 0))[0] == item.offset
        }
        missing = [item for item in unread if item.key not in known][:READS_PER_LOOK_MAX]
        known |= await self._look_in_store([item for item in missing if remote_source(item.replica, item.offset)])
        local = [
            item._replace(offset=max(item.offset, item.replica.log.log_start_offset))
            for item in missing
            if item.key not in known
        ]
        if local:
            times = await self._disk.run(lambda: [_batch_time_ms(item) for item in local])
            for item, time_ms in zip(local, times, strict=True):
                if time_ms is not None:
                    known[item.key] = (item.offset, time_ms)
        self._times_ms = known
        return {key: time_ms for key, (_, time_ms) in known.items()}

    async def _look_in_store(self, unread: Sequence[Unread]) -> dict[Key, tuple[int, int]]:
        found = {}
        with suppress(TimeoutError):
            async with asyncio.timeout(STORE_WAIT_MS / 1000):
                for key, replica, offset in unread:
                    with suppress(LogClusterError):
                        end_offset = replica.high_watermark
                        read, _ = await read_batches(
                            replica, offset, self._disk, size_bytes_max=1, end_offset=end_offset
                        )
                        if read.data:
                            found[key] = offset, read_header(read.data).base_timestamp_ms
        return found


def _batch_time_ms(item: Unread) -> int | None:
    """The first timestamp of the batch that holds the record. Blocks."""
    try:
        read = item.replica.log.read(item.offset, size_bytes_max=1, end_offset=item.replica.high_watermark)
    except LogClusterError:
        return None
    return read_header(read.data).base_timestamp_ms if read.data else None
