"""Tracks the calls that jobs make with `asyncio.to_thread` and `run_in_executor`.

Cancelling the task that awaits such a call does not stop its thread, and asyncio keeps no reference to the call.
A call in the default executor also counts as a request for Django, because its thread has its own connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from logcluster.client.django_connections import call_as_request, uses_django


class ExecutorCall[Job]:
    """One call, from its submission until its thread has ended.

    Attributes:
        executor: None for the event loop's default executor.
        submitted_s: by the event loop's clock.
    """

    future: asyncio.Future[Any]

    def __init__(self, job: Job, executor: Any, now_s: float) -> None:
        self.job = job
        self.executor = executor
        self.submitted_s = now_s
        self._submitted: Any = None
        self._has_started = self._has_ended = False

    @property
    def is_running(self) -> bool:
        return self._has_started and not self._has_ended if self._submitted is None else self._submitted.running()

    @property
    def is_queued(self) -> bool:
        """Whether it is waiting for a free thread."""
        has_started = self._has_started if self._submitted is None else self.is_running or self._submitted.done()
        return not has_started and not self.future.done()

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Stand in for an application's executor. That may pickle the function, which therefore is not wrapped."""
        self._submitted = self.executor.submit(function, *arguments)
        return self._submitted

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """For the default executor, which is not accessible."""
        self._has_started = True
        try:
            return function(*arguments)
        finally:
            self._has_ended = True


class ExecutorCalls[Job]:
    """Wraps the event loop's `run_in_executor` from `start` to `close`.

    Args:
        current_job: returns the job to which the running task belongs, if any.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, current_job: Callable[[], Job | None]) -> None:
        self._loop = loop
        self._current_job = current_job
        self._run_untracked: Callable[..., asyncio.Future[Any]] = loop.run_in_executor
        self._calls: dict[ExecutorCall[Job], None] = {}
        self._tracks = False

    def start(self, *, tracks: bool) -> None:
        self._tracks = tracks
        vars(self._loop)["run_in_executor"] = self._run

    def close(self) -> None:
        vars(self._loop).pop("run_in_executor", None)

    def abandoned(self) -> list[ExecutorCall[Job]]:
        """The calls that are still running although they were cancelled."""
        self._calls = {call: None for call in self._calls if call.is_running or not call.future.done()}
        return [call for call in self._calls if call.future.cancelled()]

    def queued(self) -> list[ExecutorCall[Job]]:
        return [call for call in self._calls if call.is_queued]

    def running(self) -> list[ExecutorCall[Job]]:
        return [call for call in self._calls if call.is_running]

    def _run(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        job = self._current_job()
        if job is not None and executor is None and uses_django():
            func, args = call_as_request, (func, *args)
        if job is None or not self._tracks:
            return self._run_untracked(executor, func, *args)
        call = ExecutorCall(job, executor, self._loop.time())
        if executor is None:
            call.future = self._run_untracked(None, call.run, func, *args)
        else:
            call.future = self._run_untracked(call, func, *args)
        self._calls[call] = None
        return call.future
