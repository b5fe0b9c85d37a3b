"""The calls of a worker's function: failures, time limits and interruption. Time passes by ageing the jobs."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest

from logcluster.apps.worker import jobs as jobs_module
from logcluster.apps.worker.jobs import CANCEL_GRACE_S, JobExited, Jobs, JobStarved
from logcluster.apps.worker.loading import load_job_hook
from logcluster.apps.worker.options import WorkerOptions
from logcluster.client.misuse import is_misuse
from logcluster.client.tracebacks import format_traceback
from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.runtime.scope import TaskScope
from logcluster.worker import TimeLimitExceeded

HOUR_S = 3_600


@asynccontextmanager
async def running(function, time_limit_ms=HOUR_S * 1000, hooks=(), **more):
    options = WorkerOptions(function="", topics=(), group="", is_queue=False, time_limit_ms=time_limit_ms, **more)
    async with TaskScope("test") as scope:
        retired = []
        jobs = Jobs(function, options, scope=scope, retire=retired.append, hooks=hooks)
        jobs.retired = retired
        yield jobs
        jobs.close()


async def start(jobs, value=None):
    task = asyncio.ensure_future(jobs.handle(SimpleNamespace(topic="t", partition=0, offset=0, value=value)))
    await settle()
    return task


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


def age(jobs, seconds=HOUR_S, count=1):
    for job in list(jobs.running)[:count]:
        job.limited_since_s -= seconds


@pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt(), GeneratorExit(), asyncio.CancelledError()])
@pytest.mark.parametrize("time_limit_ms", [None, HOUR_S * 1000])
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_base_exception_fails_only_its_job(error, time_limit_ms, is_async):
    def plain(_):
        raise error

    async def awaited(_):
        await asyncio.sleep(0)
        raise error

    async with running(awaited if is_async else plain, time_limit_ms) as jobs:
        with pytest.raises(JobExited, match=type(error).__name__):
            await (await start(jobs))
        assert jobs.counts.outcomes["failed"] == 1 and not jobs.running


async def test_a_plain_wrapper_of_a_coroutine_is_awaited():
    async with running(lambda job: asyncio.sleep(0, job.value)) as jobs:
        assert await (await start(jobs, 7)) == 7


async def test_an_overdue_coroutine_is_cancelled_and_the_process_stays():
    async def wait(_):
        await asyncio.Event().wait()  # here

    async with running(wait) as jobs:
        late, other = await start(jobs), await start(jobs)
        age(jobs)
        jobs.check()
        with pytest.raises(TimeLimitExceeded) as caught:
            await late
        assert "# here" in format_traceback(caught.value)
        assert not other.done() and not jobs.retired and jobs.counts.outcomes["timed_out"] == 1
        other.cancel()


async def test_a_coroutine_may_clean_up_for_a_while():
    async def resist(_):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()

    async with running(resist) as jobs:
        task = await start(jobs)
        age(jobs)
        jobs.check()
        await settle()
        assert not jobs.retired
        age(jobs, CANCEL_GRACE_S)
        jobs.check()
        with pytest.raises(TimeLimitExceeded):
            await task
        assert jobs.retired == ["time_limit"] and jobs.has_abandoned_job


async def test_a_stuck_thread_fails_only_after_the_other_jobs():
    gates, entered = [threading.Event(), threading.Event()], threading.Semaphore(0)

    def wait(job):
        entered.release()
        job.value.wait()

    async with running(wait) as jobs:
        stuck, other = [await start(jobs, gate) for gate in gates]
        assert entered.acquire() and entered.acquire()
        age(jobs)
        jobs.check()
        await settle()
        assert jobs.retired == ["time_limit"] and not stuck.done()
        gates[1].set()
        await other
        jobs.check()
        with pytest.raises(TimeLimitExceeded) as caught:
            await stuck
        gates[0].set()
        assert ", in wait\n" in format_traceback(caught.value)


@asynccontextmanager
async def hanging_call():
    """A function for an executor. It sets `entered`, and returns when `gate` is set."""
    loop, call = asyncio.get_running_loop(), SimpleNamespace(gate=threading.Event(), entered=asyncio.Event())

    def hang():
        loop.call_soon_threadsafe(call.entered.set)
        call.gate.wait()

    call.hang = hang
    try:
        yield call
    finally:
        call.gate.set()


@pytest.mark.parametrize("way", ["to_thread", "default executor", "own executor", "child task"])
async def test_a_coroutine_whose_thread_hangs_is_stuck(way):
    loop, gate = asyncio.get_running_loop(), asyncio.Event()
    executor = ThreadPoolExecutor(1)
    ways = {
        "to_thread": asyncio.to_thread,
        "default executor": partial(loop_call, None),
        "own executor": partial(loop_call, executor),
        "child task": lambda hang: asyncio.gather(asyncio.to_thread(hang)),
    }

    async def work(job):
        await (ways[way](job.value) if job.value else gate.wait())

    async with hanging_call() as call, running(work) as jobs:
        stuck, other = await start(jobs, call.hang), await start(jobs)
        await call.entered.wait()
        age(jobs)
        for _ in range(2):
            jobs.check()
            await settle()
        assert jobs.retired == ["time_limit"] and not stuck.done()
        gate.set()
        await other
        jobs.check()
        with pytest.raises(TimeLimitExceeded) as caught:
            await stuck
        assert jobs.has_abandoned_job and ", in work\n" in format_traceback(caught.value)
    executor.shutdown()
    assert "run_in_executor" not in vars(loop)


def loop_call(executor, function):
    return asyncio.get_running_loop().run_in_executor(executor, function)


@pytest.mark.parametrize("is_default", [False, True])
async def test_a_job_that_waits_behind_a_hanging_thread_has_not_failed(is_default):
    executor, calls = ThreadPoolExecutor(1), []
    if is_default:
        asyncio.get_running_loop().set_default_executor(executor)

    async def work(job):
        await loop_call(None if is_default else executor, job.value)

    async with hanging_call() as call, running(work) as jobs:
        stuck, starved = await start(jobs, call.hang), await start(jobs, lambda: calls.append("late"))
        await call.entered.wait()
        age(jobs, count=2)
        for _ in range(2):
            jobs.check()
            await settle()
        with pytest.raises(TimeLimitExceeded):
            await stuck
        with pytest.raises(JobStarved):
            await starved
    executor.shutdown()
    assert jobs.counts.outcomes["timed_out"] == 1 and jobs.counts.outcomes["failed"] == 0 and not calls


async def test_a_hanging_thread_replaces_the_process_even_if_its_job_swallows_the_cancellation():
    async def work(_):
        with suppress(asyncio.CancelledError):
            await asyncio.to_thread(call.hang)

    async with hanging_call() as call, running(work) as jobs:
        task = await start(jobs)
        await call.entered.wait()
        age(jobs)
        jobs._executor_calls.running()[0].submitted_s -= HOUR_S
        jobs.check()
        await settle()
        jobs.check()
        assert jobs.retired == ["time_limit"] and not task.done()
        task.cancel()


async def test_a_job_that_swallows_its_cancellation_fails():
    async def work(_):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async with running(work) as jobs:
        task = await start(jobs)
        await settle()
        age(jobs)
        jobs.check()
        with pytest.raises(TimeLimitExceeded):
            await task


async def test_a_cancelled_coroutine_fails_when_its_thread_has_ended():
    async with hanging_call() as call, running(lambda _: asyncio.to_thread(call.hang)) as jobs:
        task = await start(jobs)
        await call.entered.wait()
        age(jobs)
        jobs.check()
        await settle()
        assert not task.done()
        call.gate.set()
        while jobs._executor_calls.abandoned():
            await asyncio.sleep(0.001)
        jobs.check()
        with pytest.raises(TimeLimitExceeded):
            await task
    assert not jobs.retired and not jobs.has_abandoned_job


@pytest.mark.parametrize("is_given_up", [False, True])
async def test_a_thread_that_outlives_its_job_is_limited_only_if_the_job_gave_up_on_it(is_given_up):
    async def work(_):
        future = loop_call(None, call.hang)
        await call.entered.wait()
        if is_given_up:
            future.cancel()  # as `asyncio.timeout` does

    async with hanging_call() as call, running(work) as jobs:
        await (await start(jobs))
        jobs.check()
        assert not jobs.retired
        for one in jobs._executor_calls.running():
            one.submitted_s -= HOUR_S
        jobs.check()
        jobs.check()
    assert jobs.retired == ["time_limit"] * is_given_up and jobs.has_abandoned_job == is_given_up


@pytest.mark.parametrize("is_in_child_task", [False, True])
async def test_only_the_job_that_blocks_the_loop_fails(is_in_child_task):
    gate = asyncio.Event()

    async def block():
        jobs.interrupt(sys._getframe())  # not overdue yet
        age(jobs, count=2)
        with suppress(Exception):
            jobs.interrupt(sys._getframe())

    async def work(job):
        await (gate.wait() if job.value == "innocent" else asyncio.gather(block()) if is_in_child_task else block())

    async with running(work) as jobs:
        innocent, guilty = await start(jobs, "innocent"), await start(jobs)
        with pytest.raises(TimeLimitExceeded):
            await guilty
        jobs.check()
        await settle()
        gate.set()
        await innocent
        assert jobs.retired == ["time_limit"]


async def test_the_clients_own_code_is_never_interrupted():
    async def work(_):
        age(jobs)
        exec("jobs.interrupt(sys._getframe())", {"__name__": "logcluster.client.producer", "jobs": jobs, "sys": sys})

    async with running(work) as jobs:
        await (await start(jobs))
        assert jobs.counts.outcomes["completed"] == 1


async def test_a_job_that_raises_after_an_abort_has_not_failed():
    async def work(_):
        jobs.abort()
        raise ConnectionError

    async with running(work) as jobs:
        task = await start(jobs)
        assert task.cancel() and jobs.counts.outcomes["failed"] == 0


async def test_the_loop_blocks_for_a_quick_job_and_then_has_a_turn(monkeypatch):
    monkeypatch.setattr(jobs_module, "QUICK_JOB_S", 20)
    events, loop = [], asyncio.get_running_loop()
    async with running(lambda _: events.append("job")) as jobs:
        loop.call_soon(events.append, "turn")
        await jobs.handle(None)
    assert events == ["job", "turn"]


@pytest.mark.parametrize(("concurrency", "blocked"), [(1, [True, False, False, True]), (2, [False] * 4)])
async def test_the_loop_does_not_keep_blocking_for_jobs_that_need_it(monkeypatch, concurrency, blocked):
    monkeypatch.setattr(jobs_module, "UNBLOCKED_JOBS", 2)
    loop = asyncio.get_running_loop()

    def work(_):
        return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, 7), loop).result()

    async with running(work, concurrency=concurrency) as jobs:
        with mock.patch.object(jobs._threads, "submit", wraps=jobs._threads.submit) as submit:
            assert [await jobs.handle(None) for _ in blocked] == [7] * 4
    assert [bool(call.kwargs.get("block_s")) for call in submit.call_args_list] == blocked


def loaded(hook, function):
    with mock.patch.dict(sys.modules, shop=SimpleNamespace(hook=hook)):
        return load_job_hook("shop:hook", function)


def as_kind(function, is_async):
    async def awaited(job):
        return function(job)

    return awaited if is_async else function


@pytest.mark.parametrize("time_limit_ms", [None, HOUR_S * 1000])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("failing", "expected"), [("", "(<j>)"), ("<", "(<)"), ("j", "(<j)"), (">", "(<j>)"), ("(", "(")]
)
async def test_hooks_nest_in_the_thread_or_task_of_their_job(failing, expected, is_async, time_limit_ms):
    steps, places = [], set()

    def step(name):
        steps.append(name)
        places.add(asyncio.current_task() if is_async else threading.current_thread())
        if name == failing:
            raise KeyError(name)

    def outer(job):
        step(job.value)
        try:
            yield
        finally:
            step(")")

    @contextmanager
    def inner(_):
        step("<")
        yield
        step(">")

    async def inner_async(job):
        with inner(job):
            yield

    function = as_kind(lambda _: step("j"), is_async)
    hooks = [loaded(hook, function) for hook in (outer, inner_async if is_async else inner)]
    async with running(function, time_limit_ms, hooks) as jobs:
        with pytest.raises(KeyError) if failing else nullcontext():
            await (await start(jobs, "("))
        assert jobs.counts.outcomes["failed" if failing else "completed"] == 1
    assert "".join(steps) == expected and len(places) == 1


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_hook_can_suppress_a_failure_and_a_wrong_hook_is_a_usage_error(is_async):
    async with running(as_kind(lambda _: 1 / 0, is_async), hooks=[lambda job: job.value]) as jobs:
        await (await start(jobs, suppress(ZeroDivisionError)))
        with pytest.raises(InvalidRequest, match="returned a NoneType") as caught:
            await (await start(jobs))
        assert is_misuse(caught.value) and not jobs.counts.outcomes["failed"]


async def test_a_job_that_blocks_the_loop_is_interrupted_inside_its_hooks():
    async def block(_):
        age(jobs)
        jobs.interrupt(sys._getframe())

    async with running(block, hooks=[nullcontext]) as jobs:
        with pytest.raises(TimeLimitExceeded):
            await (await start(jobs))


def test_a_hook_that_cannot_work_is_refused_at_startup():
    def without_job():
        yield

    async def without_yield(_): ...

    async def awaiting(_):
        yield

    for hook in (without_job, contextmanager(without_job), without_yield, awaiting, asynccontextmanager(awaiting)):
        with pytest.raises(InvalidConfig, match="shop:hook"):
            loaded(hook, print)
