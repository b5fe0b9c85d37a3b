"""Tells a handler's input about a call of `send` before it runs, because the handler may leave it to a task."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from inspect import markcoroutinefunction
from typing import Any, cast

from logcluster.client.outputs import running_input


def announced[Method: Callable[..., Coroutine[Any, Any, Any]]](method: Method) -> Method:
    """Keep the input of the calling handler open until the coroutine has ended."""

    @wraps(method)
    def call(*arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        handled = running_input()
        if handled is None or asyncio._get_running_loop() is None:  # a thread blocks until its call has ended
            return method(*arguments, **options)
        work: Any = handled.watch(partial(method, *arguments, **options))
        work.__qualname__ = method.__qualname__  # for the warning that it was never awaited
        return cast("Coroutine[Any, Any, Any]", work)

    return cast("Method", markcoroutinefunction(call))
