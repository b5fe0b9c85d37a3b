"""Checks for the few features that need a newer library than the package's ranges require."""

from __future__ import annotations

import re
from importlib import metadata

from logcluster.model.errors import InvalidConfig


def require_release(what: str, package: str, oldest: str) -> None:
    """Raise `InvalidConfig` unless this release of a package, or a later one, is installed."""
    try:
        installed = metadata.version(package)
    except metadata.PackageNotFoundError:
        installed = "none"
    if _numbers(installed) < _numbers(oldest):
        raise InvalidConfig(
            f"{what} requires {package} {oldest} or later, but {installed} is installed",
            hint=f"run `pip install 'logcluster[server]' '{package}>={oldest}'`, if necessary in another environment",
        )


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
