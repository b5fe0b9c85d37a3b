"""Knows which tasks have a group consumer's current records, so that an aborted transaction can take them back."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any


class Readers:
    """The task that has requested records last, and those that waited for it, as in `asyncio.wait_for`."""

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
    """A task and the futures that wait for it, directly or not, nearest first."""
    futures: list[asyncio.Future[Any]] = [task]
    for future in futures:
        for callback in _callbacks(future):
            futures += [one for one in _bound_to(callback) if isinstance(one, asyncio.Future) and one not in futures]
    return futures


def _callbacks(future: asyncio.Future[Any]) -> list[object]:
    """Before Python 3.14, only these show who waits."""
    return [callback for callback, _context in getattr(future, "_callbacks", None) or ()]


def _bound_to(callback: object) -> Iterator[object]:
    """The objects behind a bound method, a `functools.partial` or a closure."""
    yield (owner := getattr(callback, "__self__", None))
    yield getattr(owner, "_parent_task", None)  # of a task group
    yield from getattr(callback, "args", ())
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is empty
            yield cell.cell_contents
