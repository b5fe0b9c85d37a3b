"""Every test that is marked `fails_without` fails when its safeguard is disabled."""

import subprocess
import sys

import pytest
from directed_ablations import TESTS, directed_ablations, shows_damage

FOLDERS = sorted({path.parent for path in directed_ablations().values()})


@pytest.mark.parametrize(
    ("error", "raises", "counts"),
    [
        (AssertionError(), "", True),
        (pytest.fail.Exception("DID NOT RAISE"), "", True),
        (pytest.fail.Exception("Timeout"), "", False),
        (NameError(), "", False),
        (TimeoutError("no record"), "no record", True),
        (AssertionError(), "no record", False),
    ],
)
def test_only_a_failed_check_catches_an_ablation(error, raises, counts):
    with pytest.raises(type(error)) as failure:
        raise error
    assert shows_damage(failure, raises=raises) == counts


@pytest.mark.medium
@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: str(folder.relative_to(TESTS)))
def test_every_ablation_is_caught(folder):
    names = [f"--ablate={name}" for name, path in directed_ablations().items() if path.parent == folder]
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "directed_ablations", *names]
    result = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
