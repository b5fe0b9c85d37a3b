"""Runs many jobs in worker processes, and handles workers that crash or hang.

Invariants: unless the campaign is interrupted, every dispatched job produces exactly one `Outcome`, even if its worker
crashed or hung (see `trouble`). No worker outlives the pool. A worker is replaced after `jobs_per_worker` jobs, which
bounds what runs can leak. A result depends only on the seed, not on the worker or on the jobs that ran before. Nothing
in this module is simulated.
"""

from __future__ import annotations

import itertools
import json
import os
import selectors
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Any, Final, Protocol

import logcluster
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import perf_counter_ns
from logcluster_sim.report import CLUSTER_KIND, SeedReport, crashed, result_from_json
from logcluster_sim.watchdog import CPU_EXIT_CODE, STALL_MARK, kill_group

CPU_MS_MAX: Final = 120_000
STALL_MS_MAX: Final = 120_000
JOBS_PER_WORKER: Final = 200
GRACE_MS: Final = 10_000
"""How long after its stall limit a worker may take to end itself, before it is killed."""
START_MS_MAX: Final = 300_000
"""For an interpreter and its imports, on a machine that has much else to do."""
EXIT_MS_MAX: Final = 5_000
"""How long a worker that closed its output may take to be gone."""
TICK_MS: Final = 500
STDERR_TAIL_BYTES: Final = 16 * 1024
STDERR_TAIL_LINES: Final = 110
"""A stack has up to 100 frames, and begins with the innermost."""


class CampaignFailed(LogClusterError):
    """The workers could not start, so no seed was tested."""

    definite = True


@dataclass(frozen=True, slots=True)
class Job:
    """A run for a worker to execute.

    Args:
        kind: "cluster", "raft", "replication", "scenario", "crash-points" or "lasting". It selects the function.
        seed: the seed; 0 for a scenario.
        name: the name of the scenario, script or case.
        options: keyword arguments of `run.RunOptions` other than seed and plan.
        plan: the plan as JSON, or None to derive it from the seed.
        with_timeline: keep the timeline even if the run passes.
        history_directory: where to write the history of a failure, or None to discard it.
    """

    kind: str = CLUSTER_KIND
    seed: int = 0
    name: str = ""
    options: Mapping[str, Any] = field(default_factory=dict)
    plan: Any = None
    with_timeline: bool = False
    history_directory: str | None = None


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a job. `value` is the worker's response; if there is none, `trouble` explains why."""

    job: Job
    value: Mapping[str, Any] | None
    trouble: str
    wall_ms: int

    def report(self) -> SeedReport:
        """The outcome of a seed as a report; trouble is a finding like any other."""
        job = self.job
        if self.value is None:
            return crashed(kind=job.kind, seed=job.seed, detail=self.trouble, wall_ms=self.wall_ms, options=job.options)
        report = result_from_json(self.value)
        return report if report.wall_ms else replace(report, wall_ms=self.wall_ms)


class JobSource(Protocol):
    """Supplies jobs for as long as more are needed, which may depend on earlier outcomes."""

    def next_job(self) -> Job | None:
        """The next one; None when there is none now. Asked again after each outcome."""
        ...

    def on_outcome(self, outcome: Outcome) -> None:
        """A job of this source ended."""
        ...


class JobList:
    """A job source for a fixed list. It stops after the first bad outcome unless configured to keep going.

    Args:
        is_bad: returns whether an outcome is a reason to stop.
        on_each: called with every outcome.
    """

    def __init__(
        self,
        jobs: Iterable[Job],
        *,
        is_bad: Callable[[Outcome], bool] = lambda _: False,
        on_each: Callable[[Outcome], object] = lambda _: None,
    ) -> None:
        self._jobs = iter(jobs)
        self._is_bad = is_bad
        self._on_each = on_each
        self._is_stopped = False
        self.outcomes: list[Outcome] = []

    def next_job(self) -> Job | None:
        return None if self._is_stopped else next(self._jobs, None)

    def on_outcome(self, outcome: Outcome) -> None:
        self.outcomes.append(outcome)
        self._is_stopped = self._is_stopped or self._is_bad(outcome)
        self._on_each(outcome)


def processors() -> int:
    """How many processors this process may use."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def worker_command() -> list[str]:
    """How a worker is started; tests put a worker of their own here."""
    return [sys.executable, "-P", "-m", "logcluster_sim.worker"]


class WorkerPool:
    """Runs jobs in up to `workers` processes. Leaving the context manager stops all of them.

    Args:
        cpu_ms_max: the CPU time limit of a job, without the processes that it forks.
        stall_ms_max: the wall time for which a job may make no progress; see `watchdog`.
        jobs_per_worker: the number of jobs after which a worker is replaced.
        from_sources: whether workers run the Python sources even in a compiled build. Ablations need this, because
            compiled functions cannot be edited.
    """

    def __init__(
        self,
        workers: int,
        *,
        command: Sequence[str] | None = None,
        cpu_ms_max: int = CPU_MS_MAX,
        stall_ms_max: int = STALL_MS_MAX,
        jobs_per_worker: int = JOBS_PER_WORKER,
        from_sources: bool = False,
    ) -> None:
        self._workers_max = workers
        self._command = list(command or worker_command())
        self._cpu_ms_max = cpu_ms_max
        self._stall_ms_max = stall_ms_max
        self._jobs_per_worker = jobs_per_worker
        self._environment = {"LOGCLUSTER_PURE": "1"} if from_sources else {}
        self._selector = selectors.DefaultSelector()
        self._workers: list[_Worker] = []
        self.started = 0
        """Worker processes so far."""

    def __enter__(self) -> WorkerPool:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in list(self._workers):
            self._remove(worker)
        self._selector.close()

    @property
    def process_ids(self) -> list[int]:
        """Of the workers that live."""
        return [worker.process_id for worker in self._workers]

    def run(self, source: JobSource, *, on_tick: Callable[[], object] = lambda: None) -> None:
        """Run jobs until the source has none left and all have ended.

        Args:
            on_tick: called at least twice a second, for progress.

        Raises:
            CampaignFailed: a worker ended before it was ready.
        """
        while self._hand_out(source):
            for key, _ in self._selector.select(TICK_MS / 1000):
                worker: _Worker = key.data
                outcome = self._read(worker)
                if outcome is not None:
                    source.on_outcome(outcome)
            for worker, job in [(worker, worker.job) for worker in self._workers if worker.is_late()]:
                if job is not None:
                    source.on_outcome(self._ended(worker, job))
            on_tick()

    def run_one(self, job: Job) -> Outcome:
        """Run a single job."""
        jobs = JobList([job])
        self.run(jobs)
        return jobs.outcomes[0]

    def _hand_out(self, source: JobSource) -> bool:
        """Give each idle worker a job, starting workers up to the bound; False when nothing runs."""
        idle = [worker for worker in self._workers if worker.job is None]
        busy = len(self._workers) - len(idle)
        while busy < self._workers_max:
            job = source.next_job()
            if job is None:
                break
            worker = idle.pop() if idle else self._start()
            worker.give(job, cpu_ms_max=self._cpu_ms_max, stall_ms_max=self._stall_ms_max)
            busy += 1
        return busy > 0

    def _start(self) -> _Worker:
        worker = _Worker(self._command, self._environment)
        self._workers.append(worker)
        self._selector.register(worker.answers, selectors.EVENT_READ, worker)
        self.started += 1
        return worker

    def _remove(self, worker: _Worker) -> None:
        self._workers.remove(worker)
        self._selector.unregister(worker.answers)
        worker.end()

    def _read(self, worker: _Worker) -> Outcome | None:
        """What a readable worker has to say: an outcome, or nothing complete yet."""
        messages, is_open = worker.read()
        outcome = None
        for message in messages:
            if message.get("ready"):
                worker.started()
            else:
                outcome = worker.take(message)
        if not is_open and worker.job is not None:
            return self._ended(worker, worker.job)
        if not is_open or worker.jobs_done >= self._jobs_per_worker:
            self._remove(worker)
        return outcome

    def _ended(self, worker: _Worker, job: Job) -> Outcome:
        """The worker died or hung in the middle of a job: the job's outcome.

        Raises:
            CampaignFailed: it died before it was ready.
        """
        wall_ms, is_late = worker.job_ms(), worker.is_late()
        self._remove(worker)
        said = worker.last_words or "(no output)"
        if not worker.is_ready:
            raise CampaignFailed(f"a simulator worker did not start:\n{said}")
        if worker.exit_code == CPU_EXIT_CODE:
            trouble = f"no result within {self._cpu_ms_max / 1000:g} s of CPU time; the worker's stack was:\n{said}"
        elif is_late or STALL_MARK in said:
            trouble = f"no progress for {self._stall_ms_max / 1000:g} s; the worker's stack was:\n{said}"
        else:
            trouble = f"the worker exited with code {worker.exit_code}:\n{said}"
        return Outcome(job, None, trouble, wall_ms)


class _Worker:
    """A worker process. `answers` becomes readable when it writes a response or exits."""

    _ids: Iterator[int] = itertools.count(1)

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        package_root = str(Path(logcluster.__file__).resolve().parent.parent)
        path = os.pathsep.join(filter(None, [package_root, os.environ.get("PYTHONPATH", "")]))
        self._stderr: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115  (end() closes it)
        # A process group of its own: Ctrl-C is for the campaign, which then ends its workers.
        self._process = subprocess.Popen(
            command,
            env={**os.environ, "PYTHONPATH": path, **environment},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._stderr,
            process_group=0,
        )
        self.answers = _pipe(self._process.stdout)
        os.set_blocking(self.answers.fileno(), False)
        self._unread = b""
        self.job: Job | None = None
        self._job_id = 0
        self._given_ns = self._heard_ns = perf_counter_ns()
        self._stall_ms_max = STALL_MS_MAX
        self._is_open = True
        self.jobs_done = 0
        self.is_ready = False
        self.last_words = ""
        """The end of what it wrote to standard error; known when it has ended."""

    def give(self, job: Job, *, cpu_ms_max: int, stall_ms_max: int) -> None:
        """Send a job to the idle worker; a worker that has died is noticed when its answer is read."""
        self.job = job
        self._job_id = next(self._ids)
        self._stall_ms_max = stall_ms_max
        self._given_ns = self._heard_ns = perf_counter_ns()
        # Parent and child share the file's position: what earlier jobs said is dropped, so the file stays small.
        self._stderr.seek(0)
        self._stderr.truncate()
        message = {
            "id": self._job_id,
            "kind": job.kind,
            "seed": job.seed,
            "name": job.name,
            "options": dict(job.options),
            "plan": job.plan,
            "timeline": job.with_timeline,
            "history_directory": job.history_directory,
            "cpu_ms_max": cpu_ms_max,
            "stall_ms_max": stall_ms_max,
        }
        with suppress(BrokenPipeError):
            stdin = _pipe(self._process.stdin)
            stdin.write(json.dumps(message).encode() + b"\n")
            stdin.flush()

    def read(self) -> tuple[list[dict[str, Any]], bool]:
        """Complete messages, and whether there can be more."""
        try:
            while chunk := os.read(self.answers.fileno(), 1 << 20):
                self._unread += chunk
                self._heard_ns = perf_counter_ns()
            self._is_open = False
        except BlockingIOError:
            pass
        lines = self._unread.split(b"\n")
        self._unread = lines.pop()
        return [json.loads(line) for line in lines if line], self._is_open

    def take(self, message: Mapping[str, Any]) -> Outcome | None:
        """The outcome that a message stands for; the worker is idle afterwards."""
        job = self.job
        if job is None or message["id"] != self._job_id:
            return None
        self.job = None
        self.jobs_done += 1
        return Outcome(job, message.get("value"), message.get("error", ""), message["wall_ms"])

    def started(self) -> None:
        """It can work: the time of the job that it already has begins now."""
        self.is_ready = True
        self._given_ns = perf_counter_ns()

    def job_ms(self) -> int:
        return (perf_counter_ns() - self._given_ns) // 1_000_000

    def is_late(self) -> bool:
        """It should have ended itself long ago."""
        limit_ms = self._stall_ms_max + GRACE_MS if self.is_ready else START_MS_MAX
        return self.job is not None and (perf_counter_ns() - self._heard_ns) // 1_000_000 > limit_ms

    @property
    def process_id(self) -> int:
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        return self._process.returncode

    def end(self) -> None:
        """End the process, at once unless it is ending by itself."""
        with suppress(BrokenPipeError):
            _pipe(self._process.stdin).close()
        if not self._is_open:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(EXIT_MS_MAX / 1000)
        kill_group(self._process.pid)
        self._process.wait()
        self.answers.close()
        self._stderr.seek(max(0, self._stderr.seek(0, os.SEEK_END) - STDERR_TAIL_BYTES))
        text = self._stderr.read().decode(errors="replace")
        self.last_words = "\n".join(text.splitlines()[-STDERR_TAIL_LINES:])
        self._stderr.close()


def _pipe(stream: IO[bytes] | None) -> IO[bytes]:
    if stream is None:
        raise CampaignFailed("a worker was started without its pipes")
    return stream
