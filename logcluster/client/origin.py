"""The event loop and process in which a client was opened, which are the only ones that can use it.

The check runs before requests and waits, not for each record, so that a mistake raises an error instead of hanging.
"""

from __future__ import annotations

import asyncio
import inspect
import traceback
from typing import Final

from logcluster.client.misuse import misuse
from logcluster.model.errors import InvalidRequest
from logcluster.runtime import forks

_NOWHERE: Final = object()


def inherited_error() -> InvalidRequest:
    """What somebody is told who uses the parent's client in a forked child."""
    error = InvalidRequest(
        "this client was opened before the process was forked, and its connections belong to the parent: "
        "connect again in the child",
        hint="call `connect` in the child: in the target of a multiprocessing.Process, in gunicorn's `post_fork`, in "
        "Celery's `worker_process_init`",
    )
    return misuse(error)


class Origin:
    """The event loop and process that were current when the object was created."""

    def __init__(self) -> None:
        self.loop: object = asyncio.get_running_loop()
        self.is_inherited = False
        """This is a forked child, and the client its parent's."""
        forks.register(self)

    def on_forked(self) -> None:
        self.loop = _NOWHERE
        self.is_inherited = True

    def is_destroyed_by(self, error: BaseException | None) -> bool:
        """Whether a block ends because its coroutine is being destroyed, so that it can await nothing.

        Closing a generator raises the same exception, but its blocks can clean up as usual.
        """
        if not isinstance(error, GeneratorExit):
            return False
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        is_generator = frames and frames[-1].f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR)
        return not is_generator or asyncio._get_running_loop() is not self.loop

    def check_thread(self) -> None:
        """As `check`, for synchronous methods that schedule work on the event loop.

        Raises:
            InvalidRequest: also if the loop is running in another thread.
        """
        if asyncio._get_running_loop() is self.loop:
            return
        self.check()
        if isinstance(self.loop, asyncio.AbstractEventLoop) and self.loop.is_running():
            error = InvalidRequest(
                "this client was opened on an event loop and cannot be used from another thread",
                hint="from threads, use `logcluster.sync`",
            )
            raise misuse(error)

    def check(self) -> None:
        """Go on only where the client was opened; code that no event loop runs waits for nothing, and may go on.

        Raises:
            InvalidRequest: another event loop, or a forked child, uses the client.
        """
        running = asyncio._get_running_loop()
        if running is self.loop:
            return
        if self.is_inherited:
            raise inherited_error()
        if running is not None:
            error = InvalidRequest(
                "this client was opened in another event loop and can only be used there: connect again in this one",
                hint=(
                    "put `async with logcluster.connect(...)` inside the coroutine that `asyncio.run` runs; "
                    "from threads, use `logcluster.sync`"
                ),
            )
            raise misuse(error)
