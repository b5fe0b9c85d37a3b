"""The program of `test_worker_django`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace
from unittest import mock

import django
from asgiref.sync import sync_to_async
from django.db import DatabaseError, connection

from logcluster.apps.worker.jobs import Jobs
from logcluster.apps.worker.options import WorkerOptions
from logcluster.client.handlers import HandlerRunner
from logcluster.runtime.disk import ThreadedDisk
from logcluster.runtime.scope import TaskScope


def job(value=None):
    return SimpleNamespace(topic="t", partition=0, offset=0, value=value)


def plain(job):
    connection.cursor().execute("SELECT 1")
    used = connection.connection
    if job.value == "break":
        used.close()
    elif job.value == "last":
        connection.close()
    return used


async def shared(job):
    return await (job.value() if callable(job.value) else sync_to_async(plain)(job))


async def pooled(job):
    return await asyncio.to_thread(plain, job)


@asynccontextmanager
async def worker(function, age_s, limit_ms=None):
    connection.settings_dict["CONN_MAX_AGE"] = age_s
    options = WorkerOptions(function="", topics=(), group="", is_queue=False, time_limit_ms=limit_ms)
    async with TaskScope("test") as scope:
        with closing(Jobs(function, options, scope=scope, retire=print)) as jobs:
            jobs._threads = ThreadedDisk(threads_max=1, name="job")
            yield jobs.handle


async def failures_after_a_break(handle):
    count = 0
    for value in ("break", None, None, "last"):
        try:
            await handle(job(value))
        except DatabaseError:
            count += 1
    return count


async def every_kind_of_job_recovers():
    for function in (plain, shared, pooled, lambda job: shared(job)):
        for age_s, limit_ms in [(0, None), (0, 3_600_000), (None, None)]:
            async with worker(function, age_s, limit_ms) as handle:
                is_persistent = age_s is None
                assert (await handle(job()) is await handle(job())) == is_persistent, (function, age_s)
                assert await failures_after_a_break(handle) == is_persistent, (function, age_s)


async def handlers_of_process_recover():
    for function in (plain, shared):
        with closing(HandlerRunner(function, concurrency=1)) as runner:
            assert await failures_after_a_break(runner) == 1, function


async def overlapping_jobs_keep_their_cursors_and_recover():
    async def long_job():
        cursor = await sync_to_async(lambda: connection.cursor().execute("SELECT 1"))()
        await handle(job())
        assert await sync_to_async(cursor.fetchall)() == [(1,)]
        assert await failures_after_a_break(handle) == 1

    async with worker(shared, 0) as handle:
        await handle(job(long_job))


async def an_error_while_closing_fails_no_job():
    with mock.patch("django.db.backends.sqlite3.base.DatabaseWrapper._close", side_effect=DatabaseError) as close:
        async with worker(plain, 0) as handle:
            await handle(job())
    assert close.called


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    await every_kind_of_job_recovers()
    await handlers_of_process_recover()
    await overlapping_jobs_keep_their_cursors_and_recover()
    await an_error_while_closing_fails_no_job()


if __name__ == "__main__":
    django.setup()
    asyncio.run(main())
