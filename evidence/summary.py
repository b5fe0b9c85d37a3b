"""Reports the ledger. The verdict is always about the whole plan."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from evidence.ledger import Ledger
from evidence.part import Part

EXIT_FAILED: Final = 1
EXIT_INCOMPLETE: Final = 3
CRASH_CASES_MIN: Final = 50_000


def line(part: Part, ledger: Ledger) -> str:
    result = ledger.latest(part.name)
    detail = f"about {part.minutes:.0f} min" if result is None else f"{result.seconds} s  {result.note}"
    return f"{ledger.state(part.name):8} {part.name:48} {detail}".rstrip()


def verdict(plan: Sequence[Part], ledger: Ledger) -> tuple[int, str]:
    """The exit status, and a sentence."""
    states = {ledger.state(part.name) for part in plan}
    counts = f"of {len(plan)} parts, {_states(plan, ledger)}"
    if states & {"failed", "flaky"}:
        return EXIT_FAILED, f"Failed: {counts}."
    if states != {"passed"}:
        return EXIT_INCOMPLETE, f"Incomplete: {counts}."
    crashes = [part for part in plan if part.group == "crash-points"]
    if crashes and (cases := _figures(crashes, ledger)["cases"]) < CRASH_CASES_MIN:
        return EXIT_INCOMPLETE, f"Incomplete: {cases:,} crash cases, but {CRASH_CASES_MIN:,} are required."
    return 0, f"Complete: all {len(plan)} parts passed."


def table(plan: Sequence[Part], ledger: Ledger) -> str:
    """The evidence in Markdown."""
    commit = ledger.results[-1].commit if ledger.results else ledger.identity.commit
    lines = [f"`scripts/test --full` on the code of commit `{commit}`.", verdict(plan, ledger)[1], ""]
    lines += ["| Group | Parts | Covered | Minutes |", "|---|---|---|---|"]
    for group in dict.fromkeys(part.group for part in plan):
        parts = [part for part in plan if part.group == group]
        covered = ", ".join(f"{count:,} {unit}" for unit, count in _figures(parts, ledger).items())
        seconds = sum(result.seconds for part in parts if (result := ledger.latest(part.name)))
        lines.append(f"| `{group}` | {_states(parts, ledger)} | {covered} | {seconds / 60:.0f} |")
    lines.append("")
    for part in plan:
        if (result := ledger.latest(part.name)) and (state := ledger.state(part.name)) != "passed":
            lines.append(f"- `{part.name}` ({state}): {result.note or 'passed only after a failure'}")
    return "\n".join(lines).rstrip()


def _states(parts: Sequence[Part], ledger: Ledger) -> str:
    counts = Counter(ledger.state(part.name) for part in parts)
    return ", ".join(f"{count} {state}" for state, count in counts.most_common())


def _figures(parts: Sequence[Part], ledger: Ledger) -> Counter[str]:
    total: Counter[str] = Counter()
    for part in parts:
        if result := ledger.latest(part.name):
            total.update(result.figures)
    return total
