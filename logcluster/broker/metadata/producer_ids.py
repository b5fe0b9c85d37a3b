"""Allocates producer ids from blocks that the controller assigns exclusively to this broker."""

from __future__ import annotations

import asyncio
from typing import Protocol

from logcluster.runtime.failpoints import failpoint


class ProducerIdSource(Protocol):
    """Provides blocks of producer ids."""

    async def allocate_producer_ids(self) -> tuple[int, int]:
        """First id and how many; raises LogClusterError."""
        ...


class ProducerIds:
    """Allocates ids one by one. At most one request to the controller is in flight, however many clients wait."""

    def __init__(self, source: ProducerIdSource) -> None:
        self._source = source
        self._next = 0
        self._end = 0
        self._refilled: asyncio.Future[None] | None = None

    async def take(self) -> int:
        """An id that nobody else gets.

        Raises:
            LogClusterError: the controller gave no block.
        Cancellation: a block that was asked for may stay unused.
        """
        while self._next >= self._end:
            if self._refilled is not None:
                await asyncio.shield(self._refilled)
                continue
            self._refilled = asyncio.get_running_loop().create_future()
            try:
                self._next, count = await self._source.allocate_producer_ids()
                failpoint("broker.producer_ids.after_allocate")
                self._end = self._next + count
            finally:
                # Whoever waits looks again, and asks itself if this attempt failed.
                self._refilled.set_result(None)
                self._refilled = None
        producer_id = self._next
        self._next += 1
        return producer_id
