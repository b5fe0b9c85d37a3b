"""Imports modules from source even if compiled versions are installed.

The compiled wheel also contains the sources. With `LOGCLUSTER_PURE=1`, `logcluster/__init__.py` calls `prefer_sources`
before any other import, which selects the pure build without reinstalling. This module must not import from the
package, because that would load compiled modules.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import (
    BYTECODE_SUFFIXES,
    SOURCE_SUFFIXES,
    FileFinder,
    ModuleSpec,
    SourceFileLoader,
    SourcelessFileLoader,
)
from types import ModuleType


class SourceFinder(MetaPathFinder):
    """An import finder that loads only the source files of one package's modules."""

    def __init__(self, package: str) -> None:
        self._prefix = f"{package}."
        self._folders: dict[str, FileFinder] = {}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if path is None or not fullname.startswith(self._prefix):
            return None
        for folder in path:
            if folder not in self._folders:
                loaders = (SourceFileLoader, SOURCE_SUFFIXES), (SourcelessFileLoader, BYTECODE_SUFFIXES)
                self._folders[folder] = FileFinder(folder, *loaders)
            spec = self._folders[folder].find_spec(fullname, target)
            # Folders without an `__init__.py` are left to those who know how to join them.
            if spec is not None and spec.loader is not None:
                return spec
        return None


def prefer_sources(package: str) -> None:
    """Import the modules of `package` from their sources from now on."""
    sys.meta_path.insert(0, SourceFinder(package))
