"""Implements `logcluster sim lasting`: runs the cases in worker processes, and reports the results."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final

import msgspec
import typer

from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json
from logcluster.cli.terminal import echo
from logcluster_sim.campaign import CPU_MS_MAX, Job, JobList, Outcome, WorkerPool, processors
from logcluster_sim.cli import campaigns
from logcluster_sim.findings import Finding
from logcluster_sim.lasting.cases import CASES, Result

FINDINGS_SHOWN: Final = 6


def select(patterns: Sequence[str]) -> list[str]:
    """The names of the matching cases. Raises `typer.BadParameter` for a pattern that matches none."""
    names: list[str] = []
    for pattern in patterns:
        matching = [name for name in CASES if fnmatchcase(name, pattern)]
        if not matching:
            raise typer.BadParameter(f"no case matches {pattern!r}; see `logcluster sim lasting --list`")
        names += matching
    return list(dict.fromkeys(names))


def print_names(settings: Settings, names: list[str]) -> None:
    """Print the output of `--list`."""
    if settings.is_json:
        print_json(names)
        return
    for name in names:
        echo(name)


def run(
    settings: Settings, names: Sequence[str], *, seed: int, options: Mapping[str, int], workers: int | None
) -> None:
    """Run the cases, and print each result as it arrives. `options` are the keyword arguments of `run_case`."""
    results: list[Result] = []

    def add(outcome: Outcome) -> None:
        if outcome.value is None:
            results.append(Result(outcome.job.name, seed, [Finding("crash", outcome.trouble, 0, "crash")]))
        else:
            results.append(msgspec.convert(outcome.value, Result))
        if not settings.is_json:
            _print_result(results[-1])

    source = JobList((Job(kind="lasting", name=name, seed=seed, options=options) for name in names), on_each=add)
    with WorkerPool(workers or processors(), cpu_ms_max=CPU_MS_MAX + options["hold_ms"]) as pool:
        is_interrupted = campaigns.run_until_interrupt(pool, source, on_tick=lambda: None)
    failed = [result.case for result in results if result.findings]
    if settings.is_json:
        verdict = {"passed": not failed and not is_interrupted, "interrupted": is_interrupted, "failed": failed}
        print_json({"cases": len(results), **verdict, "results": msgspec.to_builtins(results)})
    else:
        echo(f"{len(results) - len(failed)} passed, {len(failed)} failed", bold=True)
    campaigns.exit_unless_passed(has_failures=bool(failed), is_interrupted=is_interrupted)


def _print_result(result: Result) -> None:
    for line in result.trace:
        echo(line)
    gaps = " ".join(f"{kind}={gap_ms / 1000:.1f}" for kind, gap_ms in result.gaps_ms.items())
    changes = f"faulty={result.faulty} fenced={result.fenced} elections={result.controller_changes}"
    echo(f"{'FAILED' if result.findings else 'passed'} {result.case}  {gaps}  {changes}")
    shown = result.findings if result.trace else result.findings[:FINDINGS_SHOWN]
    for finding in shown:
        echo(f"    {finding.name}: {finding.detail}")
    if hidden := len(result.findings) - len(shown):
        echo(f"    and {hidden} more; see --trace")
