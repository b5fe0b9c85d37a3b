"""Keeps long loops from holding the event loop."""

from __future__ import annotations

from typing import Final

from logcluster.runtime.clock import Clock

TURN_MS: Final = 5


class Turns:
    """Lets other tasks run whenever a loop has worked for `TURN_MS`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_ms = clock.monotonic_ms() + TURN_MS

    @property
    def is_over(self) -> bool:
        """Whether it is time to call `next`."""
        return self._clock.monotonic_ms() >= self._until_ms

    async def next(self) -> None:
        """Let the other tasks run."""
        await self._clock.sleep_ms(0)
        self._until_ms = self._clock.monotonic_ms() + TURN_MS
