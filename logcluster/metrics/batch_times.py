"""Looks up the timestamp of the next batch that a group has to read.

One batch is read for each lagging partition, off the event loop and at most `READS_PER_LOOK_MAX` per sample. The result
is cached until the offset changes. A batch that cannot be read in time has no age in that sample.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.record.batch import read_header
from logcluster.runtime.disk import DiskExecutor
from logcluster.storage.log import PartitionLog

READS_PER_LOOK_MAX: Final = 100

Key = tuple[str, TopicIdPartition]
"""A group and a partition."""


class Readable(Protocol):
    """A replica hosted on this broker."""

    @property
    def log(self) -> PartitionLog: ...
    @property
    def high_watermark(self) -> int: ...


class Unread(NamedTuple):
    """The first record of a partition that a group has not read yet."""

    key: Key
    replica: Readable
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
        if missing:
            times = await self._disk.run(lambda: [_batch_time_ms(item) for item in missing])
            for item, time_ms in zip(missing, times, strict=True):
                if time_ms is not None:
                    known[item.key] = (item.offset, time_ms)
        self._times_ms = known
        return {key: time_ms for key, (_, time_ms) in known.items()}


def _batch_time_ms(item: Unread) -> int | None:
    """The first timestamp of the batch that holds the record. Blocks."""
    try:
        read = item.replica.log.read(item.offset, size_bytes_max=1, end_offset=item.replica.high_watermark)
    except LogClusterError:
        return None
    return read_header(read.data).base_timestamp_ms if read.data else None
