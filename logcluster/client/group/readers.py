"""Knows which tasks have a group consumer's current records, so that a close commits only finished ones."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

logger = logging.getLogger("logcluster.client")


class Readers:
    """The tasks behind the latest request for records.

    Attributes:
        caller: has called `read`, or has created the iterator.
        runner: has run the request. It differs from the caller under `asyncio.wait_for` or `asyncio.gather`.
    """

    def __init__(self, group: str) -> None:
        self._group = group
        self.caller: asyncio.Task[Any] | None = None
        self.runner: asyncio.Task[Any] | None = None

    def have_finished(self) -> bool:
        """False if one of them is another task that is still running, was cancelled or has failed."""
        for task in (self.caller, self.runner):
            if task is None or task is asyncio.current_task():
                continue
            if not task.done() or task.cancelling() or task.cancelled():
                return False
            if (error := task.exception()) is not None:
                # asyncio no longer reports an exception that has been retrieved.
                logger.warning("group %s: the task that held the last records has failed", self._group, exc_info=error)
                return False
        return True


class NotesCaller:
    """A reading method of a group consumer, whose lookup notes the calling task.

    A coroutine cannot do that itself, because it may run in another task than the one that created it.
    """

    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method

    def __get__(self, consumer: Any, owner: type) -> object:
        if consumer is not None:
            loop = asyncio._get_running_loop()
            is_on_loop = loop is not None and loop is consumer._context.origin.loop
            consumer._readers.caller = asyncio.current_task() if is_on_loop else None
        return self._method.__get__(consumer, owner)
