"""Which interpreter `scripts/bootstrap` builds `.venv` with. The interpreters are stand-ins that install nothing."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
FILES = ("scripts/bootstrap", ".python-version", "pyproject.toml", "requirements/dev.txt", "requirements/demo.txt")
INTERPRETER = """#!/bin/sh
case $* in
  *base_prefix*) echo {name} ;;
  *version_info*) exit {status} ;;
  "-m venv .venv") mkdir -p .venv/bin && cp "$0" .venv/bin/python ;;
esac
"""


@pytest.fixture
def checkout(tmp_path):
    for name in FILES:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "bin").mkdir()
    for name in ("python3", "python3.14"):
        install(tmp_path, name)
    return tmp_path


def install(checkout, name, *, is_suitable=True):
    (checkout / "bin" / name).write_text(INTERPRETER.format(name=name, status=int(not is_suitable)))
    (checkout / "bin" / name).chmod(0o755)


def bootstrap(checkout, python=""):
    """Returns the name of the interpreter in `.venv`."""
    environment = os.environ | {"PATH": f"{checkout / 'bin'}:{os.environ['PATH']}", "PYTHON": python}
    subprocess.run([checkout / "scripts/bootstrap"], env=environment, check=True, capture_output=True)
    return subprocess.check_output([checkout / ".venv/bin/python", "base_prefix"], text=True).strip()


@pytest.mark.parametrize(("is_suitable", "expected"), [(True, "python3"), (False, "python3.14")])
def test_python3_is_preferred_if_it_has_the_right_version(checkout, is_suitable, expected):
    install(checkout, "python3", is_suitable=is_suitable)
    assert bootstrap(checkout) == expected


def test_only_a_selected_interpreter_replaces_that_of_an_environment(checkout):
    assert bootstrap(checkout, "python3.14") == bootstrap(checkout) == "python3.14"
    assert bootstrap(checkout, "python3") == "python3"
    (checkout / ".venv/kept").touch()
    assert bootstrap(checkout, "python3") == "python3"
    assert (checkout / ".venv/kept").exists()


def test_no_other_interpreter_stands_in_for_a_selected_one(checkout):
    install(checkout, "python3.15", is_suitable=False)
    with pytest.raises(subprocess.CalledProcessError) as caught:
        bootstrap(checkout, "python3.15")
    assert b"install python3.14" in caught.value.stderr
    assert not (checkout / ".venv").exists()
