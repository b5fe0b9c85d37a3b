"""The version has one source, `logcluster.__version__`, and is higher than that of every release; dependency pins."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from compatibility.recorded_releases import RELEASES, version_numbers

import logcluster

ROOT = Path(__file__).resolve().parents[2]
IMAGE_TAG = re.compile(r"(?:logcluster(?:-chaos)?:|newTag: |# logcluster )(\d+\.\d+\.\d+)")


def test_the_version_is_above_every_recorded_release() -> None:
    """Otherwise `pip install --upgrade` installs nothing."""
    versions = [version_numbers(one) for one in (*(release.version for release in RELEASES), logcluster.__version__)]

    assert len(versions) >= 3
    assert versions == sorted(set(versions)), "raise __version__ in logcluster/__init__.py"


def test_the_package_metadata_takes_the_version_from_the_source() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))

    assert "version" in project["project"]["dynamic"]
    assert project["tool"]["hatch"]["version"]["path"] == "logcluster/__init__.py"


def test_deployment_files_and_the_manual_name_this_version() -> None:
    paths = [
        ROOT / "README.md",
        *(ROOT / "docs").glob("*.md"),
        *(ROOT / "docs" / "reference").glob("*.md"),
        *(ROOT / "deploy").rglob("*"),
    ]
    named = {
        (path.relative_to(ROOT).as_posix(), version)
        for path in paths
        if path.is_file()
        for version in IMAGE_TAG.findall(path.read_text(encoding="utf-8", errors="replace"))
    }

    assert len(named) > 5
    assert [found for found in named if found[1] != logcluster.__version__] == []


@pytest.mark.parametrize("name", ["aiokafka", "google-crc32c", "kafka-python", "scramp"])
def test_a_library_whose_private_parts_are_used_is_limited_to_the_tested_minor_version(name: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirements = [*project["dependencies"], *project["optional-dependencies"]["server"]]

    (bounds,) = [one.removeprefix(f"{name}>=") for one in requirements if one.startswith(f"{name}>=")]
    locked = (ROOT / "requirements" / "dev.txt").read_text(encoding="utf-8").partition(f"\n{name}==")[2].split()[0]
    (major, minor, *_), upper = map(version_numbers, (locked, bounds.partition(",<")[2]))

    assert upper == (major, minor + 1)
