"""The tables of docs/reference/errors.md, from the error tree and its mapping to gRPC status codes."""

from __future__ import annotations

import inspect

from logcluster.model.errors import ERRORS_BY_CODE, LogClusterError
from logcluster.wire.status import status_code_of
from scripts.reference import table

_HEADER = ("Error", "Code", "gRPC status", "Retriable", "Definite", "Meaning", "What to do")


def sections() -> dict[str, str]:
    """One section with a heading and a table for each error family."""
    families = [
        family for family in LogClusterError.__subclasses__() if family.__module__.startswith("logcluster.model.")
    ]
    return {"errors": "\n\n".join(map(_family, families))}


def _family(family: type[LogClusterError]) -> str:
    members = [error for error in ERRORS_BY_CODE.values() if issubclass(error, family)]
    members = [error for error in members if error.__module__.startswith("logcluster.model.")]
    rows = map(_row, sorted(members, key=lambda error: error.__name__))
    return f"## {family.__name__}\n\n{inspect.getdoc(family)}\n\n{table(_HEADER, rows)}"


def _row(error: type[LogClusterError]) -> tuple[str, ...]:
    meaning = inspect.getdoc(error) or ""
    parent = error.__mro__[1]
    if "code" in vars(parent):
        meaning += f" A subclass of `{parent.__name__}`."
    hint = error.default_hint or "see the message, which names the cause"
    return (
        f"`{error.__name__}`",
        str(error.code),
        f"`{status_code_of(error()).name}`",
        "yes" if error.retriable else "no",
        "yes" if error.definite else "no",
        meaning,
        f"{hint[0].upper()}{hint[1:]}.",
    )
