"""Lets a plain handler call synchronous methods of the asynchronous client, whose state belongs to the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from logcluster.model.errors import ShuttingDown
from logcluster.runtime.threads import new_latch

_CLOSED_CHECK_S: Final = 1.0
calling_runner: Final[ContextVar[object]] = ContextVar("logcluster_handler", default=None)
running_calls: Final[set[object]] = set()
"""One entry for each handler that is running in a thread. Hot paths test this before `is_handler_thread`."""


def run_handler[Result](runner: object, function: Callable[[], Result]) -> Result:
    """Call a handler in the current thread and context, and mark both as the handler's."""
    calling_runner.set(runner)
    running_calls.add(function)
    try:
        return function()
    finally:
        running_calls.discard(function)


def is_handler_thread(loop: object) -> bool:
    """Whether a plain handler is calling from outside this running event loop."""
    return (
        calling_runner.get() is not None
        and asyncio._get_running_loop() is not loop
        and isinstance(loop, asyncio.AbstractEventLoop)
        and loop.is_running()
    )


def call_and_wait[Result](loop: object, function: Callable[[], Result]) -> Result:
    """Call a function on an event loop that runs in another thread, and return its result.

    Raises:
        ShuttingDown: the loop was closed first.
    """
    assert isinstance(loop, asyncio.AbstractEventLoop)
    results: list[Result] = []
    errors: list[BaseException] = []
    ended = new_latch()

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:  # noqa: BLE001  # the caller raises it
            errors.append(error)
        ended.set()

    loop.call_soon_threadsafe(run)
    while not ended.wait(_CLOSED_CHECK_S):
        if loop.is_closed() and not (results or errors):
            raise ShuttingDown("the client's event loop is closed")
    if errors:
        raise errors.pop()
    return results[0]
