"""Background jobs of the console: each starts once, and its end is always recorded."""

from __future__ import annotations

import asyncio

import pytest

from logcluster.apps.console.jobs import KEPT_MAX, RUNNING_MAX, JobRefused, Jobs
from logcluster.model.errors import ProducerFenced
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.scope import TaskScope


async def finish(job):
    job.subject.append("ran")
    return "done"


async def hang(job):
    await asyncio.Event().wait()


async def test_a_job_starts_once_for_its_id():
    async with TaskScope("user") as scope:
        jobs, runs = Jobs(scope, SystemClock(), set()), []
        job = jobs.start("a", runs, finish, resource="x")
        assert jobs.start("a", runs, finish, resource="x") is job
        await job.ended.wait()
        assert jobs.start("a", runs, finish, resource="x") is job
        assert (job.state, runs) == ("done", ["ran"])


async def test_a_resource_has_one_job_among_all_users_and_is_freed_by_a_logout():
    claims = set()
    async with TaskScope("bob") as bob:
        others = Jobs(bob, SystemClock(), claims)
        async with TaskScope("ann") as ann:
            first = Jobs(ann, SystemClock(), claims).start("a", [], hang, resource="x")
            with pytest.raises(JobRefused, match="working on x"):
                others.start("b", [], finish, resource="x")
        await first.ended.wait()
        assert first.state == "failed"
        await others.start("b", [], finish, resource="x").ended.wait()


async def test_a_failure_is_kept():
    async def fail(job):
        raise ProducerFenced("fenced")

    async with TaskScope("user") as scope:
        job = Jobs(scope, SystemClock(), set()).start("a", [], fail, resource="x")
        await job.ended.wait()
        assert (job.state, type(job.error)) == ("failed", ProducerFenced)


async def test_jobs_are_bounded_and_running_ones_are_never_forgotten():
    async with TaskScope("user") as scope:
        jobs = Jobs(scope, SystemClock(), set())
        jobs.start("old", [], hang, resource="old")
        for number in range(KEPT_MAX + 5):
            await jobs.start(str(number), [], finish, resource="x").ended.wait()
        assert (len(jobs.newest_first()), jobs.get("old").state, jobs.get("0")) == (KEPT_MAX, "running", None)
        for number in range(RUNNING_MAX - 1):
            jobs.start(f"more-{number}", [], hang, resource=str(number))
        with pytest.raises(JobRefused, match="limit"):
            jobs.start("last", [], hang, resource="x")
