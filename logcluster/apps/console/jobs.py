"""Work that a user starts with a form, and that continues after the response.

A job's ID is chosen when the form is shown, so a form that is submitted twice starts one job. Jobs are kept in memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, Literal, TypeVar

from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope

RUNNING_MAX: Final = 4
KEPT_MAX: Final = 50

Subject = TypeVar("Subject")
JobState = Literal["running", "done", "stopped", "failed"]


class JobRefused(Exception):
    """The job cannot start now. The message says why, and what to do."""


@dataclass(slots=True, kw_only=True)
class Job[Subject]:
    """A running or finished job. Its work records the progress in `subject`."""

    id: str
    subject: Subject
    started_ms: int
    ended_ms: int | None = None
    state: JobState = "running"
    error: LogClusterError | None = None
    """Why the job failed; None if it was cancelled or the cause is a bug."""
    is_stopping: bool = False
    """Whether the user has asked to stop. The work polls this."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)


Work = Callable[[Job[Subject]], Awaitable[Literal["done", "stopped"]]]


class Jobs[Subject]:
    """The jobs of one user.

    Args:
        claims: the resources on which a job is running, shared by all users.
    """

    def __init__(self, scope: TaskScope, clock: Clock, claims: set[str]) -> None:
        self._scope = scope
        self._clock = clock
        self._claims = claims
        self._jobs: dict[str, Job[Subject]] = {}

    def get(self, job_id: str) -> Job[Subject] | None:
        """The job, unless it is unknown or so old that it was forgotten."""
        return self._jobs.get(job_id)

    def newest_first(self) -> list[Job[Subject]]:
        """All jobs that are kept."""
        return list(reversed(self._jobs.values()))

    def start(self, job_id: str, subject: Subject, work: Work[Subject], *, resource: str) -> Job[Subject]:
        """Start a job, or return the one that has this ID.

        Raises:
            JobRefused: any user has a running job on `resource`, or this user has too many.
        """
        if job_id in self._jobs:
            return self._jobs[job_id]
        if resource in self._claims:
            raise JobRefused(f"Another job is working on {resource}. Try again when it has finished.")
        if sum(job.state == "running" for job in self._jobs.values()) >= RUNNING_MAX:
            raise JobRefused(f"You have {RUNNING_MAX} running jobs, which is the limit. Stop one, or wait for it.")
        job = Job(id=job_id, subject=subject, started_ms=self._clock.now_ms())
        task = self._scope.spawn(self._run(job, work), name="job")
        # A callback also runs for a task that is cancelled before its first step.
        task.add_done_callback(lambda _: self._end(job, resource))
        self._claims.add(resource)
        self._jobs[job_id] = job
        if len(self._jobs) > KEPT_MAX:
            del self._jobs[next(old.id for old in self._jobs.values() if old.state != "running")]
        return job

    async def _run(self, job: Job[Subject], work: Work[Subject]) -> None:
        try:
            job.state = await work(job)
        except LogClusterError as error:
            job.error = error.with_traceback(None)

    def _end(self, job: Job[Subject], resource: str) -> None:
        if job.state == "running":
            job.state = "failed"
        job.ended_ms = self._clock.now_ms()
        self._claims.discard(resource)
        job.ended.set()
