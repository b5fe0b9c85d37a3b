"""Implements `logcluster sim crash-points`: divides the cases among worker processes, and reports the results."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import typer

from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json, print_table, progress
from logcluster.cli.terminal import echo
from logcluster_sim.campaign import Job, JobList, Outcome, WorkerPool, processors
from logcluster_sim.cli import campaigns, text
from logcluster_sim.crash_points.cases import Case, Shard, without_result
from logcluster_sim.report import FoundProblem

KIND: Final = "crash-points"
JOBS_PER_RUN: Final = 8
"""Each job repeats its script, so more jobs balance the workers better but cost more."""
JOB_MS_MAX: Final = 3_600_000
"""A job has hundreds of cases, each with its own limit."""
FAILURES_SHOWN: Final = 10


def parse_shard(value: str) -> Shard:
    """Parse `K/N`, or raise `typer.BadParameter`."""
    match = re.fullmatch(r"(\d{1,9})/(\d{1,9})", value)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise typer.BadParameter(f"--shard: {value!r} is not a shard; use K/N with K from 1 to N, such as 1/10")
    return Shard(int(match[1]), int(match[2]))


def plan(
    names: Sequence[str], seeds: range, shard: Shard, *, ablation: str | None, only_count: bool, keep_going: bool
) -> list[Job]:
    """The jobs for a shard of the named scripts, or of all scripts."""
    campaigns.check_names("crash-scripts", names)
    options = {"ablation": ablation, "only_count": only_count, "keep_going": keep_going}
    return [
        Job(kind=KIND, name=name, seed=seed, options={**options, "shard": part})
        for part in shard.split(1 if only_count else max(1, JOBS_PER_RUN // shard.total))
        for seed in seeds
        for name in dict.fromkeys(names or campaigns.catalogue("crash-scripts"))
    ]


def run(settings: Settings, jobs: Sequence[Job], *, workers: int | None) -> None:
    """Run the jobs of `plan`, and print the summary."""
    options, started_ms = jobs[0].options, campaigns.wall_ms()
    cases: Counter[str] = Counter()
    failed: list[dict[str, Any]] = []

    def add(outcome: Outcome) -> None:
        job = outcome.job
        value = outcome.value or {"cases": 0, "failed": [without_result(Case(job.name, job.seed), outcome.trouble)]}
        cases[job.name] += value["cases"]
        failed.extend({**one, "replay": _replay_command(one["case"], options["ablation"])} for one in value["failed"])

    def is_bad(outcome: Outcome) -> bool:
        return not options["keep_going"] and (outcome.value is None or bool(outcome.value["failed"]))

    source = JobList(jobs, is_bad=is_bad, on_each=add)
    pool = WorkerPool(workers or processors(), cpu_ms_max=JOB_MS_MAX, from_sources=options["ablation"] is not None)
    with progress("crash points", total=len(jobs), unit="jobs") as line, pool:
        is_interrupted = campaigns.run_until_interrupt(
            pool, source, on_tick=lambda: line.update(len(source.outcomes), text=f"{cases.total():,} cases")
        )
    summary = {
        "cases": cases.total(),
        "scripts": dict(sorted(cases.items())),
        "only_counted": options["only_count"],
        "interrupted": is_interrupted,
        "passed": not failed and not is_interrupted,
        "failed": failed,
        "elapsed_ms": campaigns.wall_ms() - started_ms,
    }
    (print_json if settings.is_json else _print_summary)(summary)
    campaigns.exit_unless_passed(has_failures=bool(failed), is_interrupted=is_interrupted)


def replay(settings: Settings, name: str, ablation: str | None) -> None:
    """Run one case, and print its trace."""
    try:
        case = Case.parse(name)
    except ValueError as error:
        raise typer.BadParameter(f"--case: {error}") from error
    campaigns.check_names("crash-scripts", [case.script])
    with WorkerPool(1, from_sources=ablation is not None) as pool:
        outcome = pool.run_one(Job(kind=KIND, options={"case": name, "ablation": ablation}))
    result = outcome.value or without_result(case, outcome.trouble)
    if settings.is_json:
        print_json({"cases": 1, "passed": not result["findings"], **result})
    else:
        for title in ("log", "timeline"):
            text.print_lines(title, result.get(title, ()), lines_max=None)
        _print_case(result)
        echo("failed" if result["findings"] else "passed", bold=True)
    campaigns.exit_unless_passed(has_failures=bool(result["findings"]), is_interrupted=False)


def _replay_command(case: str, ablation: str | None) -> str:
    return f"logcluster sim crash-points --case {case}" + (f" --ablate {ablation}" if ablation else "")


def _print_case(result: Mapping[str, Any]) -> None:
    echo(f"case     {result['case']}  {result['operation']}".rstrip())
    echo(f"trace    {result['trace_hash'] or '-'}")
    text.print_problems([FoundProblem(**finding) for finding in result["findings"]])


def _print_summary(summary: Any) -> None:
    for failure in summary["failed"][:FAILURES_SHOWN]:
        _print_case(failure)
        echo(f"replay   {failure['replay']}")
        echo()
    print_table(["script", "cases"], [{"script": name, "cases": count} for name, count in summary["scripts"].items()])
    verdict = "not run" if summary["only_counted"] else f"{len(summary['failed'])} failed"
    echo(f"{summary['cases']:,} cases, {verdict}", bold=True)
