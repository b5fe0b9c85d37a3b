"""The thread that runs the event loop of all blocking clients in a process, and the calls into it.

A call uses one callback and one latch. Ctrl-C in a waiting thread cancels the call and waits for it to end, as
`asyncio.run` does; a second Ctrl-C does not wait. Under gevent, the loop runs in a real thread, and only the calling
greenlet waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from logcluster.client.misuse import misuse
from logcluster.runtime import forks
from logcluster.runtime.threads import GreenletExecutor, NativeThread, is_gevent_patched, native_lock, new_latch

Result = TypeVar("Result")
_parents: Final[list[object]] = []
"""In a forked child: the parent's event loop. Freeing it could close it, and take the parent's sockets out of the epoll
instance that both share."""


class _Call[Result]:
    """A call that runs on the loop while another thread waits for it."""

    __slots__ = ("_error", "_has_ended", "_result")

    def __init__(self) -> None:
        self._has_ended = new_latch()
        self._error: BaseException | None = None
        self._result: Result | None = None

    def succeed(self, result: Result) -> None:
        self._result = result
        self._has_ended.set()

    def fail(self, error: BaseException) -> None:
        self._error = error
        self._has_ended.set()

    def wait(self) -> None:
        """Wait until it has ended; a signal handler's exception, Ctrl-C above all, gets out of here."""
        self._has_ended.wait()

    @property
    def has_succeeded(self) -> bool:
        return self._error is None

    def result(self) -> Result:
        try:
            if self._error is not None:
                raise self._error
            return self._result  # type: ignore[return-value]  # it has ended, and not with an error
        finally:
            self._error = None  # the error's traceback holds this frame


class _Function(_Call[Result]):
    """A plain function."""

    __slots__ = ("_function",)

    def __init__(self, function: Callable[[], Result]) -> None:
        super().__init__()
        self._function = function

    def run(self) -> None:
        try:
            result = self._function()
        except BaseException as error:  # noqa: BLE001  # it belongs to whoever waits
            self.fail(error)
        else:
            self.succeed(result)


class _Work(_Call[Result]):
    """A coroutine."""

    __slots__ = ("_coroutine", "_is_cancelled", "_task")

    def __init__(self, coroutine: Coroutine[Any, Any, Result]) -> None:
        super().__init__()
        self._coroutine = coroutine
        self._task: asyncio.Task[Result] | None = None

    def run(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._coroutine)
        self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[Result]) -> None:
        if task.cancelled():
            self.fail(asyncio.CancelledError())
        elif (error := task.exception()) is not None:
            self.fail(error)
        else:
            self.succeed(task.result())

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
        else:  # interrupted before it was handed over
            self._coroutine.close()
            self.fail(asyncio.CancelledError())


class LoopThread:
    """An event loop in its own thread. It is reference-counted and stops when its last user releases it."""

    def __init__(self) -> None:
        self._lock = native_lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: NativeThread | None = None
        self._users = 0
        self.generation = 0
        """How many forks lie between the first process and this one."""
        forks.register(self)

    def on_forked(self) -> None:
        """The thread stayed with the parent, and somebody there may have held the lock."""
        _parents.append(self._loop)
        self._lock = native_lock()
        self._loop = self._thread = None
        self._users = 0
        self.generation += 1

    @property
    def is_running(self) -> bool:
        """Is a client open?"""
        return self._loop is not None

    def hold(self) -> None:
        """Start the loop if it does not run."""
        with self._lock:
            if self._loop is None:
                self._start()
            self._users += 1

    def _start(self) -> None:
        """The loop is created in its own thread, because gevent binds sockets to the thread that creates them."""
        created: list[asyncio.AbstractEventLoop | BaseException] = []
        is_created = native_lock()
        is_created.acquire()

        def run() -> None:
            try:
                loop = asyncio.new_event_loop()
                created.append(loop)
            except BaseException as error:  # noqa: BLE001  # the caller raises it
                created.append(error)
                return
            finally:
                is_created.release()
            self._run(loop)

        thread = NativeThread(run, name="logcluster")
        is_created.acquire()
        if isinstance(created[0], BaseException):
            raise created[0]
        self._loop, self._thread = created[0], thread

    def let_go(self) -> None:
        """End the loop after its last user."""
        with self._lock:
            self._users -= 1
            if self._users or self._loop is None or self._thread is None:
                return
            loop, thread = self._loop, self._thread
            self._loop = self._thread = None
        loop.call_soon_threadsafe(loop.stop)
        thread.join()

    def run(self, work: Coroutine[Any, Any, Result], *, undo: Callable[[Result], None] | None = None) -> Result:
        """Run to the end on the loop; an interrupted wait (Ctrl-C) cancels it.

        Args:
            undo: called on the loop with the result of work that had ended when it was to be cancelled.

        Raises: what `work` raises; RuntimeError when no client is open.
        """
        try:
            loop = self.loop_for_others()
        except BaseException:
            work.close()
            raise
        call = _Work(work)
        try:
            loop.call_soon_threadsafe(call.run)
            call.wait()
        except BaseException:
            loop.call_soon_threadsafe(call.cancel)
            call.wait()
            if undo is not None and call.has_succeeded:
                loop.call_soon_threadsafe(undo, call.result())
            raise
        return call.result()

    def call(self, function: Callable[[], Result]) -> Result:
        """Call a function that does not wait, on the loop's thread, which owns all state.

        Raises: what it raises; RuntimeError when no client is open.
        """
        call = _Function(function)
        self.loop_for_others().call_soon_threadsafe(call.run)
        call.wait()
        return call.result()

    def loop_for_others(self) -> asyncio.AbstractEventLoop:
        """Return the loop, or raise RuntimeError if there is none or this is its own thread."""
        loop = self._loop
        if loop is None:
            raise misuse(
                RuntimeError("no client is open in this process: use `with logcluster.sync.connect(...) as client`")
            )
        if asyncio._get_running_loop() is loop:
            raise misuse(RuntimeError("a blocking call on the client's event loop would deadlock"))
        return loop

    @staticmethod
    def _run(loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        if is_gevent_patched():
            loop.set_default_executor(GreenletExecutor())
        try:
            while True:
                try:
                    loop.run_forever()
                    break
                except KeyboardInterrupt, SystemExit:
                    continue  # a task raised it, and whoever waits for the task gets it; others go on
            # What an interrupted block has left behind.
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            if tasks:
                loop.run_until_complete(asyncio.wait(tasks))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            asyncio.set_event_loop(None)
            loop.close()


thread: Final = LoopThread()
"""Shared by all blocking clients of the process."""
