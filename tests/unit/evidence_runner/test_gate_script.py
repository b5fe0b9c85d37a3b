"""`scripts/test` itself, in a checkout whose tests are a few small files."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


def write_program(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.fixture
def checkout(tmp_path):
    write_program(tmp_path / "scripts/bootstrap", "")
    shutil.copy(ROOT / "scripts/test", tmp_path / "scripts/test")
    return tmp_path


def run_medium(checkout, shell="sh"):
    return subprocess.run([shell, checkout / "scripts/test", "--medium"], capture_output=True, text=True, check=False)


def test_every_folder_runs_once_except_those_of_the_campaign(checkout):
    in_gate = ["brand_new", "e2e", "integration", "simulation", "unit"]
    for folder in (*in_gate, "differential", "kubelet"):
        (checkout / "tests" / folder).mkdir(parents=True)
        (checkout / "tests" / folder / f"test_{folder}.py").write_text("def test_it(): ...\n")
    keep_paths = 'for word; do case $word in tests* | --ignore=*) paths="$paths $word" ;; esac; done'
    collect = f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 '{sys.executable}' -m pytest -q --collect-only $paths"
    write_program(checkout / ".venv/bin/pytest", f"{keep_paths}\n{collect}")

    result = run_medium(checkout)

    assert "scripts/test --medium passed" in result.stderr
    assert sorted(line.split("/")[1] for line in result.stdout.splitlines() if "::" in line) == in_gate


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("ending", ["exit 1", "kill -TERM $PPID"])
def test_a_run_that_fails_or_is_killed_does_not_report_a_pass(checkout, shell, ending):
    write_program(checkout / ".venv/bin/pytest", ending)

    result = run_medium(checkout, shell)

    assert result.returncode != 0
    assert "passed" not in result.stderr
