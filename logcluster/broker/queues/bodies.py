"""Bounds the record bodies that are in no window: those being read, decompressed, delivered or copied.

A task takes a reservation, then a read slot, then the decompression slot. That order rules out deadlocks.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Self

from logcluster.core.rights.pools import Pool
from logcluster.model.limits import KIB
from logcluster.runtime.wakeups import Signal

LARGE_READS_MAX: Final = 4
SMALL_SIZE_BYTES: Final = 64 * KIB
WAIT_MS_MAX: Final = 2_000
"""After this time, one waiter exceeds the share, so that a queue whose writes hang does not stop the owner's others."""


class Slots:
    """A semaphore of which one user can hold, or queue up for, only a part."""

    def __init__(self, *, per_user: int, total: int = 2**31) -> None:
        self.users: Counter[str] = Counter()
        self._per_user = per_user
        self._own: dict[str, asyncio.Semaphore] = {}
        self._shared = asyncio.Semaphore(total)

    @asynccontextmanager
    async def take(self, user: str) -> AsyncIterator[None]:
        self.users[user] += 1
        try:
            async with self._own.setdefault(user, asyncio.Semaphore(self._per_user)), self._shared:
                yield
        finally:
            self.users[user] -= 1
            if not self.users[user]:
                del self.users[user], self._own[user]


class BodyLimits:
    """What the queues of one broker share."""

    def __init__(self) -> None:
        self.large_reads = Slots(per_user=LARGE_READS_MAX - 1, total=LARGE_READS_MAX)
        self.large_decompressions = Slots(per_user=1, total=1)
        self.waiting = Slots(per_user=1)
        self.released = Signal()


class Reservation:
    """Holds bytes of a pool during a block. Entering waits until they fit, or until the user holds little else."""

    __slots__ = ("_limits", "_pool", "_user", "size_bytes")

    def __init__(self, limits: BodyLimits, pool: Pool, user: str, size_bytes: int) -> None:
        self._limits, self._pool, self._user, self.size_bytes = limits, pool, user, size_bytes

    async def __aenter__(self) -> Self:
        limits = self._limits
        if self.size_bytes > SMALL_SIZE_BYTES and (self._user in limits.waiting.users or not self._fits()):
            async with limits.waiting.take(self._user):
                await limits.released.until(self._fits, WAIT_MS_MAX)
        self._pool.add(self._user, self.size_bytes)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.resize(0)

    def resize(self, size_bytes: int) -> None:
        """Replace the estimate with the actual size."""
        self._pool.add(self._user, size_bytes - self.size_bytes)
        self.size_bytes = size_bytes
        self._limits.released.notify()

    def _fits(self) -> bool:
        return self._pool.fits(self._user, self.size_bytes) or self._pool.held_by(self._user) <= SMALL_SIZE_BYTES


def is_behind(buffers: Pool, user: str, own_bytes: int = 0) -> bool:
    """Whether other responses than this one hold half of the user's share, or the pool has no room for the user."""
    if buffers.used_bytes == own_bytes:
        return False
    return 2 * (buffers.held_by(user) - own_bytes) > buffers.share_bytes or not buffers.fits(user, 1)


def response_size_bytes(buffers: Pool, user: str, size_bytes_max: int) -> int:
    """The size limit of a response. It is small while the user's clients have much output left to read."""
    return min(size_bytes_max, SMALL_SIZE_BYTES) if is_behind(buffers, user) else size_bytes_max
