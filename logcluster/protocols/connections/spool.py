"""Temporary files for the deliveries that stalled clients have not read (ADR 70)."""

from __future__ import annotations

import asyncio
import errno
from collections import Counter
from contextlib import closing, suppress
from functools import partial
from itertools import count
from typing import Final, NamedTuple
from zlib import crc32

from logcluster.broker.requests.pools import Pools
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.limits import KIB, MIB
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.storage.disk_space import DiskSpace
from logcluster.storage.filesystem import Filesystem, join

log = get_logger("storage")

PENDING_BYTES_MAX: Final = 8 * MIB
"""Of one user's output that waits to be written to files. Small deliveries continue up to twice as much."""
SMALL_DELIVERY_BYTES: Final = 16 * KIB
OPERATIONS_MAX: Final = 2
POLL_MS: Final = 50
RETRY_MS: Final = 10_000


class Extent(NamedTuple):
    position: int
    size_bytes: int
    checksum: int


class Spool:
    """The files of one listener. They are never synced, and are open only during an operation.

    Attributes:
        turns: callers hold it around `write` and `read`, to bound memory and leave disk threads for the logs.
    """

    def __init__(
        self,
        directory: str,
        filesystem: Filesystem,
        *,
        disk: DiskExecutor,
        space: DiskSpace,
        pools: Pools,
        clock: Clock,
    ) -> None:
        self._pending: Counter[str] = Counter()
        self.turns = asyncio.Semaphore(OPERATIONS_MAX)
        self.pool = pools["delivery_spool"]
        self._directory, self._filesystem, self._disk = directory, filesystem, disk
        self._space, self._pools, self._clock = space, pools, clock
        self._numbers = count()
        self._retry_ms: int | None = None

    def clear(self) -> None:
        """Delete all files. It blocks, and no connection may be open."""
        with suppress(OSError):
            if self._filesystem.exists(self._directory):
                self._filesystem.remove_tree(self._directory)

    def has_room(self, user: str) -> bool:
        is_failing = self._retry_ms is not None and self._clock.monotonic_ms() < self._retry_ms
        return not is_failing and self._space.room is DiskSpaceLevel.PLENTY and self.pool.fits(user, 1)

    def keeps_up(self, user: str, size_bytes: int = PENDING_BYTES_MAX) -> bool:
        """Whether another delivery may be written. If not, that passes without any client's help."""
        return self._pending[user] < PENDING_BYTES_MAX * (2 if size_bytes <= SMALL_DELIVERY_BYTES else 1)

    def add_pending(self, user: str, size_bytes: int) -> None:
        """Count bytes that are on their way to or from a file."""
        self._pending[user] += size_bytes
        if not self._pending[user]:
            del self._pending[user]

    async def reserve(self, user: str, size_bytes: int) -> None:
        """Like `add_pending`, once the spool keeps up."""
        while self.has_room(user) and not self.keeps_up(user):
            await self._clock.sleep_ms(POLL_MS)
        self.add_pending(user, size_bytes)

    def new_path(self) -> str:
        return join(self._directory, str(next(self._numbers)))

    async def write(self, user: str, path: str, position: int, data: bytearray) -> Extent | None:
        """Write, and charge the user. Return None if the disk fails."""
        self._space.take(len(data))
        try:
            checksum = await self._disk.run(partial(self._write, path, position, data))
        except OSError as error:
            self._on_failure(error)
            return None
        self.pool.add(user, len(data))
        if not self.pool.fits(user, 1):
            self._pools.report(self.pool.limit, user)
        return Extent(position, len(data), checksum)

    async def read(self, path: str, extent: Extent) -> bytes | None:
        """Return None if the bytes are lost."""
        try:
            return await self._disk.run(partial(self._read, path, extent))
        except OSError as error:
            self._on_failure(error)
            return None

    async def remove(self, user: str, path: str, size_bytes: int) -> None:
        self.pool.add(user, -size_bytes)
        with suppress(OSError):
            async with self.turns:
                await self._disk.run(partial(self._filesystem.remove, path))

    def _write(self, path: str, position: int, data: bytearray) -> int:
        if not position:
            self._filesystem.make_dir(self._directory)
        with closing(self._filesystem.open(path, create=not position)) as file:
            file.write_at(position, data)
        return crc32(data)

    def _read(self, path: str, extent: Extent) -> bytes:
        with closing(self._filesystem.open(path)) as file:
            data = file.read_at(extent.position, extent.size_bytes)
        if crc32(data) != extent.checksum:
            raise OSError(errno.EIO, "the checksum does not match", path)
        return data

    def _on_failure(self, error: OSError) -> None:
        now_ms = self._clock.monotonic_ms()
        if self._retry_ms is None or now_ms >= self._retry_ms:
            self._retry_ms = now_ms + RETRY_MS
            log.warning("delivery_spool_failed", error=str(error))
