"""An asyncio event loop on virtual time whose scheduling is drawn from one seed.

Every callback belongs to a simulated process, identified by a context variable that tasks and callbacks inherit. The
callbacks of one process run in FIFO order, one turn at a time, as asyncio guarantees. The process that runs the next
turn is chosen at random. Time stands still while any process is ready, and then jumps to the next timer. If nothing is
ready and no timer is set, the loop raises a deadlock error. Code takes no time unless it declares a duration with
`work`. Killing a process discards its callbacks, so none of its cleanup code runs.

Operations that would leave the simulation (threads, sockets, signals, subprocesses) raise an error. A running hash of
all turns and of the data passed to `note` identifies the run. The same seed gives the same hash for any PYTHONHASHSEED.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import heapq
import random
import struct
from asyncio import base_events, events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")

CANCELLED_TIMERS_MIN: Final = 256
"""Cancelled timers are swept out when they are this many, and more than the live ones."""
TRACE_BUFFER_SIZE_BYTES: Final = 1 << 16
TURNS_PER_HASH_UPDATE: Final = 1024
_pack_turn: Final = struct.Struct("<dII").pack
_allocate: Final = object.__new__


class SimulationError(Exception):
    """The simulation cannot continue. The code under test is never expected to handle this error."""


class SimulationDeadlock(SimulationError):
    """No callback is ready and no timer is set."""


class SimulationTimeUp(SimulationError):
    """The run has reached its virtual time limit."""


class SimulationFence(SimulationError):
    """Code tried to use a facility outside the simulation."""


class Schedulable:
    """The loop's view of a process: its ready callbacks, and whether they may run.

    Args:
        number: the index in the world's list of processes. It is part of the trace.
        slowness: at least 1. Each turn of the process is delayed by `(slowness - 1)` milliseconds.
    """

    def __init__(self, name: str, number: int) -> None:
        self.name = name
        self.number = number
        self.is_alive = True
        self.is_paused = False
        self.slowness = 1.0
        self.busy_until = 0.0
        """When the work of its last turns is done; the next turn comes no earlier."""
        self.ready: deque[events.Handle] = deque()
        self.tasks: list[asyncio.Task[Any]] = []
        self.is_queued = False
        self.is_delayed = False
        self.tasks_swept_at = 64
        self.turn_count = 0
        self.is_beside_loop = False
        """What runs now would run on a thread of the process, not on its event loop."""


CURRENT_PROCESS: ContextVar[Schedulable] = ContextVar("CURRENT_PROCESS")


class SimulatedEventLoop(base_events.BaseEventLoop):
    """The event loop of one simulated world.

    Args:
        rng: chooses the process that runs next.
        on_event: called with the process after each of its callbacks. It may raise to stop the run.
    """

    get_debug = staticmethod(bool)
    """Always False. Every future asks, and a built-in answers without a Python frame."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self._rng = rng
        self._now = 0.0
        self._sequence = 0
        self._timers: list[tuple[float, int, events.TimerHandle]] = []
        self._cancelled_timers = 0
        self._runnable: list[Schedulable] = []
        self._kernel = Schedulable("kernel", 0)
        self._hash = hashlib.sha256()
        self._trace = bytearray()
        self.on_event: Callable[[Schedulable], None] | None = None
        self.time_max = float("inf")
        self.event_count = 0
        self.failure: BaseException | None = None
        self.current: Schedulable = self._kernel
        self.trace_sink: Callable[[float, str, str], None] | None = None

    # -- time and trace -------------------------------------------------------------------------------------------

    def time(self) -> float:
        """Virtual seconds since the world began."""
        return self._now

    def note(self, data: bytes) -> None:
        """Make `data` part of the trace: what was delivered, which fault was injected."""
        self._trace += data
        if len(self._trace) > TRACE_BUFFER_SIZE_BYTES:
            self._update_hash()

    def trace_hash(self) -> str:
        """The hash of all that happened so far, in hexadecimal."""
        self._update_hash()
        return self._hash.hexdigest()

    def _update_hash(self) -> None:
        self._hash.update(self._trace)
        self._trace.clear()

    def fail(self, error: BaseException) -> None:
        """End the run: `run_until_complete` raises `error` after this callback. The first call decides."""
        if self.failure is None:
            self.failure = error

    def work(self, duration_s: float) -> None:
        """What the current process does takes so long, and its other callbacks wait meanwhile."""
        process = CURRENT_PROCESS.get(None)
        if process is not None and not process.is_beside_loop:
            process.busy_until = max(process.busy_until, self._now) + duration_s

    # -- scheduling -----------------------------------------------------------------------------------------------

    def call_soon(
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> events.Handle:
        if context is None:
            context = copy_context()
        # Without the constructor, which is slow for the sake of a debug mode that this loop does not have.
        handle: Any = _allocate(events.Handle)
        handle._callback, handle._args, handle._context = callback, args, context
        handle._loop, handle._cancelled = self, False
        handle._repr = handle._source_traceback = None
        process = context.get(CURRENT_PROCESS, self._kernel)
        if process.is_alive:
            process.ready.append(handle)
            if not process.is_queued:
                self._queue(process)
        return handle  # type: ignore[no-any-return]

    def call_soon_threadsafe(
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> events.Handle:
        # There is one thread, so it is this one.
        return self.call_soon(callback, *args, context=context)

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> events.TimerHandle:
        return self._set_timer(self._now + delay, callback, args, context)

    def call_at(
        self,
        when: float,
        callback: Callable[[*Arguments], object],
        *args: *Arguments,
        context: Context | None = None,
    ) -> events.TimerHandle:
        return self._set_timer(when, callback, args, context)

    def _set_timer(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> events.TimerHandle:
        timer: Any = _allocate(events.TimerHandle)
        timer._callback, timer._args, timer._when = callback, args, when
        timer._context = copy_context() if context is None else context
        timer._loop, timer._cancelled = self, False
        timer._repr = timer._source_traceback = None
        timer._scheduled = True  # so that its cancellation is counted
        self._sequence += 1
        heapq.heappush(self._timers, (when, self._sequence, timer))
        return timer  # type: ignore[no-any-return]

    def _timer_handle_cancelled(self, handle: events.TimerHandle) -> None:
        if not handle._scheduled:  # type: ignore[attr-defined]
            return
        self._cancelled_timers += 1
        if self._cancelled_timers >= CANCELLED_TIMERS_MIN and 2 * self._cancelled_timers > len(self._timers):
            self._timers = [entry for entry in self._timers if not entry[2].cancelled()]
            heapq.heapify(self._timers)
            self._cancelled_timers = 0

    def create_task(self, coro: Coroutine[Any, Any, Result], **options: Any) -> asyncio.Task[Result]:
        task: asyncio.Task[Result] = super().create_task(coro, **options)
        context = options.get("context")
        process = CURRENT_PROCESS.get(self._kernel) if context is None else context.get(CURRENT_PROCESS, self._kernel)
        # A process that is killed leaves its tasks suspended for ever; the world closes them at its end.
        process.tasks.append(task)
        if len(process.tasks) > process.tasks_swept_at:
            process.tasks = [old for old in process.tasks if not old.done()]
            process.tasks_swept_at = 2 * len(process.tasks) + 64
        return task

    def _queue(self, process: Schedulable) -> None:
        """Put a process with ready callbacks in line, now or when its slowness and its work allow."""
        if process.is_paused or process.is_delayed:
            return
        if process.slowness != 1.0 or process.busy_until > self._now:
            delay = (process.slowness - 1.0) / 1000 + max(0.0, process.busy_until - self._now)
            if delay > 0:
                process.is_delayed = True
                self._set_timer(self._now + delay, self._end_delay, (process,), _EMPTY)
                return
        process.is_queued = True
        self._runnable.append(process)

    def _end_delay(self, process: Schedulable) -> None:
        process.is_delayed = False
        if process.ready and process.is_alive and not process.is_paused and not process.is_queued:
            process.is_queued = True
            self._runnable.append(process)

    def pause(self, process: Schedulable) -> None:
        """Let a process stand still; its timers expire late, what reaches it waits."""
        process.is_paused = True

    def resume(self, process: Schedulable) -> None:
        """Let a paused process go on."""
        if process.is_paused:
            process.is_paused = False
            if process.ready and not process.is_queued and process.is_alive:
                self._queue(process)

    def kill(self, process: Schedulable) -> None:
        """Nothing of the process ever runs again, except the rest of a callback that runs now."""
        process.is_alive = False
        # This can finalize a failed future whose callback was due. The caller must not be blamed for it.
        token = CURRENT_PROCESS.set(process)
        process.ready.clear()
        CURRENT_PROCESS.reset(token)

    def _asyncgen_finalizer_hook(self, generator: AsyncGenerator[Any, Any]) -> None:
        """As in asyncio, but calls `aclose` only if the process runs again: Python 3.13 warns about an unused call."""
        self._asyncgens.discard(generator)  # type: ignore[attr-defined]
        if not self.is_closed():
            self.call_soon(lambda: self.create_task(generator.aclose()))

    def close_generators(self) -> None:
        """Close what suspended asynchronous generators await: who closes a coroutine that awaits one does not."""
        for generator in list(self._asyncgens):  # type: ignore[attr-defined]
            awaited: Any = generator.ag_await
            if awaited is not None:
                with contextlib.suppress(BaseException):
                    awaited.close()

    # -- the loop -------------------------------------------------------------------------------------------------

    def _run_once(self) -> None:
        """Run turns until the loop is stopped; called by `run_forever`."""
        runnable = self._runnable
        while True:
            if not runnable or (self._timers and self._timers[0][0] <= self._now):
                self._expire_timers()
            if runnable:
                process = runnable.pop()
                if runnable and (position := self._rng.randrange(len(runnable) + 1)) < len(runnable):
                    process, runnable[position] = runnable[position], process
                process.is_queued = False
                if process.is_alive and not process.is_paused:
                    self._run_turn(process)
                    if process.ready and process.is_alive:
                        self._queue(process)
            elif not self._timers:
                raise SimulationDeadlock("nothing is ready and no timer is set")
            if self._stopping:  # type: ignore[attr-defined]
                return

    def _run_turn(self, process: Schedulable) -> None:
        """Run the callbacks that are ready now, as a real loop would between two looks at its selector."""
        self.current = process
        process.turn_count += 1
        ready = process.ready
        count = len(ready)
        self._trace += _pack_turn(self._now, process.number, count)
        if not process.turn_count % TURNS_PER_HASH_UPDATE:
            self._update_hash()
        on_event = self.on_event
        process.is_queued = True  # What becomes ready meanwhile has its turn later.
        while count and ready and not process.is_paused:
            count -= 1
            handle = ready.popleft()
            if handle._cancelled:
                continue
            if self.trace_sink is not None:
                self.trace_sink(self._now, process.name, _label(handle))
            handle._run()
            self.event_count += 1
            if on_event is not None:
                on_event(process)
            if self.failure is not None:
                raise self.failure
            if self._stopping:  # type: ignore[attr-defined]
                break
        process.is_queued = False
        self.current = self._kernel

    def _expire_timers(self) -> None:
        timers = self._timers
        if not self._runnable:
            while timers and timers[0][2]._cancelled:
                heapq.heappop(timers)
                self._cancelled_timers -= 1
            if not timers:
                return
            self._now = when if (when := timers[0][0]) > self._now else self._now
            if self._now > self.time_max:
                raise SimulationTimeUp(f"the virtual time limit was reached after {self._now:.3f} s")
        while timers and timers[0][0] <= self._now:
            timer = heapq.heappop(timers)[2]
            timer._scheduled = False  # type: ignore[attr-defined]
            if timer._cancelled:
                self._cancelled_timers -= 1
                continue
            process = timer._context.get(CURRENT_PROCESS, self._kernel)  # type: ignore[attr-defined]
            if not process.is_alive:
                continue
            process.ready.append(timer)
            if not process.is_queued:
                self._queue(process)

    # -- what a selector would do ---------------------------------------------------------------------------------

    def _process_events(self, _event_list: list[Any]) -> None:
        """There is no selector."""

    def _write_to_self(self) -> None:
        """There is no other thread to be woken by."""


def _refuse(*_args: Any, **_options: Any) -> NoReturn:
    raise SimulationFence("threads, sockets, signals and subprocesses are not available in the simulation")


FENCED: Final = (
    *("run_in_executor", "getaddrinfo", "getnameinfo", "add_signal_handler", "add_reader", "add_writer"),
    *("create_connection", "create_server", "create_datagram_endpoint", "create_unix_connection"),
    *("create_unix_server", "connect_accepted_socket", "connect_read_pipe", "connect_write_pipe"),
    *("subprocess_exec", "subprocess_shell", "sock_connect", "sock_accept", "sock_recv", "sock_sendall"),
)
for _name in FENCED:
    setattr(SimulatedEventLoop, _name, _refuse)

_CLOSE_ATTEMPTS_MAX: Final = 32
_EMPTY: Final = Context()
"""For callbacks of the loop itself, which belong to no process."""


def _label(handle: events.Handle) -> str:
    callback = handle._callback  # type: ignore[attr-defined]
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.Task):
        return f"task {owner.get_name()}"
    return getattr(callback, "__qualname__", type(callback).__name__)


def close_task(task: asyncio.Task[Any]) -> None:
    """End a task of a process that was killed: nothing more of it runs, but for what it cleans up without waiting."""
    if task.done():
        if not task.cancelled():
            task.exception()
        return
    task._log_destroy_pending = False  # type: ignore[attr-defined]
    chain: list[Any] = [task.get_coro()]
    _add_awaited(chain[0], chain)
    # An inner frame can outlive the outer ones: an exit stack that is being closed goes on to its next callback.
    for coroutine in chain:
        # If `close` of a compiled coroutine raises, mypyc leaves the error as the current exception, and it becomes the
        # context of every later one. The end of an `except` block restores the previous state.
        try:
            raise GeneratorExit
        except GeneratorExit:
            _close(coroutine, chain)


def _add_awaited(coroutine: Any, chain: list[Any]) -> None:
    while asyncio.iscoroutine(coroutine := getattr(coroutine, "cr_await", None)):
        if coroutine not in chain:
            chain.append(coroutine)


def _close(coroutine: Coroutine[Any, Any, Any], chain: list[Any]) -> None:
    for _ in range(_CLOSE_ATTEMPTS_MAX):
        # A frame that awaits in its cleanup says so with RuntimeError, and is closed again from there.
        with contextlib.suppress(BaseException):
            coroutine.close()
            return
        _add_awaited(coroutine, chain)  # its cleanup has started more frames
