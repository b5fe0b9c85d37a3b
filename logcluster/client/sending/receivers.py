"""Tells whether a failure that was raised in a task has reached the application.

asyncio has no public way to ask this without retrieving the exception, so this module reads two private attributes.
"""

from __future__ import annotations

import asyncio
import inspect
from typing import Any, Final

PASSING_TURNS: Final = 16
"""Turns of the event loop in which a new task starts, or a result passes through `gather`, `wait_for` and the like."""


class Receiver:
    """The current task, in which a failure is about to be raised."""

    __slots__ = ("_is_unshielded", "_outer", "_task")

    def __init__(self) -> None:
        self._task: Any = asyncio.current_task() if asyncio._get_running_loop() is not None else None
        self._outer: Any = None
        self._is_unshielded = True
        # `shield` retrieves the exception of its task even if nobody is waiting any more.
        for callback, _ in getattr(self._task, "_callbacks", None) or ():
            if getattr(callback, "__qualname__", "") in _SHIELD_CALLBACKS:
                self._is_unshielded = False
                self._outer = inspect.getclosurevars(callback).nonlocals.get("outer")

    @property
    def has_seen(self) -> bool:
        """Whether the task has caught the failure, or somebody has retrieved it from the task."""
        task, outer = self._task, self._outer
        if task is None or not task.done():
            return True
        if task._log_traceback:
            return False
        if self._is_unshielded or task.cancelled() or task.exception() is None:
            return True
        return outer is not None and not outer.cancelled() and not outer._log_traceback


_SHIELD_CALLBACKS: Final = ("shield.<locals>._inner_done_callback", "_log_on_exception")
