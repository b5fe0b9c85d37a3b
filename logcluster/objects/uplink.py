"""Adapts the uploads to a bucket to the speed of the link that they share.

obstore does not report the progress of a request, so only a time limit ends one that hangs. Too many requests on a slow
link would all exceed it, again and again. After a timeout, they therefore go one at a time and get more time.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from logcluster.model.limits import KIB, MIB

PART_BYTES: Final = 5 * MIB
"""The smallest part that S3 accepts. A smaller object is written with one request."""
LIMIT_S_MIN: Final = 30.0
LIMIT_S_MAX: Final = 960.0
WINDOW_BYTES_FIRST: Final = 16 * MIB
SMALL_BYTES: Final = 64 * KIB
"""Such a write, of a lease for example, does not wait for others, and says nothing about the link."""


class Uplink:
    """The uploads of one process to one bucket.

    Attributes:
        window_bytes: how much may be in flight. One upload is always admitted.
        limit_s: the time limit of a request of up to `PART_BYTES`.
    """

    def __init__(self) -> None:
        self.window_bytes = WINDOW_BYTES_FIRST
        self.limit_s = LIMIT_S_MIN
        self._in_flight_bytes = 0
        self._waiting: deque[asyncio.Event] = deque()

    @asynccontextmanager
    async def turn(self, request_bytes: int, count_max: int = 1) -> AsyncIterator[int]:
        """Wait for room, in the order of arrival. Yields how many such requests may be in flight at once."""
        if request_bytes <= SMALL_BYTES:
            yield count_max
            return
        woken = asyncio.Event()
        self._waiting.append(woken)
        try:
            while self._waiting[0] is not woken or not self._has_room(request_bytes):
                woken.clear()
                await woken.wait()
        finally:
            self._waiting.remove(woken)
            self._wake()
        count = max(1, min(count_max, (self.window_bytes - self._in_flight_bytes) // request_bytes))
        self._in_flight_bytes += count * request_bytes
        try:
            yield count
        finally:
            self._in_flight_bytes -= count * request_bytes
            self._wake()

    def succeeded(self, request_bytes: int, duration_s: float) -> None:
        """Learn from the duration of a request, before its turn ends."""
        if request_bytes <= SMALL_BYTES or duration_s > self.limit_s / 4:
            return
        if self.limit_s == LIMIT_S_MIN:
            self.window_bytes = max(self.window_bytes, 2 * self._in_flight_bytes)
        elif duration_s * PART_BYTES / request_bytes <= self.limit_s / 4:
            self.limit_s = max(self.limit_s / 2, LIMIT_S_MIN)

    def lengthen(self, limit_s: float) -> None:
        """Learn that a request has exceeded this limit, although the store responds."""
        self.limit_s = max(self.limit_s, min(2 * limit_s, LIMIT_S_MAX))

    def _has_room(self, size_bytes: int) -> bool:
        return not self._in_flight_bytes or self._in_flight_bytes + size_bytes <= self.window_bytes

    def _wake(self) -> None:
        if self._waiting:
            self._waiting[0].set()
