"""The full test: the parts of the campaign that every commit runs, and a share of the others drawn from its hash."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from scripts.evidence.part import Part
from scripts.evidence.plan import campaign

ALWAYS: Final = (
    "gate/*",
    "ablations/*",
    "compiled/build",
    "fuzz-short",
    "sim-combined/*",
    "lasting/*",
    "differential-rabbitmq",
)
SHARES: Final = {
    "compiled/unit-*": 2,
    "compiled/cluster-*": 2,
    "crash-points/*": 2,
    "long/virtual-*": 3,
    "long/cluster-*": 3,
    "chaos/* chaos-secure/*": 4,
    "chaos-matrix/*": 2,
    "differential *-suites/* bounds/*": 8,
}
"""The minutes for each kind. A part that takes longer, like the soak, runs only in the campaign."""


def full_test(root: Path, commit: str) -> list[Part]:
    parts, rng = campaign(root, commit), random.Random(commit)
    chosen = [part for pattern in ALWAYS for part in _matching(parts, pattern)]
    for patterns, minutes in SHARES.items():
        chosen += _draw(_matching(parts, *patterns.split()), minutes, rng)
    return chosen


def _matching(parts: Sequence[Part], *patterns: str) -> list[Part]:
    return [part for part in parts if any(fnmatchcase(part.name, pattern) for pattern in patterns)]


def _draw(parts: Sequence[Part], minutes: float, rng: random.Random) -> Iterator[Part]:
    for part in rng.sample(parts, len(parts)):
        if part.minutes <= minutes:
            minutes -= part.minutes
            yield part
