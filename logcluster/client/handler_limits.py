"""The time limit of a handler, in a queue or a consumer group."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from logcluster.runtime.time_limit import time_limit


class TimeLimitExceeded(Exception):
    """The failure of a handler that ran longer than its time limit, or than that of its queue."""


def exceeded(limit_ms: int) -> TimeLimitExceeded:
    return TimeLimitExceeded(f"the job ran longer than {limit_ms / 1000:g} s")


@asynccontextmanager
async def handler_limit(limit_ms: int) -> AsyncIterator[asyncio.Timeout]:
    """Cancel the block at the limit and raise `TimeLimitExceeded`, whatever the block makes of its cancellation."""
    limit = time_limit(limit_ms)
    try:
        async with limit:
            yield limit
    except Exception as error:
        if not limit.expired():
            raise
        # The cancellation's traceback shows where the handler was.
        raise exceeded(limit_ms) from (error.__cause__ if type(error) is TimeoutError else error)
    if limit.expired():
        raise exceeded(limit_ms)


async def call_within[Record](limit_ms: int, handler: Callable[[Record], Awaitable[object]], record: Record) -> None:
    async with handler_limit(limit_ms):
        await handler(record)
