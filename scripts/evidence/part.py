"""A part: the unit in which the full test and the campaign run and are recorded."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

SCRATCH: Final = "{scratch}"
"""In a command, this stands for a directory that exists while the part runs."""


@dataclass(frozen=True)
class Step:
    """A command. If it exits with `skip_status`, the machine lacks what `needs` names, and the part is skipped.

    `failures` says what other exit statuses mean.
    """

    command: Sequence[str]
    skip_status: int | None = None
    needs: str = ""
    failures: Mapping[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Coverage:
    """What a successful part has covered. `omitted` names what it had to leave out."""

    figures: Mapping[str, int] = field(default_factory=dict)
    omitted: Sequence[str] = ()


Reader = Callable[[str, Path], Coverage]
"""Takes the log and the scratch directory. Raises `ValueError` if they do not show that the work was done."""


@dataclass(frozen=True)
class Part:
    """Steps that are run, and recorded, together.

    Args:
        name: `GROUP/DETAIL`. The table of results has one row per group.
        minutes: an estimate for two cores. It is not measured, so that a commit draws the same share everywhere.
        missing: returns the tools or capabilities that this machine lacks.
    """

    name: str
    steps: Sequence[Step]
    minutes: float = 10
    is_single_core: bool = False
    read: Reader = lambda _log, _scratch: Coverage()
    missing: Callable[[], Sequence[str]] = tuple

    @property
    def group(self) -> str:
        return self.name.partition("/")[0]
