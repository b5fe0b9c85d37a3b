"""The results of runs as text. Each begins with what was lost."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Final

from chaos.report.losses import Losses
from chaos.report.verdicts import VERDICTS, Verdict, worst
from chaos.report.wording import milliseconds
from chaos.runner import Outcome
from logcluster.model.text import count_text

REASON_LENGTH_MAX: Final = 300
REASONS_MAX: Final = 8
"""The report has all of them in full."""
ADVICE: Final[dict[Verdict, str]] = {
    "lost": "The report shows the events that prove it.",
    "anomalies": "The report shows the events that prove it.",
    "missed": "The brokers had a deliberate defect that the checker did not find, so a pass proves too little.",
    "invalid": "A run could not be carried out as planned. On a busy machine, try again when it is idle.",
    "bounds": "No safety guarantee was broken. Time limits assume an idle machine.",
}


def as_json(outcome: Outcome) -> str:
    """One line for programs."""
    return json.dumps(
        {
            "scenario": outcome.scenario,
            "lost": outcome.losses.lost,
            "verdict": outcome.verdict,
            "status": outcome.status,
            "reasons": outcome.reasons,
            "anomalies": outcome.anomalies,
            "figures": outcome.figures,
            "report": None if outcome.files is None else str(outcome.files.report),
        }
    )


def result_lines(outcome: Outcome) -> Iterator[str]:
    """The result of one run."""
    yield _loss(outcome)
    yield f"{VERDICTS[outcome.verdict].words}: {outcome.scenario}{_figures(outcome)}"
    yield from (f"  - {reason[:REASON_LENGTH_MAX]}" for reason in outcome.reasons[:REASONS_MAX])
    if len(outcome.reasons) > REASONS_MAX:
        yield f"  - and {len(outcome.reasons) - REASONS_MAX} more"
    if outcome.verdict in ADVICE:
        yield f"  {ADVICE[outcome.verdict]}"
    if outcome.files is not None:
        yield f"  Report: {outcome.files.report}"


def summary_lines(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """The result of several runs. What brokers with a deliberate defect have lost is not added to the rest."""
    if intact := [outcome for outcome in outcomes if not outcome.is_ablated]:
        yield Losses.total([outcome.losses for outcome in intact]).sentence()
        yield from map(_row, intact)
    if ablated := [outcome for outcome in outcomes if outcome.is_ablated]:
        yield "Not counted above: tests of the checker, on brokers that were broken on purpose."
        yield from map(_row, ablated)
    verdict = worst(outcome.verdict for outcome in outcomes)
    passed = sum(outcome.status == 0 for outcome in outcomes)
    words = VERDICTS[verdict].words
    yield f"{words}: {passed} of {count_text(len(outcomes), 'run')} passed. {ADVICE.get(verdict, '')}".rstrip()


def _loss(outcome: Outcome) -> str:
    return outcome.losses.sentence(is_expected=outcome.is_ablated)


def _row(outcome: Outcome) -> str:
    detail = _figures(outcome).removeprefix(", ")
    if outcome.losses.lost:
        detail = _loss(outcome)
    elif outcome.reasons:
        detail = outcome.reasons[0].partition("\n")[0][:REASON_LENGTH_MAX]
    return f"  {VERDICTS[outcome.verdict].words:19} {outcome.scenario:26} {detail}"


def _figures(outcome: Outcome) -> str:
    figures = outcome.figures
    told = [count_text(figures["faults"], "fault")] if "faults" in figures else []
    if figures.get("longest_gap_ms"):
        told.append(f"writes stopped for up to {milliseconds(figures['longest_gap_ms'])}")
    if "longest_pause_ms" in figures:
        told.append(f"longest pause of a client {milliseconds(figures['longest_pause_ms'])}")
    if "memory_growth_mib" in figures:
        told.append(f"memory growth {figures['memory_growth_mib']} MiB")
    return "".join(f", {part}" for part in told)
