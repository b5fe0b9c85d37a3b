"""Waits for the messages of a restored cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster_sim.world import World

POLL_MS: Final = 200
PATIENCE_MS: Final = 45_000
"""As long as the workloads wait for their own queues after the faults."""


async def until_none_missing(world: World, missing: Callable[[], list[str]]) -> list[str]:
    """Return what is still missing once nothing has arrived for a long time."""
    left, deadline_ms = missing(), world.now_ms + PATIENCE_MS
    while left and world.now_ms < deadline_ms:
        await world.sleep_ms(POLL_MS)
        if left != (left := missing()):
            deadline_ms = world.now_ms + PATIENCE_MS
    return left
