"""A clock whose time a test advances."""

from __future__ import annotations

import asyncio

from logcluster.runtime.clock import SystemClock


class LeapingClock(SystemClock):
    """Pauses take no time."""

    async def sleep_ms(self, delay_ms: int) -> None:
        del delay_ms
        await asyncio.sleep(0)
