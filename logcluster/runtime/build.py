"""Detects whether the pure Python build or the compiled build is running.

`LOGCLUSTER_PURE` selects the sources of a compiled build (`runtime.sources`), so the result is determined by
inspection.
"""

from __future__ import annotations

from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec
from typing import Final

PURE: Final = "pure"
COMPILED: Final = "compiled"
ALWAYS_COMPILED: Final = "logcluster.record.header"
"""A module that every compiled build has as such."""


@cache
def running_build() -> str:
    """The build that runs in this process: `pure` or `compiled`."""
    module = find_spec(ALWAYS_COMPILED)
    is_compiled = module is not None and str(module.origin).endswith(tuple(EXTENSION_SUFFIXES))
    return COMPILED if is_compiled else PURE
