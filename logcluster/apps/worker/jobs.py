"""Calls the application's function for each job: counts the calls, limits their time, and contains `sys.exit`.

A job that cannot be cancelled is *stuck*. Its process then takes no more jobs. The stuck job keeps its record until
all other jobs have finished and fails only then, just before the process exits, so that its retry does not run beside
it. A coroutine is stuck, too, if it was cancelled but a thread that it awaited is still running. A job that waits for a
thread of the same executor is *starved*: it is not at fault, so it goes back without a failure.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from contextvars import ContextVar, copy_context
from functools import partial
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from logcluster.apps.worker.executor_calls import ExecutorCalls
from logcluster.apps.worker.options import WorkerOptions
from logcluster.apps.worker.status import JobCounts
from logcluster.client.django_connections import SharedThread, as_request, uses_django
from logcluster.client.error_text import describe_error
from logcluster.client.handler_threads import run_handler
from logcluster.client.handlers import CONCURRENCY_MAX, is_coroutine_handler
from logcluster.client.misuse import is_misuse, misuse
from logcluster.client.outputs import is_neighbours
from logcluster.client.queue.delivery import ThreadDelivery
from logcluster.client.records import place_of
from logcluster.client.tracebacks import format_stack
from logcluster.model.errors import InvalidRequest
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import ThreadedDisk
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.threads import current_thread_id
from logcluster.worker import JobExited, TimeLimitExceeded

logger = logging.getLogger("logcluster.worker")

JobHook = Callable[[Any], Any]
"""Takes a job, and returns the context manager in which the function runs."""
HOOK_HINT: Final = "write `def hook(job)` with one `yield`; for an async function, the hook can be async too"
CANCEL_GRACE_S: Final = 5.0
"""How long a cancelled coroutine may clean up before it counts as stuck."""
QUICK_JOB_S: Final = 0.001
"""At concurrency 1, the event loop blocks this long for a plain function, which makes the hand-over cheaper."""
UNBLOCKED_JOBS: Final = 100
"""For how many jobs it does not block after one took longer, because such a job may have been waiting for the loop."""


class _Interrupted(BaseException):
    """Raised inside a coroutine that blocks the event loop. `except Exception` must not swallow it."""


class JobStarved(Exception):
    """A job got no thread because others are stuck. The caller gives its record back without a failure."""


class _Job:
    """One running call."""

    __slots__ = (
        "failure",
        "is_overdue",
        "is_stuck",
        "limited_since_s",
        "record",
        "result",
        "started_s",
        "task",
        "thread_id",
    )

    def __init__(self, record: Any, now_s: float) -> None:
        self.record = record
        self.started_s = self.limited_since_s = now_s
        self.is_overdue = self.is_stuck = False
        self.result: asyncio.Future[object] | None = None
        """What `handle` waits for, unless it awaits the coroutine itself."""
        self.task: asyncio.Task[None] | None = None
        self.thread_id: int | None = None
        self.failure: BaseException | None = None
        """Of an overdue coroutine. It is held back while one of its threads is running."""


class Jobs:
    """The running jobs of one process. Call `check` several times a second.

    Args:
        scope: owns the tasks of coroutines that have a time limit.
        retire: stops the delivery of records, given the reason.
        hooks: outermost first.
    """

    def __init__(
        self,
        function: Callable[[Any], Any],
        options: WorkerOptions,
        *,
        scope: TaskScope,
        retire: Callable[[str], None],
        hooks: Sequence[JobHook] = (),
    ) -> None:
        self.counts = JobCounts()
        self.running: dict[_Job, None] = {}
        """Oldest first."""
        self.has_abandoned_job = False
        """Code of a job may still be running, so the process must exit without waiting for it."""
        self._function = function
        self._hooks = hooks
        self._django_thread = SharedThread()
        self._is_coroutine = is_coroutine_handler(function)
        self._is_queue = options.is_queue
        self._own_limit_ms = options.time_limit_ms
        self._limit_s: float | None = None
        self.follow_policy(None)
        self._scope = scope
        self._retire = retire
        self._loop = asyncio.get_running_loop()
        # `process` limits the concurrency. Stuck threads must not take the place of others.
        self._threads = ThreadedDisk(threads_max=2 * CONCURRENCY_MAX, name="logcluster-job")
        self._is_aborted = False
        self._is_serial = options.concurrency == 1
        self._unblocked_count = 0
        self._executor_calls = ExecutorCalls[_Job](self._loop, lambda: _current_job.get(None))
        self._has_leaked_thread = False
        self._executor_calls.start(tracks=self._limit_s is not None)

    def follow_policy(self, time_limit_ms: int | None) -> None:
        """Apply the queue's time limit, if it is shorter than the worker's own."""
        limits_ms = [limit_ms for limit_ms in (self._own_limit_ms, time_limit_ms) if limit_ms is not None]
        self._limit_s = min(limits_ms) / 1000 if limits_ms else None

    @property
    def oldest_job_s(self) -> float:
        return next((self._loop.time() - job.started_s for job in self.running), 0.0)

    async def handle(self, record: Any) -> object:
        """The handler for `process`, which checks the result."""
        job = _Job(record, self._loop.time())
        self.running[job] = None
        _current_job.set(job)
        try:
            if self._is_coroutine:
                result = self._function(record)
            else:
                argument = ThreadDelivery.of(record) if self._is_queue else record
                call = partial(copy_context().run, run_handler, self, partial(self._in_thread, job, argument))
                if self._is_serial and not self._unblocked_count:
                    job.result = self._threads.submit(call, block_s=QUICK_JOB_S)
                    if job.result.done():
                        await SystemClock().sleep_ms(0)  # a stop takes effect before the next job
                    else:
                        self._unblocked_count = UNBLOCKED_JOBS
                else:
                    self._unblocked_count = max(0, self._unblocked_count - 1)
                    job.result = self._threads.submit(call)
                result = await job.result
            if result is not None and inspect.isawaitable(result):
                if self._hooks or uses_django():
                    result = self._await_in_hooks(record, result)
                result = await (result if self._limit_s is None else self._in_task(job, result))
        except BaseException as error:
            if isinstance(error, GeneratorExit) and asyncio._get_running_loop() is None:
                raise
            failure = await self._failure(job, error)
            if failure is error:
                raise
            raise failure from error
        finally:
            del self.running[job]
        self.counts.count("completed", self._loop.time() - job.started_s)
        return result

    def _in_thread(self, job: _Job, argument: object) -> object:
        job.thread_id = current_thread_id()
        try:
            if not self._hooks and not uses_django():
                return self._function(argument)
            with ExitStack() as stack:
                if uses_django():
                    stack.enter_context(as_request())
                for hook in self._hooks:
                    stack.enter_context(_checked(hook(argument)))
                return self._function(argument)
            return None  # type: ignore[unreachable]  # a hook has suppressed an exception
        except GeneratorExit as error:  # a future cannot carry it
            raise JobExited(describe_error(error)) from error

    async def _await_in_hooks(self, record: object, work: Awaitable[object]) -> object:
        async with AsyncExitStack() as stack:
            if inspect.iscoroutine(work):
                stack.callback(work.close)  # it never starts if a hook fails
            if uses_django():
                stack.enter_context(self._django_thread.job())
            for hook in self._hooks:
                if hasattr(manager := hook(record), "__aenter__"):
                    await stack.enter_async_context(manager)
                else:
                    stack.enter_context(_checked(manager))
            return await work
        return None  # type: ignore[unreachable]  # a hook has suppressed an exception

    def _in_task(self, job: _Job, work: Awaitable[object]) -> asyncio.Future[object]:
        """Run a coroutine in its own task, so that the job can fail even if the coroutine ignores its cancellation."""
        job.result = self._loop.create_future()
        job.task = self._scope.spawn(self._await(job, work, job.result), name="job")
        return job.result

    async def _await(self, job: _Job, work: Awaitable[object], result: asyncio.Future[object]) -> None:
        try:
            value = await work
            if job.is_overdue:
                raise self._exceeded()  # it has swallowed its cancellation, so its work may be undone
        except BaseException as error:  # noqa: BLE001 - `handle` raises it
            failure = error
            if job.is_overdue and not isinstance(error, Exception):
                failure = self._exceeded().with_traceback(error.__traceback__)
            elif not isinstance(error, Exception):
                failure = JobExited(describe_error(error))
                failure.__cause__ = error
            if job.is_overdue and any(call.job is job for call in self._executor_calls.abandoned()):
                job.failure = failure
            elif not result.done():
                result.set_exception(failure)
        else:
            if not result.done():
                result.set_result(value)

    async def _failure(self, job: _Job, error: BaseException) -> BaseException:
        """Count and log a failure, and return the exception for `process`."""
        task = asyncio.current_task()
        if task is not None and task.cancelling() and isinstance(error, asyncio.CancelledError):
            self.has_abandoned_job = True
            if job.task is not None:
                job.task.cancel()
            return error
        if self._is_aborted:
            # Whatever a job raises now is not its fault: wait for the cancellation, which returns the record.
            await self._loop.create_future()
        if not isinstance(error, Exception):
            cause, error = error, JobExited(describe_error(error))
            error.__cause__ = cause
        if not is_misuse(error) and not is_neighbours(error) and not isinstance(error, JobStarved):
            self.counts.count("timed_out" if job.is_overdue else "failed", self._loop.time() - job.started_s)
            logger.error("job failed: %s", place_of([job.record]), exc_info=error)
        return error

    def _exceeded(self) -> TimeLimitExceeded:
        limit = "its time limit" if self._limit_s is None else f"{self._limit_s:g} s"
        return TimeLimitExceeded(f"the job ran longer than {limit}")

    def check(self) -> None:
        """Enforce the time limit."""
        if self._limit_s is None:
            return
        now_s = self._loop.time()
        abandoned = self._executor_calls.abandoned()
        with_thread = {call.job for call in abandoned}
        starved = self._starved(limited_before_s=now_s - self._limit_s)
        for job in self.running:
            if job in starved:
                job.limited_since_s = now_s
            over_s = now_s - job.limited_since_s - self._limit_s
            if job.failure is not None and job not in with_thread and job.result is not None and not job.result.done():
                job.result.set_exception(job.failure)
            if over_s < 0 or job.is_stuck or job.result is None or job.result.done():
                continue
            if job.task is None or job.failure is not None or (job.is_overdue and over_s >= CANCEL_GRACE_S):
                job.is_stuck = True
                logger.warning("job exceeded the time limit and cannot be cancelled: %s", place_of([job.record]))
                self._retire("time_limit")
            elif not job.is_overdue:
                job.task.cancel()
            job.is_overdue = True
        for call in abandoned:
            # A job with its own timeout can end before its thread. Such threads would fill the executor, too.
            is_held = call.job.is_overdue and call.job in self.running
            if now_s - call.submitted_s >= self._limit_s and not is_held and not self._has_leaked_thread:
                self._has_leaked_thread = True
                logger.warning("a job left a thread that exceeded the time limit: %s", place_of([call.job.record]))
                self._retire("time_limit")
        is_ending = self._has_leaked_thread or any(job.is_stuck for job in self.running)
        if is_ending and all(job.is_stuck or job in starved for job in self.running):
            self._fail_stuck()
            self._end_starved()

    def _starved(self, *, limited_before_s: float) -> set[_Job]:
        """The jobs that wait for an executor in which a call of another job is beyond the time limit."""
        hogs: dict[int, set[_Job]] = {}
        for call in self._executor_calls.running():
            if call.future.cancelled():
                is_late = call.job.is_overdue or call.submitted_s <= limited_before_s
            else:
                is_late = call.job in self.running and call.job.limited_since_s <= limited_before_s
            if is_late:
                hogs.setdefault(id(call.executor), set()).add(call.job)
        return {
            call.job
            for call in self._executor_calls.queued()
            if (jobs := hogs.get(id(call.executor))) and call.job not in jobs and not call.job.is_overdue
        }

    def _end_starved(self) -> None:
        for job in self.running:
            if job.task is not None and job.result is not None and not job.result.done():
                job.result.set_exception(JobStarved())
                job.task.cancel()

    def _fail_stuck(self) -> None:
        for job in self.running:
            if job.is_stuck and job.result is not None and not job.result.done():
                error = job.failure or self._exceeded()
                frame = None if job.task is not None else sys._current_frames().get(job.thread_id or 0)
                if frame is not None:
                    frames = list(walk_stack(frame))
                    own = next((at for at, (one, _) in enumerate(frames) if one.f_code is _IN_THREAD), 0)
                    error.add_note(f"The job was at:\n{format_stack(reversed(frames[:own])).rstrip()}")
                self.has_abandoned_job = True
                job.result.set_exception(error)

    def abort(self) -> None:
        """The caller is about to cancel `process`: from now on, no job counts as failed."""
        self._is_aborted = True

    def interrupt(self, frame: FrameType | None) -> None:
        """From a signal handler: raise inside the job that blocks the event loop, if it is overdue or aborted."""
        job, now_s = _current_job.get(None), self._loop.time()
        if job is None or job not in self.running or not _is_in_application(frame):
            return
        if self._is_aborted:
            raise _Interrupted
        if self._limit_s is not None and now_s - job.limited_since_s >= self._limit_s:
            for other in self.running:
                if other is not job and not other.is_overdue:
                    other.limited_since_s = now_s  # they could not run meanwhile
            job.is_overdue = True
            self._loop.call_soon_threadsafe(self._retire, "time_limit")
            raise _Interrupted

    def close(self) -> None:
        """Let the idle threads end."""
        self._threads.close(wait=False)
        self._executor_calls.close()
        self.has_abandoned_job |= bool(self._executor_calls.abandoned())


_current_job: Final[ContextVar[_Job]] = ContextVar("logcluster_job")
"""Inherited by the tasks that a job starts."""
_CALLERS: Final = (
    Jobs.handle.__code__,
    Jobs._await.__code__,
    Jobs._await_in_hooks.__code__,
    asyncio.Handle._run.__code__,
)
_IN_THREAD: Final = Jobs._in_thread.__code__


def _checked(manager: Any) -> Any:
    """A wrong hook ends the worker, because it would otherwise make every job a dead letter."""
    if not hasattr(manager, "__enter__"):
        message = f"a hook of --around-job returned a {type(manager).__name__}, which `with` cannot use"
        raise misuse(InvalidRequest(message, hint=HOOK_HINT))
    return manager


def _is_in_application(frame: FrameType | None) -> bool:
    """Whether an exception at this point of a task leaves the state of asyncio and of the client intact."""
    modules: list[str] = []
    while frame is not None and frame.f_code not in _CALLERS:
        modules.append(str(frame.f_globals.get("__name__")))
        frame = frame.f_back
    if frame is None or not modules or asyncio._get_running_loop() is None or asyncio.current_task() is None:
        return False
    return not modules[0].startswith("asyncio.") and not any(name.startswith("logcluster.") for name in modules)
