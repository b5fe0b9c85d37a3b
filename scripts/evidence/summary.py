"""Reports the ledger: for the full test what has run on this commit, for the campaign what has ever run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from scripts.evidence.ledger import Ledger, Result
from scripts.evidence.part import Part

EXIT_FAILED: Final = 1
EXIT_INCOMPLETE: Final = 3


def line(part: Part, ledger: Ledger) -> str:
    if result := ledger.current(part.name):
        detail = f"{result.seconds} s  {result.note}"
    else:
        runs = ledger.runs(part.name)
        last = f"{runs[-1].state} on {runs[-1].finished:%Y-%m-%d} at {runs[-1].commit}" if runs else "has never run"
        detail = f"about {part.minutes:.0f} min; {last}"
    return f"{ledger.state(part.name):8} {part.name:48} {detail}".rstrip()


def verdict(plan: Sequence[Part], ledger: Ledger, *, is_open_ended: bool) -> tuple[int, str]:
    """The exit status, and a sentence followed by the parts that have run but not simply passed."""
    states = {ledger.state(part.name) for part in plan}
    if states & {"failed", "flaky"}:
        status, word = EXIT_FAILED, "Failed"
    elif is_open_ended:
        status, word = 0, "No failure"
    elif "pending" in states:
        status, word = EXIT_INCOMPLETE, "Incomplete"
    else:
        status, word = 0, "Passed"
    sentence = f"{word} on commit {ledger.commit}: of {len(plan)} parts, {_states(plan, ledger)}."
    notable = [line(part, ledger) for part in plan if ledger.state(part.name) not in ("passed", "pending")]
    return status, "\n".join([sentence, *notable])


def full_table(plan: Sequence[Part], ledger: Ledger) -> str:
    """The results on this commit, in Markdown."""
    lines = ["| Group | Parts | Covered | Minutes |", "|---|---|---|---|"]
    for group, parts in _groups(plan):
        results = [result for part in parts if (result := ledger.current(part.name))]
        lines.append(f"| `{group}` | {_states(parts, ledger)} | {_covered(results)} | {_minutes(results)} |")
    return "\n".join(lines)


def campaign_table(plan: Sequence[Part], ledger: Ledger) -> str:
    """The sum of the results on all commits, in Markdown."""
    lines = ["| Group | Parts that have run | Oldest last run | Covered | Failures | Minutes |", "|---" * 6 + "|"]
    for group, parts in _groups(plan):
        histories = [runs for part in parts if (runs := ledger.runs(part.name))]
        results = [run for runs in histories for run in runs]
        oldest = min((f"{runs[-1].finished:%Y-%m-%d}" for runs in histories), default="")
        failures = sum(result.state == "failed" for result in results)
        cells = (f"`{group}`", f"{len(histories)} of {len(parts)}", oldest, _covered(results), failures)
        lines.append(f"| {' | '.join(map(str, cells))} | {_minutes(results)} |")
    return "\n".join(lines)


def _groups(plan: Sequence[Part]) -> Iterator[tuple[str, list[Part]]]:
    for group in dict.fromkeys(part.group for part in plan):
        yield group, [part for part in plan if part.group == group]


def _states(parts: Sequence[Part], ledger: Ledger) -> str:
    counts = Counter(ledger.state(part.name) for part in parts)
    return ", ".join(f"{count} {state}" for state, count in counts.most_common())


def _covered(results: Iterable[Result]) -> str:
    total: Counter[str] = Counter()
    for result in results:
        total.update(result.figures)
    return ", ".join(f"{count:,} {unit}" for unit, count in total.items())


def _minutes(results: Iterable[Result]) -> str:
    return f"{sum(result.seconds for result in results) / 60:.0f}"
