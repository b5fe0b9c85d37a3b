"""Lets tasks wait until a condition may have changed, or until a coordinator has."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from logcluster.model.errors import Disconnected
from logcluster.runtime.time_limit import time_limit


def resolve(future: asyncio.Future[None], error: BaseException | None) -> None:
    """Complete a future from a callback, unless its waiter has been cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)


class Signal:
    """Wakes the tasks that are waiting now, in order. Unlike an event, it has no state to clear."""

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[None], None] = {}

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiters)

    def notify(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def wait(self, timeout_ms: int | None = None) -> None:
        """Return at the next `notify`, or after the timeout."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            with suppress(TimeoutError):
                async with time_limit(timeout_ms):
                    await waiter
        finally:
            del self._waiters[waiter]

    async def until(self, condition: Callable[[], object], timeout_ms: int | None = None) -> bool:
        """Wait until a condition holds, and return False if it does not in time."""
        if not condition():
            with suppress(TimeoutError):
                async with time_limit(timeout_ms):
                    while not condition():
                        await self.wait()
        return bool(condition())


class Interrupter:
    """Ends the requests that wait for a coordinator when it has been replaced."""

    def __init__(self) -> None:
        self._timeouts: dict[asyncio.Timeout, bool] = {}

    def interrupt(self) -> None:
        for timeout in self._timeouts:
            if not timeout.expired():
                self._timeouts[timeout] = True
                timeout.reschedule(0)

    @asynccontextmanager
    async def guard(self, timeout_ms: int | None = None) -> AsyncIterator[None]:
        """Run a block until `interrupt`, which raises `Disconnected`, or the timeout, which raises `TimeoutError`."""
        timeout = time_limit(timeout_ms)
        self._timeouts[timeout] = False
        try:
            async with timeout:
                yield
        except TimeoutError:
            if self._timeouts[timeout]:
                raise Disconnected("the coordinator changed during the request") from None
            raise
        finally:
            del self._timeouts[timeout]
