"""The examples run as they are printed."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from e2e_support import ROOT

from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


def run(command: list[str], directory: Path, *, timeout_s: float) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=timeout_s, check=False)


def test_python_example_writes_and_reads(cluster: SyncCluster) -> None:
    finished = run([sys.executable, "-m", "examples.produce_consume", cluster.bootstrap], ROOT, timeout_s=50)

    assert finished.returncode == 0, finished.stderr
    assert finished.stdout.count("wrote example-orders-") == 10
    assert finished.stdout.count('{"id": ') == 10


def test_traces_example_has_one_trace_per_order(cluster: SyncCluster) -> None:
    finished = run([sys.executable, "-m", "examples.traces", cluster.bootstrap], ROOT, timeout_s=50)

    assert finished.returncode == 0, finished.stderr
    lines = [line for line in finished.stdout.splitlines() if "  parent " in line]
    traces = [line.split()[0] for line in lines]
    assert len(traces) == 12 and {traces.count(trace) for trace in traces} == {4}
    assert sum("process example-traced-orders" in line for line in lines) == 3


def test_totals_example_is_right_although_its_work_fails_twice(cluster: SyncCluster) -> None:
    finished = run([sys.executable, "-m", "examples.running_totals", cluster.bootstrap], ROOT, timeout_s=100)

    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert finished.stdout.count("simulated crash; restarting") == 2
    assert "customer-4: 100300, expected 100300" in finished.stdout


def test_testing_example_survives_its_kill() -> None:
    finished = run([sys.executable, "-m", "examples.survive_a_kill"], ROOT, timeout_s=50)

    assert finished.returncode == 0, finished.stderr
    assert "after the kill" in finished.stdout


def test_demo_with_few_rows_loses_nothing() -> None:
    finished = run([sys.executable, "-m", "examples.flights_demo", "--rows", "20000"], ROOT, timeout_s=100)

    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert "lost=0 duplicated=0 out_of_order=0" in finished.stdout
    assert "rows sent 20,000   acked 20,000" in finished.stdout


@pytest.mark.long
def test_group_of_three_processes_survives_the_kill_of_a_member_and_of_its_coordinator() -> None:
    finished = run([sys.executable, "-m", "examples.flights_group", "--rows", "8000"], ROOT, timeout_s=200)

    assert finished.returncode == 0, finished.stdout + finished.stderr
    told = finished.stdout
    assert "lost=0" in told
    assert "offsets_that_went_back=0" in told
    assert "not_committed=0" in told
    assert "group delays: stable, 2 members" in told
    assert told.count(" joined ") >= 3
    assert "lost its connection and sent no heartbeat for 500 ms" in told


@pytest.mark.long
def test_workers_finish_every_job_although_work_fails_and_a_worker_and_a_broker_die() -> None:
    finished = run([sys.executable, "-m", "examples.flights_queue", "--rows", "8000"], ROOT, timeout_s=200)

    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert "lost=0 left=0" in finished.stdout
    tried_again = int(finished.stdout.rpartition("tried_again=")[2])
    assert tried_again >= 40, "as many as have failed on purpose"
