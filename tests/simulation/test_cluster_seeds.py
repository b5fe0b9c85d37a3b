"""The share of every test run: whole clusters under seeds, and the same trace in every interpreter.

A failing seed is looked into with `logcluster sim run --seed N --shrink`.
"""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys

import pytest

from logcluster_sim.ablations.profiles import draw_profile_plan
from logcluster_sim.run import Mode, RunOptions, RunResult, run_seed
from logcluster_sim.workload.queueing import QueueActor

SEEDS_FIRST = 1
SEEDS = 30
SEEDS_PER_TEST = 5
DURATION_MS = 5_000
"""Of the phase with faults; campaigns take the 8 s that `sim run` has by default."""
SAMPLE = (2, 3)
PRINT_HASHES = f"""
from logcluster_sim.run import RunOptions, run_seed
for seed in {SAMPLE}:
    print(run_seed(RunOptions(seed=seed)).trace_hash)
"""


def run(seed: int, mode: Mode = "promised", *workloads: str) -> RunResult:
    """A run that has passed."""
    result = run_seed(RunOptions(seed=seed, mode=mode, duration_ms=DURATION_MS, **dict.fromkeys(workloads, True)))
    flags = "".join(f" --{workload}" for workload in workloads)
    again = f"logcluster sim run --mode {mode} --seed {seed} --duration-ms {DURATION_MS}{flags}"
    assert result.passed, f"{again}: {[str(finding) for finding in result.findings]}"
    return result


def firsts(seeds: range) -> list[object]:
    """Seeds from 6 on are long tests."""
    return [first if first < 6 else pytest.param(first, marks=pytest.mark.long) for first in seeds]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", firsts(range(SEEDS_FIRST, SEEDS_FIRST + SEEDS, SEEDS_PER_TEST)))
def test_seeds_pass(first: int) -> None:
    for seed in range(first, first + SEEDS_PER_TEST):
        assert run(seed).statistics["send.ok"] > 0, f"seed {seed} acknowledged nothing"


@pytest.mark.parametrize(
    ("workload", "probes"), [("transactions", "transaction"), ("schedules", "schedule"), ("queues", "queue")]
)
def test_a_seed_passes_with_each_workload_that_has_no_seeds_of_its_own(workload: str, probes: str) -> None:
    result = run(6, "promised", workload)
    assert any(hits for name, hits in result.probes.items() if name.startswith(probes)), "the workload did nothing"


@pytest.mark.medium
def test_a_queue_whose_backlog_stops_shrinking_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_settle(*_arguments) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(QueueActor, "_handle", never_settle)
    result = run_seed(RunOptions(seed=6, duration_ms=1_000, queues=True))
    assert {finding.name for finding in result.findings} == {"queue-stuck"}


@pytest.mark.medium
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", firsts(range(1, 21, 5)))
def test_beyond_the_promises_nothing_wrong_is_served(first: int) -> None:
    for seed in range(first, first + 5):
        run(seed, mode="beyond")


@pytest.mark.medium
@pytest.mark.timeout(600)
def test_full_disks_lose_nothing_and_take_writes_again_when_they_have_room() -> None:
    filled_count = 0
    for seed in range(1, 7):
        rng = random.Random(f"{seed}/plan")
        plan = draw_profile_plan("full-disks", rng, brokers=3, duration_ms=DURATION_MS)
        result = run_seed(RunOptions(seed=seed, plan=plan, duration_ms=DURATION_MS))
        assert result.passed, f"seed {seed}: {[str(finding) for finding in result.findings]}"
        filled_count += result.probes["storage.space.less_room"] > 0
    assert filled_count >= 4, "the faults are to fill disks, but for an unlucky seed"


@pytest.mark.medium
@pytest.mark.timeout(300)
def test_a_seed_has_the_same_trace_in_every_interpreter() -> None:
    traces = [
        subprocess.run(
            [sys.executable, "-c", PRINT_HASHES],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.split()
        for hash_seed in ("1", "271828")
    ]
    assert len(traces[0]) == len(SAMPLE)
    assert traces[0] == traces[1]
    assert len(set(traces[0])) == len(SAMPLE), "different seeds have different traces"
