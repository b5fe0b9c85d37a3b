"""Worker processes: every job comes back exactly once, whatever becomes of the worker that had it."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from logcluster_sim.campaign import CampaignFailed, Job, JobList, Outcome, WorkerPool

pytestmark = pytest.mark.medium

FAKE_WORKER = """
import asyncio, itertools, os, signal, threading, time
from logcluster_sim.crash_points.branching import Branches
from logcluster_sim.worker import serve

def work(duration_s):
    end = time.monotonic() + duration_s
    while time.monotonic() < end:
        pass

async def branch():
    branches = Branches()
    if branches.fork() is None:
        work(3)
        branches.finish({})

def run(job):
    seed, how = job["seed"], job["options"].get("how", {}).get(str(job["seed"]), "passes")
    print("noise on standard output of", seed)
    if how == "dies":
        os.write(2, b"last words of %d\\n" % seed)
        os._exit(7)
    if how == "stops":
        os.kill(os.getpid(), signal.SIGSTOP)
    if how == "hangs":
        while True:
            pass
    if how == "hangs in C":
        sum(itertools.repeat(0))
    if how == "deadlocks":
        threading.Event().wait()
    if how == "waits":
        time.sleep(1)
    if how == "works":
        work(3)
    if how == "forks":
        asyncio.run(branch())
    if how == "burns":
        end = time.process_time() + 0.2
        while time.process_time() < end:
            pass
    if how == "raises":
        raise RuntimeError(f"seed {seed} broke")
    findings = [{"name": how, "detail": "d", "at_ms": 5, "source": "history"}] if how != "passes" else []
    return {
        "kind": job["kind"], "seed": seed, "options": job["options"], "derived": [],
        "findings": findings, "trace_hash": f"{seed:x}", "virtual_ms": 8000,
        "wall_ms": 10, "event_count": 3, "probes": {"p": 1}, "statistics": {"pid": os.getpid()}, "plan": job["plan"],
        "plan_lines": [],
    }

serve(run)
"""


@pytest.fixture
def worker(tmp_path: Path) -> list[str]:
    script = tmp_path / "fake_worker.py"
    script.write_text(FAKE_WORKER)
    return [sys.executable, str(script)]


def run_all(worker: list[str], jobs: list[Job], *, workers: int = 2, **options: int) -> list[Outcome]:
    source = JobList(jobs)
    with WorkerPool(workers, command=worker, **options) as pool:
        pool.run(source)
    return source.outcomes


def seeds(numbers: range, **how: str) -> list[Job]:
    return [Job(seed=seed, options={"how": {name[1:]: value for name, value in how.items()}}) for seed in numbers]


def test_every_seed_comes_back_once_and_two_workers_share_them(worker: list[str]) -> None:
    reports = [outcome.report() for outcome in run_all(worker, seeds(range(1, 41)))]

    assert sorted(report.seed for report in reports) == list(range(1, 41))
    assert all(report.passed and report.trace_hash == f"{report.seed:x}" for report in reports)
    assert len({report.statistics["pid"] for report in reports}) <= 2


def test_findings_arrive_with_the_seed_that_has_them(worker: list[str]) -> None:
    reports = [outcome.report() for outcome in run_all(worker, seeds(range(1, 6), _3="lost-write"))]

    assert {report.seed: report.finding_names for report in reports if not report.passed} == {3: ["lost-write"]}


def test_worker_that_dies_is_a_crash_of_its_seed_and_the_others_go_on(worker: list[str]) -> None:
    reports = {outcome.job.seed: outcome.report() for outcome in run_all(worker, seeds(range(1, 9), _4="dies"))}

    assert len(reports) == 8
    assert [seed for seed, report in reports.items() if not report.passed] == [4]
    (problem,) = reports[4].findings
    assert (problem.name, problem.source) == ("crash", "crash")
    assert "exited with code 7" in problem.detail
    assert "last words of 4" in problem.detail


@pytest.mark.parametrize("how", ["hangs", "hangs in C"])
def test_worker_that_uses_up_its_cpu_time_is_ended_and_says_where_it_was(worker: list[str], how: str) -> None:
    (outcome,) = run_all(worker, seeds(range(1, 2), _1=how), cpu_ms_max=200)

    (problem,) = outcome.report().findings
    assert problem.name == "crash"
    assert "no result within 0.2 s of CPU time" in problem.detail
    assert "fake_worker.py" in problem.detail, "the stack of the loop"


def test_time_without_a_processor_does_not_count(worker: list[str]) -> None:
    (outcome,) = run_all(worker, seeds(range(1, 2), _1="waits"), cpu_ms_max=500)

    assert outcome.trouble == ""
    assert outcome.wall_ms > 500


def test_each_job_has_the_whole_cpu_time(worker: list[str]) -> None:
    jobs = seeds(range(1, 4), _1="burns", _2="burns", _3="burns")

    assert [outcome.trouble for outcome in run_all(worker, jobs, workers=1, cpu_ms_max=500)] == ["", "", ""]


def test_worker_that_blocks_is_ended_and_says_where_it_was(worker: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster_sim.campaign.GRACE_MS", 60_000)  # It ends by itself, however slow the machine is.
    (outcome,) = run_all(worker, seeds(range(1, 2), _1="deadlocks"), stall_ms_max=1_000)

    assert "no progress for 1 s" in outcome.trouble
    assert "fake_worker.py" in outcome.trouble, "the stack of the wait"


@pytest.mark.parametrize("how", ["works", "forks"])
def test_job_that_makes_progress_outlasts_the_stall_limit(
    worker: list[str], monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr("logcluster_sim.campaign.GRACE_MS", 0)
    monkeypatch.setattr("logcluster_sim.campaign.TICK_MS", 20)
    (outcome,) = run_all(worker, seeds(range(1, 2), _1=how), stall_ms_max=2_000)

    assert outcome.trouble == ""
    assert outcome.wall_ms > 2_000


def test_worker_that_stands_still_is_killed_from_outside(worker: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster_sim.campaign.GRACE_MS", 0)
    monkeypatch.setattr("logcluster_sim.campaign.TICK_MS", 20)
    (outcome,) = run_all(worker, seeds(range(1, 2), _1="stops"), stall_ms_max=300)

    assert "no progress for 0.3 s" in outcome.report().findings[0].detail


def test_the_time_of_a_job_begins_when_its_worker_has_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster_sim.campaign.GRACE_MS", 0)
    script = tmp_path / "slow_start.py"
    script.write_text("import time\ntime.sleep(3)\n" + FAKE_WORKER)

    (outcome,) = run_all([sys.executable, str(script)], seeds(range(1, 2)), stall_ms_max=2_500)

    assert outcome.report().passed


def test_exception_is_a_crash_with_its_traceback_and_the_worker_goes_on(worker: list[str]) -> None:
    outcomes = run_all(worker, seeds(range(1, 4), _2="raises"), workers=1)
    reports = {outcome.job.seed: outcome.report() for outcome in outcomes}

    assert "RuntimeError: seed 2 broke" in reports[2].findings[0].detail
    assert reports[1].statistics["pid"] == reports[3].statistics["pid"]


def test_worker_is_replaced_after_its_share_of_jobs(worker: list[str]) -> None:
    source = JobList(seeds(range(1, 8)))
    with WorkerPool(1, command=worker, jobs_per_worker=3) as pool:
        pool.run(source)
        started = pool.started

    assert started == 3
    assert len({outcome.report().statistics["pid"] for outcome in source.outcomes}) == 3


@pytest.mark.parametrize(("keeps_going", "expected"), [(False, 3), (True, 30)])
def test_stops_after_the_first_failure_unless_told_to_keep_going(
    worker: list[str], keeps_going: bool, expected: int
) -> None:
    is_bad: Callable[[Outcome], bool] = lambda outcome: not keeps_going and not outcome.report().passed  # noqa: E731
    source = JobList(seeds(range(1, 31), _3="unseen"), is_bad=is_bad)
    with WorkerPool(1, command=worker) as pool:
        pool.run(source)

    assert len(source.outcomes) == expected


def test_worker_that_cannot_start_is_an_error_that_shows_why() -> None:
    command = [sys.executable, "-c", "raise SystemExit('no module named world')"]

    with WorkerPool(1, command=command) as pool, pytest.raises(CampaignFailed, match="no module named world"):
        pool.run(JobList(seeds(range(1, 5))))


def test_interrupt_ends_the_workers_and_keeps_what_was_done(worker: list[str]) -> None:
    def interrupt(outcome: Outcome) -> None:
        if outcome.job.seed == 2:
            raise KeyboardInterrupt

    source = JobList(seeds(range(1, 100), _3="hangs"), on_each=interrupt)
    with pytest.raises(KeyboardInterrupt), WorkerPool(2, command=worker) as pool:
        try:
            pool.run(source)
        finally:
            pids = pool.process_ids

    assert len(pids) == 2
    assert 2 in {outcome.job.seed for outcome in source.outcomes}
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@pytest.mark.parametrize(("from_sources", "said"), [(True, "pure: 1"), (False, "pure: None")])
def test_workers_that_change_functions_run_the_sources(
    monkeypatch: pytest.MonkeyPatch, from_sources: bool, said: str
) -> None:
    monkeypatch.delenv("LOGCLUSTER_PURE", raising=False)
    command = [sys.executable, "-c", "import os, sys; sys.exit(f'pure: {os.environ.get(\"LOGCLUSTER_PURE\")}')"]
    with WorkerPool(1, command=command, from_sources=from_sources) as pool, pytest.raises(CampaignFailed, match=said):
        pool.run_one(Job(seed=1))
