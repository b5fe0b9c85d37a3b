"""The event loop of one simulated broker process, driven by the simulator's schedule.

A broker is asyncio code, and this is the minimal loop that it needs: callbacks in FIFO order, timers, futures and
tasks. Killing a process stops its loop. `logcluster_sim.event_loop`, on which whole nodes run, also draws which process
runs next, and costs more per turn.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context
from typing import Any, Final, TypeVar, TypeVarTuple

from logcluster_sim.clock import EPOCH_MS, sleep
from logcluster_sim.cores.schedule import Schedule
from logcluster_sim.event_loop import close_task

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")

_EMPTY: Final = Context()


class ProcessLoop(asyncio.AbstractEventLoop):
    """A minimal event loop that the simulator's schedule drives.

    Args:
        after_callback: called after each callback of the process.
        on_error: called with any exception that a callback raises.
    """

    def __init__(
        self, schedule: Schedule, *, after_callback: Callable[[], None], on_error: Callable[[BaseException], None]
    ) -> None:
        self._schedule = schedule
        self._after_callback = after_callback
        self._on_error = on_error
        self._ready: deque[asyncio.Handle] = deque()
        self._is_due = False
        self._tasks: list[asyncio.Task[Any]] = []
        self.is_alive = True
        self.is_paused = False

    # -- life ----------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """Nothing of the process ever runs again, but for the rest of a callback that runs now."""
        self.is_alive = False
        self._ready.clear()

    def pause(self) -> None:
        """Stand still; what arrives waits."""
        self.is_paused = True

    def resume(self) -> None:
        """Go on with what has arrived, in order."""
        self.is_paused = False
        self._wake()

    def close_tasks(self) -> None:
        """Close what a killed process has left, at the end of a run, so that no finaliser runs in another."""
        while self._tasks:
            tasks, self._tasks = self._tasks, []
            for task in tasks:
                close_task(task)

    # -- turns ---------------------------------------------------------------------------------------------------

    def enter(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Something reaches the process from outside; to be called by the schedule."""
        if self.is_alive:
            self._ready.append(asyncio.Handle(callback, arguments, self, _EMPTY))
            self._turn()

    def _wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._schedule.at(0, self._turn)

    def _turn(self) -> None:
        """Run everything that is ready, and what becomes ready meanwhile: no time passes."""
        ready, after_callback = self._ready, self._after_callback
        outer = events._get_running_loop()
        events._set_running_loop(self)
        self._is_due = True
        try:
            while ready and not self.is_paused:
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
                    if self.is_alive:
                        after_callback()
        finally:
            self._is_due = False
            events._set_running_loop(outer)

    def _expire(self, timer: asyncio.TimerHandle) -> None:
        if self.is_alive and not timer._cancelled:
            self._ready.append(timer)
            self._turn()

    # -- asyncio.AbstractEventLoop ---------------------------------------------------------------------------------

    def time(self) -> float:
        """Seconds since the run began."""
        return self._schedule.now_ms / 1000

    def call_soon(
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        if self.is_alive:
            self._ready.append(handle)
            self._wake()
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(self.time() + delay, callback, args, self, context)
        self._schedule.at(round(delay * 1000), self._expire, timer)
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """It is passed over when its time comes."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Result], **options: Any) -> asyncio.Task[Result]:
        task = asyncio.Task(coro, loop=self, **options)
        self._tasks.append(task)
        return task

    def get_debug(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # Of a future that nobody looked at, its finaliser tells; when that runs is no part of the seed.
        if "handle" in context:
            self._on_error(context["exception"])


@contextlib.contextmanager
def contained() -> Iterator[None]:
    """Keep simulated processes to themselves while the block runs.

    Their events are told to nobody, and asynchronous generators of killed ones vanish instead of cleaning up.
    """
    hooks, disabled_level = sys.get_asyncgen_hooks(), logging.root.manager.disable
    sys.set_asyncgen_hooks(firstiter=None, finalizer=lambda _generator: None)
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(disabled_level)
        sys.set_asyncgen_hooks(*hooks)


class ProcessClock:
    """Implements `runtime.clock.Clock` for one process, with an accurate wall clock."""

    def __init__(self, schedule: Schedule, loop: ProcessLoop) -> None:
        self._schedule = schedule
        self._loop = loop

    def now_ms(self) -> int:
        return EPOCH_MS + self._schedule.now_ms

    def monotonic_ms(self) -> int:
        return self._schedule.now_ms

    async def sleep_ms(self, delay_ms: int) -> None:
        await sleep(self._loop, delay_ms / 1000)


class ProcessDisk:
    """Implements `runtime.disk.DiskExecutor`. Work runs after a random delay, even if its caller was cancelled.

    Args:
        delay_ms: draws the delay.
    """

    def __init__(self, loop: ProcessLoop, delay_ms: Callable[[], int]) -> None:
        self._loop = loop
        self._delay_ms = delay_ms

    async def run(self, work: Callable[[], Result]) -> Result:
        answer: asyncio.Future[Result] = self._loop.create_future()

        def do() -> None:
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - handed to the caller, whatever it is
                if not answer.done():
                    answer.set_exception(error)
            else:
                if not answer.done():
                    answer.set_result(result)

        self._loop.call_later(self._delay_ms() / 1000, do)
        return await answer

    def close(self) -> None:
        """Nothing to stop."""
