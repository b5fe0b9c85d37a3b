"""Runs one call for each of many items, a few at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from logcluster.runtime.scope import TaskScope


async def fan_out[Item, Result](
    call: Callable[[Item], Awaitable[Result]], items: Sequence[Item], *, limit: int
) -> list[Result]:
    """Return the results in the order of the items, with at most `limit` calls in progress.

    The first failure cancels the other calls, and is raised.
    """
    if len(items) == 1:
        return [await call(items[0])]
    results: dict[int, Result] = {}
    pending = enumerate(items)

    async def work() -> None:
        for index, item in pending:
            results[index] = await call(item)

    async with TaskScope("fan-out", on_fault=lambda _name, _error: None) as scope:
        tasks = [scope.spawn(work(), name="call") for _ in range(min(limit, len(items)))]
        if tasks:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in tasks:
                if task in done:
                    task.result()
    return [results[index] for index in range(len(items))]


async def together[Result](*calls: Callable[[], Awaitable[Result]]) -> list[Result]:
    """Run the calls at the same time, as `fan_out` does."""
    return await fan_out(lambda call: call(), calls, limit=len(calls))
