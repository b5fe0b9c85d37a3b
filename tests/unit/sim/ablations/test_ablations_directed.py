"""Every ablation in `tests/directed_ablations.toml` fits the product, and makes its test fail."""

import subprocess
import sys

import pytest
from directed_ablations import ABLATIONS, AREAS, TESTS

from logcluster.sim import ablations
from logcluster.sim.scenarios import SCENARIOS


@pytest.mark.parametrize("ablation", ABLATIONS, ids=lambda one: one.name)
def test_the_code_and_the_test_exist(ablation):
    assert ablation.edits or ablation.stubs
    with ablation.applied():
        assert f"def {ablation.test}(" in (TESTS / ablation.file).read_text(encoding="utf-8")


def test_names_are_unique():
    taken = {*ablations.ABLATIONS, *ablations.DORMANT, *(one.ablation for one in SCENARIOS.values()), *AREAS}
    assert len({one.name for one in ABLATIONS} - taken) == len(ABLATIONS)


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (AssertionError(), True),
        (pytest.fail.Exception("DID NOT RAISE"), True),
        (pytest.fail.Exception("Timeout"), False),
        (NameError(), False),
    ],
)
def test_only_a_failed_check_catches_an_ablation(error, counts):
    with pytest.raises(type(error)) as failure:
        raise error
    assert ABLATIONS[0]._replace(raises="").is_caught_by(failure) == counts


@pytest.mark.medium
@pytest.mark.parametrize("area", AREAS)
def test_every_ablation_is_caught(area):
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "directed_ablations", f"--ablate={area}"]
    result = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
