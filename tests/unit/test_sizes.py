"""Every test has exactly one size and one shard, so that none is left out."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
PLANTED = """
import pytest
def test_plain(): pass
@pytest.mark.small
def test_small(): pass
@pytest.mark.medium
@pytest.mark.parametrize("case", [pytest.param(0, id="medium"), pytest.param(1, id="long", marks=pytest.mark.long)])
def test_cases(case): pass
"""


@pytest.fixture(scope="module")
def collect(tmp_path_factory: pytest.TempPathFactory):
    root = tmp_path_factory.mktemp("sizes")
    shutil.copy(TESTS / "sizes.py", root)
    (root / "e2e").mkdir()
    (root / "e2e/test_real.py").write_text(PLANTED)
    (root / "test_unit.py").write_text(PLANTED)

    def collect(*options: str) -> list[str]:
        command = [sys.executable, "-m", "pytest", "-p", "sizes", "--collect-only", "-q", "-Wignore", *options]
        environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(root)}
        done = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=True)
        return sorted(line.replace(".py::test_", ":") for line in done.stdout.splitlines() if "::" in line)

    return collect


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        ("small", ["e2e/test_real:small", "test_unit:plain", "test_unit:small"]),
        ("medium", ["e2e/test_real:cases[medium]", "e2e/test_real:plain", "test_unit:cases[medium]"]),
        ("long", ["e2e/test_real:cases[long]", "test_unit:cases[long]"]),
    ],
)
def test_a_test_has_the_size_of_its_mark_or_else_of_its_folder(collect, size: str, expected: list[str]) -> None:
    assert collect("--size", size) == expected


def test_the_shards_divide_the_tests(collect) -> None:
    first, second = collect("--shard", "1/2"), collect("--shard", "2/2")
    assert first and second and sorted(first + second) == collect()
