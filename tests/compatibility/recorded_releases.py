"""The releases that `scripts/record-release` has recorded."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, NamedTuple


class Release(NamedTuple):
    version: str
    feature_level: int
    folder: Path

    @property
    def commit(self) -> str:
        return self.folder.name

    def read(self, name: str) -> Any:
        return json.loads((self.folder / name).read_text(encoding="utf-8"))

    def __str__(self) -> str:
        return self.version


def version_numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


RELEASES = sorted(
    (
        Release(**json.loads((folder / "release.json").read_text(encoding="utf-8")), folder=folder)
        for folder in (Path(__file__).parent / "released").iterdir()
    ),
    key=lambda release: version_numbers(release.version),
)
"""Oldest first."""
