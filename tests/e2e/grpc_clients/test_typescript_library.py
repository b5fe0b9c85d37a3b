"""Runs the formatter and the unit tests of the TypeScript library, which its build has type-checked."""

import os
import subprocess
from pathlib import Path

import pytest
from grpc_programs import packaged

pytestmark = [pytest.mark.medium, pytest.mark.timeout(600)]
VECTORS = Path(__file__).parents[3] / "clients/testdata/vectors.json"


def test_the_library_is_formatted_and_passes_its_unit_tests():
    folder = packaged("typescript") / "clients/typescript"
    environment = os.environ | {"LOGCLUSTER_VECTORS": str(VECTORS)}
    done = subprocess.run(
        ["npm", "test"], cwd=folder, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
