"""Makes publishers wait before their user's unconfirmed messages reach its share.

Large messages wait at half of the share, and small ones at three quarters. A large fan-out therefore leaves room for
the user's other messages, and both leave room for protocols that cannot wait before they publish.
"""

from __future__ import annotations

import asyncio
from typing import Final
from weakref import WeakValueDictionary

from logcluster.core.rights.pools import Pool
from logcluster.model.limits import KIB
from logcluster.runtime.clock import Clock

SMALL_BYTES_MAX: Final = 64 * KIB
POLL_MS: Final = 5
"""Several publishers release the pool's memory, so the first waiter of each user polls."""


class Pacing:
    """Admits the messages of each user in order of arrival."""

    def __init__(self, pool: Pool, clock: Clock) -> None:
        self._pool = pool
        self._clock = clock
        self._waiting: WeakValueDictionary[tuple[str, bool], asyncio.Lock] = WeakValueDictionary()

    def has_room(self, user: str, size_bytes: int) -> bool:
        """Whether the user may publish this much without `wait`."""
        pool = self._pool
        if pool.used_bytes + size_bytes <= pool.bytes_max // 4:
            return True
        quarters = 3 if size_bytes <= SMALL_BYTES_MAX else 2
        return pool.held_by(user) + size_bytes <= pool.share_bytes * quarters // 4 and pool.fits(user, size_bytes)

    async def wait(self, user: str, size_bytes: int) -> None:
        """Wait until the user may publish one copy of a message. The caller must do so without another `await`."""
        async with self._waiting.setdefault((user, size_bytes <= SMALL_BYTES_MAX), asyncio.Lock()):
            while self._must_wait(user, size_bytes):
                await self._clock.sleep_ms(POLL_MS)

    def _must_wait(self, user: str, size_bytes: int) -> bool:
        pool = self._pool
        if size_bytes > pool.share_bytes:  # it will never fit, so the publisher refuses it
            return False
        return not (self.has_room(user, size_bytes) if pool.held_by(user) else pool.fits(user, size_bytes))
