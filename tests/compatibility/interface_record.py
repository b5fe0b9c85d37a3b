"""The record of the latest release's interface, and its comparison with the current one.

Each file of `interface/` has a line for each name: the name, a tab, and its facts. A fact is something that the name
offers, such as a flag or a field, and must remain. A fact that starts with `!` is a restriction, such as a required
argument, and must not be added. `!minimum=1` and `!maximum=9` are bounds, which may widen.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

Entries = dict[str, list[str]]
"""The facts of each name."""

FOLDER = Path(__file__).parent / "interface"
BREAKS_FILE = Path(__file__).parent / "breaks.toml"
BOUND = re.compile(r"(!(min|max)\w*)=(.+)")


class Break(NamedTuple):
    """A deliberate change to the recorded interface; see `breaks.toml`."""

    changelog: str
    differences: list[str]
    guide_edits: list[list[str]]


BREAKS = [
    Break(**{"differences": [], "guide_edits": [], **entry})
    for entry in tomllib.loads(BREAKS_FILE.read_text(encoding="utf-8")).get("break", ())
]


def write(kind: str, entries: Entries) -> None:
    assert not [fact for facts in entries.values() for fact in facts if len(fact.split()) != 1]
    lines = (f"{name}\t{' '.join(facts)}".rstrip() + "\n" for name, facts in sorted(entries.items()))
    (FOLDER / f"{kind}.txt").write_text("".join(lines), encoding="utf-8")


def read(kind: str) -> Entries:
    lines = (line.partition("\t") for line in (FOLDER / f"{kind}.txt").read_text(encoding="utf-8").splitlines())
    return {name: facts.split() for name, _, facts in lines}


def differences(recorded: Entries, current: Entries) -> Iterator[str]:
    """The changes that could break a program which relies on `recorded`."""
    for name, facts in recorded.items():
        if name not in current:
            yield f"{name} is gone"
            continue
        offered = current[name]
        yield from (f"{name} lost {fact}" for fact in facts if fact[0] != "!" and fact not in offered)
        yield from (f"{name} now requires {fact[1:]}" for fact in offered if fact[0] == "!" and is_new(fact, facts))


def is_new(restriction: str, recorded: list[str]) -> bool:
    """Whether a restriction excludes something that the recorded ones allowed."""
    if bound := BOUND.fullmatch(restriction):
        for old in filter(None, map(BOUND.fullmatch, recorded)):
            if old[1] == bound[1]:
                return float(bound[3]) > float(old[3]) if bound[2] == "min" else float(bound[3]) < float(old[3])
    return restriction not in recorded


def check(kind: str, found: Iterable[str], breaks: list[Break] = BREAKS) -> None:
    """Fail unless the differences of this kind are exactly those that are listed as deliberate."""
    actual = {f"{kind}: {difference}" for difference in found}
    listed = {one for entry in breaks for one in entry.differences if one.startswith(f"{kind}: ")}
    assert actual <= listed, (
        "These changes break programs that follow the manual of the last release. Undo them, or list them in "
        "tests/compatibility/breaks.toml with their upgrade step:\n" + "\n".join(sorted(actual - listed))
    )
    assert listed <= actual, "tests/compatibility/breaks.toml lists changes that were not made:\n" + "\n".join(
        sorted(listed - actual)
    )
