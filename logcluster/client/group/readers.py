"""Knows which tasks have a group consumer's current records, so that a close commits only finished ones."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any

from logcluster.runtime.threads import is_thread_future

logger = logging.getLogger("logcluster.client")


class Readers:
    """The task that has requested records last, and those that waited for it, as in `asyncio.wait_for`."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._tasks: list[asyncio.Task[Any]] = []
        self._is_bridged = False
        """Synchronous code waits for the request. It runs every call in a new task, including the close."""

    def note_request(self) -> None:
        """The current task requests records."""
        task = asyncio.current_task()
        if task is not None and self._tasks[:1] != [task]:
            futures = _with_waiters(task)
            self._tasks = [future for future in futures if isinstance(future, asyncio.Task)]
            self._is_bridged = any(_leaves_loop(callback) for future in futures for callback in _callbacks(future))

    def include_current_task(self) -> bool:
        """Whether the current task may be the one that works on the current records.

        The blocking client runs each call in a new task.
        """
        return asyncio.current_task() in self._tasks or all(task.done() for task in self._tasks)

    def have_finished(self) -> bool:
        """Whether the current task made the request or waited for it, and all tasks in between have succeeded."""
        current = asyncio.current_task()
        if current not in self._tasks and not self._is_bridged:
            return False
        for task in takewhile(lambda task: task is not current, self._tasks):
            if not task.done() or task.cancelling() or task.cancelled():
                return False
            if (error := task.exception()) is not None:
                # asyncio no longer reports an exception that has been retrieved.
                logger.warning("group %s: the task that held the last records has failed", self._group, exc_info=error)
                return False
        return True


def _with_waiters(task: asyncio.Task[Any]) -> list[asyncio.Future[Any]]:
    """A task and the futures that wait for it, directly or not, nearest first."""
    futures: list[asyncio.Future[Any]] = [task]
    for future in futures:
        for callback in _callbacks(future):
            futures += [one for one in _bound_to(callback) if isinstance(one, asyncio.Future) and one not in futures]
    return futures


def _callbacks(future: asyncio.Future[Any]) -> list[object]:
    """Before Python 3.14, only these show who waits. A waiter that is missed causes a redelivery."""
    return [callback for callback, _context in getattr(future, "_callbacks", None) or ()]


def _leaves_loop(callback: object) -> bool:
    """Whether a callback is that of `run_until_complete` or `run_coroutine_threadsafe`."""
    is_for_thread = any(map(is_thread_future, _bound_to(callback)))
    return is_for_thread or getattr(callback, "__name__", "") == "_run_until_complete_cb"


def _bound_to(callback: object) -> Iterator[object]:
    """The objects behind a bound method, a `functools.partial` or a closure."""
    yield (owner := getattr(callback, "__self__", None))
    yield getattr(owner, "_parent_task", None)  # of a task group
    yield from getattr(callback, "args", ())
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is empty
            yield cell.cell_contents
