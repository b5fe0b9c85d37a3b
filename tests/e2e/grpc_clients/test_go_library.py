"""The Go library passes its unit tests, which run against a fake broker in virtual time, and Go's own checks."""

import re
import shutil
import subprocess
import sys

import pytest
from e2e_support import ROOT
from grpc_programs import GO_FLAGS, built

from chaos.foreign.libraries import LIBRARIES
from logcluster.model import errors

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
LIBRARY = ROOT / "clients/go/logcluster"


def run(*command, cwd=LIBRARY):
    built(LIBRARIES["go"])  # skips without Go or its registry
    finished = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stdout + finished.stderr
    return finished.stdout


def test_unit_tests_pass():
    run("go", "test", *GO_FLAGS, "-vet=off", "-timeout=2m", ".", "../registry")


def test_sources_are_formatted():
    assert not run("gofmt", "-l", "clients/go", "tests/e2e/grpc_clients", "examples/orders/go", "bench", cwd=ROOT)


def test_package_version_changes_with_the_sources(tmp_path):
    source = shutil.copytree(LIBRARY.parent, tmp_path / "clients/go")
    package = [sys.executable, source / "package", tmp_path / "proxy"]
    first = subprocess.check_output(package)
    assert subprocess.check_output(package) == first
    (source / "logcluster/codec.go").write_text("package logcluster")
    assert first != subprocess.check_output(package) == next(tmp_path.rglob("list")).read_bytes()


def test_error_names_and_codes_are_those_of_the_broker():
    source = (LIBRARY / "errors.go").read_text()
    types = {constant: getattr(errors, name) for constant, name in re.findall(r'(\w+) +ErrorName = "(\w+)"', source)}
    codes = {constant: int(code) for constant, code in re.findall(r"(Err\w+): (-?\d+)", source)}
    assert codes
    assert codes == {constant: types[constant].code for constant in codes}


@pytest.mark.long
def test_vet_and_the_race_detector_find_nothing():
    run("go", "test", "-race", "-vet=all", "-count=3", ".", "../registry")
