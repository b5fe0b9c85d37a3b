"""The record of every part that has run, on any commit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from scripts.evidence.git import Refused, git, uncommitted
from scripts.evidence.part import Part

LEDGER: Final = "build/evidence/ledger.jsonl"
State = Literal["passed", "partial", "skipped", "failed"]


def tested_commit(root: Path) -> str:
    """The commit that is checked out. Any change counts, because tests run the examples of the documentation."""
    return git(root, "log", "-1", "-z", "--format=%H")[0][:10]


def require_committed(root: Path) -> None:
    if changes := uncommitted(root):
        raise Refused(f"results hold only for committed code; commit or remove {', '.join(changes[:10])}")


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """One finished attempt at a part; a line of the ledger."""

    finished: Annotated[datetime, msgspec.Meta(tz=True)]
    commit: str
    part: str
    state: State
    seconds: int
    figures: dict[str, int] = {}
    note: str = ""


def _read(path: Path) -> Iterator[Result]:
    for number, line in enumerate(path.read_bytes().splitlines() if path.exists() else (), 1):
        try:
            yield msgspec.json.decode(line, type=Result)
        except msgspec.DecodeError as error:
            raise Refused(f"{LEDGER}:{number} is damaged ({error}); repair or delete that line") from None


class Ledger:
    """All results, oldest first. Lines are only appended, so the ledgers of two clones can be concatenated."""

    def __init__(self, root: Path) -> None:
        self.commit = tested_commit(root)
        self._path = root / LEDGER
        self._results: dict[str, list[Result]] = defaultdict(list)
        for result in sorted(_read(self._path), key=lambda result: result.finished):
            self._results[result.part].append(result)

    def add(self, result: Result) -> None:
        """Record an attempt. A skip adds nothing to an earlier attempt on this commit."""
        if result.state == "skipped" and self.current(result.part):
            return
        self._results[result.part].append(result)
        with self._path.open("ab") as file:
            file.write(msgspec.json.encode(result) + b"\n")

    def runs(self, part: str) -> list[Result]:
        """The attempts on any commit that were not skipped."""
        return [result for result in self._results[part] if result.state != "skipped"]

    def current(self, part: str) -> Result | None:
        """The last attempt on this commit, preferably one that was not skipped."""
        attempts = [result for result in self._results[part] if result.commit == self.commit]
        return max(reversed(attempts), key=lambda result: result.state != "skipped", default=None)

    def state(self, part: str) -> str:
        """On this commit: a `State`, "pending", or "flaky" for a part that has both failed and succeeded."""
        current = self.current(part)
        if current is None:
            return "pending"
        has_failed = any(run.commit == self.commit and run.state == "failed" for run in self.runs(part))
        return "flaky" if has_failed and current.state != "failed" else current.state

    def most_needed_first(self, parts: Sequence[Part]) -> list[Part]:
        """The parts whose last run failed, then those that never ran, then the rest by the time of their last run."""
        groups: dict[str, list[str]] = defaultdict(list)
        for part in parts:
            groups[part.group].append(part.name)

        def need(part: Part) -> tuple[int, float]:
            if runs := self.runs(part.name):
                return 0 if runs[-1].state == "failed" else 2, runs[-1].finished.timestamp()
            # The groups take turns, so that a short campaign meets many of them.
            return 1, groups[part.group].index(part.name) / len(groups[part.group])

        return sorted(parts, key=need)
