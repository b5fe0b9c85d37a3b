"""Makes room in a broker process whose pools are filling up: caches shrink, and free heap pages are released."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from logcluster.broker.queues.window import WindowMemory
from logcluster.config.memory import memory_scale
from logcluster.config.pools import DISK_POOLS
from logcluster.model.limits import MIB
from logcluster.node.components.queues import Queues
from logcluster.node.node import Node
from logcluster.runtime.process import release_free_memory
from logcluster.runtime.scope import TaskScope
from logcluster.storage.tail_cache import TailCache

INTERVAL_MS: Final = 500
CROWDED_DIVISOR: Final = 6
"""Nothing is done until the pools hold this fraction of their total size, which takes several full shares."""
CACHE_FRACTION_MIN: Final = 0.25
RELEASE_STEP_BYTES: Final = 16 * MIB
"""Released pages cost page faults when they are used again, so the pools must first change by this much."""


async def follow_pools(node: Node) -> None:
    """Take from the caches what the pools hold in excess. Runs until cancelled."""
    context = node.context
    pools = [pool for name, pool in context.pools.items() if name not in DISK_POOLS]
    windows = node.components.require(Queues).host.environment.memory
    caches: list[TailCache | WindowMemory] = [context.logs.tail_cache, windows]
    sizes = [cache.size_bytes_max * memory_scale(context.config) for cache in caches]
    released_at_bytes = 0
    while True:
        await context.clock.sleep_ms(INTERVAL_MS)
        excess_bytes = max(0, sum(pool.used_bytes - pool.bytes_max // CROWDED_DIVISOR for pool in pools))
        fraction = max(CACHE_FRACTION_MIN, 1 - excess_bytes / sum(sizes))
        for cache, size_bytes in zip(caches, sizes, strict=True):
            cache.resize(int(size_bytes * fraction))
        if abs(excess_bytes - released_at_bytes) >= RELEASE_STEP_BYTES:
            released_at_bytes = excess_bytes
            await context.disk.run(release_free_memory)


@asynccontextmanager
async def following_pools(node: Node) -> AsyncIterator[None]:
    """Run `follow_pools` during the block, if the node is a broker."""
    async with TaskScope("memory") as scope:
        if node.context.config.is_broker:
            scope.spawn(follow_pools(node), name="follow")
        yield
