"""Knows which tasks have a group consumer's current records, so that an aborted transaction can take them back."""

from __future__ import annotations

import asyncio
from typing import Any


class Readers:
    """The task that has requested records last, and those that waited for it, as in `asyncio.gather`."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[Any]] = []

    def note_request(self) -> None:
        """The current task requests records."""
        task = asyncio.current_task()
        if task is not None and self._tasks[:1] != [task]:
            self._tasks = [future for future in _with_waiters(task) if isinstance(future, asyncio.Task)]

    def include_current_task(self) -> bool:
        """Whether the current task may be the one that works on the current records.

        The blocking client runs each call in a new task.
        """
        return asyncio.current_task() in self._tasks or all(task.done() for task in self._tasks)


def _with_waiters(task: asyncio.Task[Any]) -> list[asyncio.Future[Any]]:
    """A task and the futures that wait for it, nearest first. `capture_call_graph` would recurse in a cycle."""
    futures: list[asyncio.Future[Any]] = [task]
    for future in futures:
        futures += [one for one in getattr(future, "_asyncio_awaited_by", None) or () if one not in futures]
    return futures
