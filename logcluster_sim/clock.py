"""The clocks of simulated processes: a wall clock that may be arbitrarily wrong, and the loop's clock for waits."""

from __future__ import annotations

import asyncio
from typing import Final

EPOCH_MS: Final = 1_800_000_000_000
"""What a right wall clock shows when a world begins."""


class SimulatedClock:
    """The clock of one process. Implements `runtime.clock.Clock`.

    Changing `skew_ms` makes the wall clock jump. `drift` is how much too fast it runs: 0.1 means ten percent. As on a
    real machine, both affect only the wall time, never the duration of a wait.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.skew_ms = 0
        self.drift = 0.0
        self.was_wrong = False
        """Whether the wall clock has ever been read while it was wrong."""

    def now_ms(self) -> int:
        if self.skew_ms or self.drift:
            self.was_wrong = True
        elapsed_ms = self._loop.time() * 1000
        return EPOCH_MS + int(elapsed_ms * (1.0 + self.drift)) + self.skew_ms

    def monotonic_ms(self) -> int:
        return int(self._loop.time() * 1000)

    async def sleep_ms(self, delay_ms: int) -> None:
        await sleep(self._loop, delay_ms / 1000)


async def sleep(loop: asyncio.AbstractEventLoop, delay: float) -> None:
    """Wait `delay` virtual seconds. Cancellation: atomic."""
    waiter: asyncio.Future[None] = loop.create_future()
    timer = loop.call_later(delay, _wake, waiter)
    try:
        await waiter
    finally:
        timer.cancel()


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
