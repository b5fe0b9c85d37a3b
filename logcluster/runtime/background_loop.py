"""An event loop in a separate thread, which keeps running while the application's loop is blocked.

It is for the few tasks that must run regardless of what the application does. They share only atomically replaced
values with the application's loop. C code that holds the interpreter lock blocks both loops.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from logcluster.runtime.threads import NativeThread, current_thread_id
from logcluster.runtime.time_limit import time_limit

OWNER_CHECK_S: Final = 1.0
CLOSE_TIMEOUT_S: Final = 2.0

Work = Callable[[], Coroutine[Any, Any, None]]


class BackgroundLoop(Protocol):
    """The interface for running work outside the application's event loop. It can be started once."""

    def start(self, work: Work) -> None:
        """Run `work` in the background. Call this on the application's loop."""
        ...

    async def close(self) -> None:
        """Cancel the work and wait for it to stop. Idempotent. If this call is cancelled, the work still stops."""
        ...

    def first_loop_is_at(self) -> str:
        """A human-readable location of the code that the application's loop is running, if it can be determined."""
        ...


class ThreadedLoop:
    """Implements `BackgroundLoop` with a daemon thread, which also exits if the application's loop is closed."""

    def __init__(self) -> None:
        self._thread: NativeThread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._owner: asyncio.AbstractEventLoop | None = None
        self._owner_thread_id = 0
        self._ended = asyncio.Event()
        self._is_closed = False

    def start(self, work: Work) -> None:
        self._owner = asyncio.get_running_loop()
        self._owner_thread_id = current_thread_id()
        self._thread = NativeThread(lambda: self._run(work), name="logcluster-standby")

    def _run(self, work: Work) -> None:
        try:
            asyncio.run(self._guard(work))
        finally:
            try:
                if self._owner is not None:
                    self._owner.call_soon_threadsafe(self._ended.set)
            except RuntimeError:
                pass  # the loop is closed, so nothing is waiting

    async def _guard(self, work: Work) -> None:
        """Run the work until it is closed or the application's loop is closed."""
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(work())
        while not self._task.done() and not self._is_closed and self._owner is not None and not self._owner.is_closed():
            await asyncio.wait({self._task}, timeout=OWNER_CHECK_S)
        self._task.cancel()
        await asyncio.wait({self._task})
        if not self._task.cancelled():
            self._task.result()

    async def close(self) -> None:
        thread = self._thread
        if thread is None or not thread.is_alive():  # after a fork the child has no other threads
            return
        self._is_closed = True
        if self._loop is not None and self._task is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._task.cancel)
        try:
            async with time_limit(CLOSE_TIMEOUT_S * 1000):
                await self._ended.wait()
        except TimeoutError:
            return  # the thread is a daemon and has been asked to stop
        thread.join()

    def first_loop_is_at(self) -> str:
        frame = sys._current_frames().get(self._owner_thread_id)
        return "" if frame is None else f"{frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}"
