"""Calls the handler of a queue or consumer group: a coroutine function on the event loop, any other in a thread.

A plain callable may also just return an awaitable, as `lambda record: handle(record, database)` does. That is known
only after the first call; from then on it is called on the event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, Protocol

from logcluster.client.django_connections import SharedThread, call_and_repair, uses_django
from logcluster.client.error_text import safe_text
from logcluster.client.handler_threads import calling_runner, run_handler
from logcluster.client.misuse import misuse
from logcluster.client.records import ConsumerRecord
from logcluster.codecs.annotations import why_not_callable
from logcluster.model.errors import InvalidRequest
from logcluster.runtime.disk import ThreadedDisk

logger = logging.getLogger("logcluster.client")

CONCURRENCY_MAX: Final = 10_000
THREAD_GRACE_MS: Final = 5_000
"""How long `process` waits for handler threads when it ends with an error or is cancelled."""
HUNG_THREADS_MAX: Final = 256
"""So many threads may outlast their time limit. Further ones count against the concurrency until they return."""
_NO_LOOP_TEXTS: Final = ("no running event loop", "There is no current event loop")
_HINT: Final = "pass a function that takes one record: `def handle(record)` or `async def handle(record)`"


class HandlerThreads(Protocol):
    """Where a plain handler runs."""

    def submit(self, work: Callable[[], object]) -> asyncio.Future[object]:
        """Run `work` outside the event loop."""
        ...

    def close(self, *, wait: bool = True) -> None:
        """Take no more work."""
        ...


class HandlerRunner[Record: ConsumerRecord]:
    """The handler of one call of `process`; `close` it when that call ends.

    Args:
        for_thread: converts a record to the form that a function in a thread receives.
        threads: replaces the runner's own threads.
        leaves_threads: a call that is cancelled before `close` does not wait for its thread.

    Raises:
        InvalidRequest: the function cannot be a handler, or the concurrency is out of range.
    """

    def __init__(
        self,
        function: Callable[[Any], object],
        *,
        concurrency: int,
        for_thread: Callable[[Record], object] | None = None,
        threads: HandlerThreads | None = None,
        leaves_threads: bool = False,
    ) -> None:
        check_handler(function)
        _check_concurrency(concurrency)
        self._function = function
        self._for_thread = for_thread
        self._is_on_loop = is_coroutine_handler(function)
        self._has_blocked = False
        """A call has completed in a thread without returning an awaitable."""
        self._hung: set[asyncio.Future[object]] = set()
        self._hung_max = HUNG_THREADS_MAX if leaves_threads else 0
        threads_max = concurrency + self._hung_max
        self._threads: HandlerThreads = threads or ThreadedDisk(threads_max=threads_max, name="logcluster-handler")
        self._loop = asyncio.get_running_loop()
        self._abandoned: asyncio.Future[object] = self._loop.create_future()
        self._running_count = 0
        self._django_thread = SharedThread()
        self.is_closed = False

    async def __call__(self, record: Record) -> None:
        """Handle one record.

        Raises:
            Exception: what the handler raises.
            InvalidRequest: it returned a coroutine or generator that would never run.
        Cancellation: a thread cannot be interrupted, so it is waited for; after `close`, for a limited time, and the
            call returns normally if the handler succeeds within it.
        """
        result = self._function(record) if self._is_on_loop else await self._call_in_thread(record)
        if type(result) is CoroutineType or inspect.isawaitable(result):
            try:
                result = await result
            except Exception:
                if uses_django():
                    self._django_thread.repair()
                raise
        if result is not None and isinstance(result, CoroutineType | GeneratorType | AsyncGeneratorType):
            _discard(result)
            raise misuse(
                InvalidRequest(
                    f"the handler returned {result.__qualname__}() without running it",
                    hint="await the coroutine, or iterate over the generator, inside the handler",
                )
            )

    @property
    def is_caller(self) -> bool:
        """Whether the running code was called from one of this handler's threads, also by the blocking client."""
        return calling_runner.get() is self

    @property
    def has_cancelled(self) -> bool:
        """Whether a handler that returns now has swallowed its cancellation. A thread is never interrupted."""
        return self.is_closed and not self._has_blocked

    def close(self) -> None:
        """Start no more calls, and limit the wait for threads that are still running."""
        self.is_closed = True
        self._threads.close(wait=False)
        if self._running_count:
            self._loop.call_later(THREAD_GRACE_MS / 1000, self._abandoned.set_result, None)

    async def _call_in_thread(self, record: Record) -> object:
        if self.is_closed:
            raise asyncio.CancelledError
        argument = record if self._for_thread is None else self._for_thread(record)
        work = partial(self._function, argument)
        if uses_django():
            work = partial(call_and_repair, work)
        call = self._threads.submit(partial(copy_context().run, run_handler, self, work))
        await self._wait_for(call)
        error = call.exception()
        if type(error) is RuntimeError and safe_text(error).startswith(_NO_LOOP_TEXTS):
            error.add_note(
                "a plain function runs in a thread, which has no event loop: define the handler with `async def`"
            )
            raise misuse(error)
        result = call.result()
        if inspect.isawaitable(result):
            self._is_on_loop = not self._has_blocked
        else:
            self._has_blocked = True
        return result

    async def _wait_for(self, call: asyncio.Future[object]) -> None:
        self._running_count += 1
        try:
            await asyncio.wait({call})
        except asyncio.CancelledError:
            if not self.is_closed and len(self._hung) < self._hung_max:
                logger.warning("a handler has exceeded its time limit, and is left running in its thread")
                self._hung.add(call)
                call.add_done_callback(self._ignore_late_result)
                raise
            # The worker stays occupied while its thread does, so that the concurrency limit holds.
            await asyncio.wait({call, self._abandoned}, return_when=asyncio.FIRST_COMPLETED)
            if not call.done():
                logger.warning("a handler is still running in its thread, and its record will be delivered again")
            elif call.exception() is None:
                if self.is_closed and not inspect.isawaitable(call.result()):
                    return  # the work is done, and need not be repeated
                _discard(call.result())
            raise
        finally:
            self._running_count -= 1
            if call not in self._hung:
                call.cancel()

    def _ignore_late_result(self, call: asyncio.Future[object]) -> None:
        self._hung.remove(call)
        if call.exception() is None:
            _discard(call.result())


def call_on_loop(loop: object, function: Callable[[], None]) -> bool:
    """Schedule a function on a client's event loop if this is another thread; False: the caller calls it itself."""
    if asyncio._get_running_loop() is loop or not isinstance(loop, asyncio.AbstractEventLoop) or not loop.is_running():
        return False
    loop.call_soon_threadsafe(function)
    return True


def check_takes_one_argument(function: Callable[[Any], object], *, name: str, hint: str) -> None:
    """Check the signature of a callback, so that a wrong one is not mistaken for the failure of a record.

    Raises:
        InvalidRequest: it cannot be called with one positional argument.
    """
    if reason := why_not_callable(function, argument_count=1):
        raise misuse(InvalidRequest(f"{name} cannot be called with one argument: {reason}", hint=hint))


def is_coroutine_handler(function: Callable[..., object]) -> bool:
    """Whether a handler is defined with `async def`, also behind a partial or as a callable object."""
    return inspect.iscoroutinefunction(_underlying(function))


def check_handler(function: object) -> None:
    """Raise `InvalidRequest` unless a function can be called with one record, and then runs."""
    if not callable(function):
        _discard(function)
        raise misuse(InvalidRequest(f"the handler is a {type(function).__name__}, not a function", hint=_HINT))
    underlying = _underlying(function)
    if inspect.isgeneratorfunction(underlying) or inspect.isasyncgenfunction(underlying):
        raise misuse(InvalidRequest("the handler is a generator function, whose body would never run", hint=_HINT))
    check_takes_one_argument(function, name="the handler", hint=_HINT)


def _check_concurrency(concurrency: object) -> None:
    if not isinstance(concurrency, int) or not 1 <= concurrency <= CONCURRENCY_MAX:
        raise misuse(InvalidRequest(f"concurrency must be from 1 to {CONCURRENCY_MAX}, not {concurrency!r}"))


def _underlying(function: Callable[..., object]) -> object:
    """The function behind partials and callable objects."""
    while isinstance(function, partial):
        function = function.func
    if inspect.isroutine(function) or inspect.iscoroutinefunction(function):
        return function
    return type(function).__call__


def _discard(value: Awaitable[object] | object) -> None:
    """Close a coroutine that will not run, which avoids the warning about it."""
    if isinstance(value, CoroutineType):
        value.close()
