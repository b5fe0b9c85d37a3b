"""Knows which tasks have a group consumer's current records, so that an aborted transaction can take them back."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any


class Readers:
    """The task that has requested records last, and those that waited for it, as in `asyncio.gather`."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[Any]] = []

    def note_request(self) -> None:
        """The current task requests records."""
        task = asyncio.current_task()
        if task is not None and self._tasks[:1] != [task]:
            futures = _with_waiters(asyncio.capture_call_graph(task, limit=0))
            self._tasks = [future for future in futures if isinstance(future, asyncio.Task)]

    def include_current_task(self) -> bool:
        """Whether the current task may be the one that works on the current records.

        The blocking client runs each call in a new task.
        """
        return asyncio.current_task() in self._tasks or all(task.done() for task in self._tasks)


def _with_waiters(graph: asyncio.FutureCallGraph | None) -> Iterator[asyncio.Future[Any]]:
    """A future, and then those that wait for it, directly or not."""
    if graph is not None:
        yield graph.future
        for waiter in graph.awaited_by:
            yield from _with_waiters(waiter)
