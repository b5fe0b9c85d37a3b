"""The programs that compare versions of logcluster."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from logcluster.runtime.build import running_build

ROOT = Path(__file__).parents[3]
pytestmark = [pytest.mark.medium, pytest.mark.long]


def run(*arguments: str) -> str:
    return subprocess.check_output([sys.executable, *arguments], cwd=ROOT, text=True)


@pytest.mark.skipif(running_build() != "pure", reason="compiled code has no bytecodes")
def test_counts_repeat_and_cover_only_the_brokers() -> None:
    output = run("bench/calls.py", ".", ".", "--loads=3:sync:5", "--rounds=2", "--functions=10000")
    first, second = output.splitlines()[-2:]
    assert first == second and "| 0 " not in first
    assert "| storage/" in output and "| sim/" not in output and ":build_batch " not in output


@pytest.mark.cluster
@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("go"), reason="needs Linux and Go")
def test_both_versions_are_measured_under_the_spread_load() -> None:
    short = ["--rounds=1", "--warm-up=0.1", "--alone-seconds=1", "--flush-mode=async"]
    (result,) = json.loads(run("bench/versions.py", "--old=.", "--work=spread-100", *short))["results"]
    assert [len(runs) for runs in result["runs"].values()] == [1, 1]
    assert {"per_s", "brokers_us", "p50_ms", "resident_mb"} <= set(result["figures"])
