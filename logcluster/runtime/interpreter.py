"""Identifies the Python interpreter and whether it was built with optimizations."""

from __future__ import annotations

import platform
import sysconfig
from collections.abc import Mapping
from functools import cache
from typing import Final, NamedTuple

OPTIMISED: Final = "optimised"
PLAIN: Final = "not optimised"
UNKNOWN: Final = "unknown"
"""As on Windows, where Python does not say how it was built."""


class Interpreter(NamedTuple):
    """A description of the Python interpreter, as reported by nodes and the command line."""

    python: str
    """Implementation and version: `CPython 3.13.2`."""
    kind: str
    """`optimised` (built with a profile, PGO), `not optimised` or `unknown`."""

    def __str__(self) -> str:
        return self.python if self.kind == UNKNOWN else f"{self.python}, {self.kind}"


@cache
def running_interpreter() -> Interpreter:
    """The interpreter of this process."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return Interpreter(python, interpreter_kind(sysconfig.get_config_vars()))


def interpreter_kind(variables: Mapping[str, object]) -> str:
    """Whether Python was built with a profile of itself, which makes it a fifth faster.

    Args:
        variables: as `sysconfig.get_config_vars` gives them.
    """
    arguments = str(variables.get("CONFIG_ARGS") or "")
    if not arguments:
        return UNKNOWN
    if "--enable-optimizations" in arguments or "-fprofile" in str(variables.get("PY_CFLAGS_NODIST") or ""):
        return OPTIMISED
    # Debian runs the steps by itself, and then strikes the flag out, so that extensions are not built with it.
    if variables.get("PGO_PROF_GEN_FLAG") and not variables.get("PGO_PROF_USE_FLAG"):
        return OPTIMISED
    return PLAIN
