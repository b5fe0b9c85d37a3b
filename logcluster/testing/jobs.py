"""Runs a worker function on the jobs that are available, and reports how each ended."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

from logcluster.client.error_text import describe_error
from logcluster.client.handlers import HandlerRunner, HandlerThreads
from logcluster.client.queue.delivery import ACCEPT, Delivery, ThreadDelivery
from logcluster.client.queue.queue import Queue
from logcluster.model.errors import RequestTimedOut
from logcluster.runtime.scope import TaskScope
from logcluster.worker import JobExited


@dataclass(frozen=True, slots=True)
class JobResult:
    """One delivery of a job to the function."""

    job: Delivery[Any, Any]
    """The delivery, with its `value`, `key`, `offset` and `delivery_count`. If it cannot be decoded, it has bytes."""
    error: BaseException | None = None
    """What the function raised, `UndecodableRecord` or `RecordsLost`. Otherwise `None`, even after `nack`."""


@dataclass(frozen=True, slots=True)
class JobResults:
    """What `InProcessCluster.run_jobs` did. Each list is in the order of the calls."""

    succeeded: list[JobResult]
    """The deliveries that were acknowledged."""
    failed: list[JobResult]
    """The deliveries that failed or were rejected."""


class CallingThread:
    """Implements `HandlerThreads` with the test's thread, which owns its database connections and its debugger."""

    def __init__(self) -> None:
        self._work: SimpleQueue[tuple[Callable[[], object], asyncio.Future[object]] | None] = SimpleQueue()

    def submit(self, work: Callable[[], object]) -> asyncio.Future[object]:
        """Pass work to `run`."""
        answer = asyncio.get_running_loop().create_future()
        self._work.put((work, answer))
        return answer

    def close(self, *, wait: bool = True) -> None:
        """Let `run` return."""
        self._work.put(None)

    def run(self, work: Coroutine[Any, Any, JobResults], loop: asyncio.AbstractEventLoop) -> JobResults:
        """Run a coroutine on another thread's event loop, and meanwhile the work that it submits on this thread."""
        running = asyncio.run_coroutine_threadsafe(work, loop)
        running.add_done_callback(lambda _: self.close())
        try:
            while (item := self._work.get()) is not None:
                call, answer = item
                try:
                    result = call()
                except (Exception, SystemExit) as error:  # noqa: BLE001 - the failure of the job
                    loop.call_soon_threadsafe(_fail, answer, error)
                except BaseException:
                    # Ctrl-C or `pytest.fail`. Wait until the job is back in its queue.
                    loop.call_soon_threadsafe(_fail, answer, _Interrupted())
                    running.exception()
                    raise
                else:
                    loop.call_soon_threadsafe(_finish, answer, result)
            return running.result()
        finally:
            running.cancel()


def _finish(answer: asyncio.Future[object], result: object) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail(answer: asyncio.Future[object], error: BaseException) -> None:
    if isinstance(error, StopIteration):  # which no future can have
        cause, error = error, RuntimeError("the handler raised StopIteration")
        error.__cause__ = cause
    if not answer.done():
        answer.set_exception(error)


class _Interrupted(BaseException):
    """Ends the run, in place of an exception that propagates in the test's thread."""


class JobRun:
    """One call of `run_jobs`. Create it on the event loop of the queue.

    Raises:
        InvalidRequest: the function cannot be a handler.
    """

    def __init__(self, function: Callable[[Any], object], threads: HandlerThreads | None) -> None:
        self._runner = HandlerRunner[Delivery](function, concurrency=1, for_thread=ThreadDelivery.of, threads=threads)
        self._results = JobResults([], [])
        self._started_count = 0
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    async def run(self, queue: Queue[Any, Any], wait_until_empty: Callable[[], Awaitable[None]]) -> JobResults:
        """Open the queue, and process it until it has no more jobs.

        Args:
            wait_until_empty: returns when this worker holds no job, and no job is available.
        """
        queue._on_undecodable = lambda job, error: self._results.failed.append(JobResult(job, error))
        async with queue, TaskScope("run-jobs", on_fault=lambda _name, _error: None) as scope:
            processing = scope.spawn(queue.process(self._handle), name="process")
            watching = scope.spawn(self._watch(queue, wait_until_empty), name="watch")
            try:
                await asyncio.wait({processing, watching}, return_when=asyncio.FIRST_COMPLETED)
                if not processing.done():
                    watching.result()
                    queue.stop()
                await processing
            finally:
                self._runner.close()
        return self._results

    async def _watch(self, queue: Queue[Any, Any], wait_until_empty: Callable[[], Awaitable[None]]) -> None:
        while True:
            await self._is_idle.wait()
            started_count = self._started_count
            try:
                await wait_until_empty()
            except RequestTimedOut as error:
                if started_count == self._started_count:
                    raise error from queue.last_error
                continue
            # A function that ran meanwhile may have acknowledged its job early, and then sent another.
            if started_count == self._started_count and self._is_idle.is_set():
                return

    async def _handle(self, job: Delivery[Any, Any]) -> None:
        self._started_count += 1
        self._is_idle.clear()
        try:
            await self._runner(job)
            if job._input is not None:
                await job._input.wait_for_calls()
                if (lost := await job._input.so_far().failure()) is not None:
                    raise lost
        except SystemExit as error:
            failure = JobExited(describe_error(error))
            self._note(job, failure)
            raise failure from error
        except (Exception, asyncio.CancelledError) as error:
            self._note(job, error)
            raise
        else:
            self._note(job, None)
        finally:
            self._is_idle.set()

    def _note(self, job: Delivery[Any, Any], error: BaseException | None) -> None:
        lease = job._lease
        first = lease.outcomes.get(job.offset)
        explicit = lease.intended.get(job.offset) if first is None else first.outcome
        has_succeeded = error is None if explicit is None else explicit.kind == ACCEPT.kind
        (self._results.succeeded if has_succeeded else self._results.failed).append(JobResult(job, error))
