"""Runs the formatter and the unit tests of the TypeScript library, which its build has type-checked."""

import subprocess

import pytest
from grpc_programs import packaged

pytestmark = [pytest.mark.medium, pytest.mark.timeout(600)]


def test_the_library_is_formatted_and_passes_its_unit_tests():
    folder = packaged("typescript") / "clients/typescript"
    done = subprocess.run(["npm", "test"], cwd=folder, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
