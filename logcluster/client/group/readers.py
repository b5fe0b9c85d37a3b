"""Knows which tasks have a group consumer's current records, so that a close commits only finished ones."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any

logger = logging.getLogger("logcluster.client")


class Readers:
    """The task that has requested records last, and those that waited for it, as in `asyncio.wait_for`."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._tasks: list[asyncio.Task[Any]] = []
        self._opener: asyncio.Task[Any] | None = None

    def note_opening(self) -> None:
        """The current task enters the consumer's block."""
        self._opener = asyncio.current_task()

    def note_request(self) -> None:
        """The current task requests records."""
        task = asyncio.current_task()
        if task is not None and self._tasks[:1] != [task]:
            self._tasks = _with_waiters(task)

    def have_finished(self) -> bool:
        """Whether the current task made the request or waited for it, and all tasks in between have succeeded."""
        current = asyncio.current_task()
        # A program that bridges from threads runs every call in a new task, so only their results say anything.
        if current is self._opener and current not in self._tasks:
            return False
        for task in takewhile(lambda task: task is not current, self._tasks):
            if not task.done() or task.cancelling() or task.cancelled():
                return False
            if (error := task.exception()) is not None:
                # asyncio no longer reports an exception that has been retrieved.
                logger.warning("group %s: the task that held the last records has failed", self._group, exc_info=error)
                return False
        return True


def _with_waiters(task: asyncio.Task[Any]) -> list[asyncio.Task[Any]]:
    """A task and the tasks that wait for it, directly or not, nearest first."""
    futures: list[asyncio.Future[Any]] = [task]
    for future in futures:
        # Before Python 3.14, only the callbacks show who waits. A waiter that is missed causes a redelivery.
        for callback, _context in getattr(future, "_callbacks", None) or ():
            futures += [one for one in _bound_to(callback) if isinstance(one, asyncio.Future) and one not in futures]
    return [future for future in futures if isinstance(future, asyncio.Task)]


def _bound_to(callback: object) -> Iterator[object]:
    """The objects behind a bound method, a `functools.partial` or a closure."""
    yield (owner := getattr(callback, "__self__", None))
    yield getattr(owner, "_parent_task", None)  # of a task group
    yield from getattr(callback, "args", ())
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is empty
            yield cell.cell_contents
