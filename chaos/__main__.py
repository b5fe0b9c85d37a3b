"""`python -m chaos`: runs scenarios against a cluster of real processes and reports the results."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from chaos.catalogues import CATALOGUES
from chaos.interfaces import FaultFailed, RunFiles, Target
from chaos.matrix import generated
from chaos.report import write_index
from chaos.runner import Outcome, Run, judge
from chaos.scenario import Scenario, ScenarioError, load, written
from chaos.security import Security, deployed_super_user
from chaos.soak import soak_scenario
from chaos.targets import TARGETS, make_target
from logcluster.cli.command import OutputFormat
from logcluster.model.errors import LogClusterError

app = typer.Typer(
    add_completion=False,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    help="Inject faults into a real cluster under load, and check the results that its clients observed.",
)
TargetName = Annotated[str, typer.Option("--target", help=f"Where the cluster runs: {', '.join(TARGETS)}.")]
Seed = Annotated[int, typer.Option("--seed", help="Seed for fault times, fault targets and client data.")]
Out = Annotated[Path, typer.Option("--out", help="Directory for the results.")]
Secure = Annotated[
    bool, typer.Option("--secure", help="Use TLS, users with minimal permissions, and one unauthorized client.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object per run instead of text.")]
RESULTS = Path("chaos-results")
EXIT_TERMINATED = 128 + signal.SIGTERM
REASON_LENGTH_MAX = 300
"""On a terminal; the report has all of it, with the end of a broker's log."""


def _say(line: str) -> None:
    print(f"  {time.strftime('%H:%M:%S')}  {line}", file=sys.stderr, flush=True)


async def _run_one(scenario: Scenario, target: Target, directory: Path, seed: int, *, secure: bool = False) -> Outcome:
    this = asyncio.current_task()
    assert this is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, this.cancel)
    try:
        deployed = deployed_super_user() if secure and target.name == "pods" else None
        security = Security(directory / "security", deployed=deployed) if secure else None
        return await Run(scenario, target, directory, seed=seed, security=security, progress=_say).execute()
    except (FaultFailed, LogClusterError) as error:
        return Outcome(scenario.name, 2, [str(error)])


def _run_all(
    scenarios: Sequence[Scenario], target: str, seed: int, out: Path, *, as_json: bool, secure: bool = False
) -> int:
    """Run the scenarios in order. Return the worst status, or `EXIT_TERMINATED` after SIGTERM."""
    stamp = time.strftime("%Y%m%d-%H%M%S")
    worst = 0
    outcomes: list[Outcome] = []
    for number, scenario in enumerate(scenarios, 1):
        print(f"[{number}/{len(scenarios)}] {scenario.name}: {scenario.description}", file=sys.stderr, flush=True)
        directory = (out / f"{stamp}-{scenario.name}").resolve()
        try:
            outcome = asyncio.run(_run_one(scenario, make_target(target), directory, seed, secure=secure))
        except asyncio.CancelledError:
            print("interrupted by SIGTERM: the run was cleaned up and has no verdict", file=sys.stderr)
            return EXIT_TERMINATED
        outcomes.append(outcome)
        worst = max(worst, outcome.status)
        _print(outcome, as_json=as_json)
    if len(outcomes) > 1:
        page = write_index(out)
        passed = sum(1 for outcome in outcomes if outcome.status == 0)
        print(f"{passed} of {len(outcomes)} passed; summary: {page}", file=sys.stderr)
    return worst


def _print(outcome: Outcome, *, as_json: bool) -> None:
    page = str(outcome.files.report) if outcome.files is not None else None
    facts: Mapping[str, Any] = {
        "scenario": outcome.scenario,
        "status": outcome.status,
        "reasons": outcome.reasons,
        "anomalies": outcome.anomalies,
        "figures": outcome.figures,
        "report": page,
    }
    if as_json:
        print(json.dumps(facts), flush=True)
        return
    verdict = {0: "passed", 1: "FAILED", 2: "INVALID RUN"}[outcome.status]
    figures = "  ".join(f"{name}={value}" for name, value in outcome.figures.items())
    print(f"{outcome.scenario}: {verdict}  {figures}", flush=True)
    for reason in outcome.reasons:
        print(f"    {reason[:REASON_LENGTH_MAX]}", flush=True)
    if page is not None:
        print(f"    {page}", flush=True)


@app.command()
def run(
    scenarios: Annotated[
        list[str], typer.Argument(metavar="SCENARIO…", help="Scenario names, or paths of TOML files.")
    ],
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    duration_s: Annotated[
        float, typer.Option("--duration-s", help="Override the scenario's duration (0: do not override).")
    ] = 0,
    secure: Secure = False,
    as_json: AsJson = False,
) -> None:
    """Run scenarios. Exit status: 0 passed, 1 anomalies or missed bounds, 2 invalid run."""
    try:
        chosen = [load(name) for name in scenarios]
    except ScenarioError as error:
        raise typer.BadParameter(str(error)) from None
    lasting = [_lasting(item, duration_s) for item in chosen]
    raise typer.Exit(_run_all(lasting, target, seed, out, as_json=as_json, secure=secure))


def _lasting(scenario: Scenario, duration_s: float) -> Scenario:
    import msgspec

    return scenario if duration_s <= 0 else msgspec.structs.replace(scenario, duration_s=duration_s)


@app.command()
def matrix(
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    only: Annotated[str, typer.Option("--only", help="Run only scenarios whose name contains this text.")] = "",
    as_json: AsJson = False,
) -> None:
    """Run all generated and hand-written scenarios."""
    every = {**generated(), **written()}
    chosen = [scenario for name, scenario in every.items() if only in name]
    if not chosen:
        raise typer.BadParameter(f"no scenario has {only!r} in its name")
    raise typer.Exit(_run_all(chosen, target, seed, out, as_json=as_json))


@app.command()
def soak(
    hours: Annotated[float, typer.Option("--hours", min=0.02, help="Duration of the run.")] = 2.0,
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    secure: Annotated[bool, typer.Option(help="Use TLS and users.")] = True,
    as_json: AsJson = False,
) -> None:
    """Use all protocols for hours while leaders are killed and partitions move, and require flat memory."""
    if target not in ("processes", "netns"):
        raise typer.BadParameter("the soak measures local processes; use --target processes or netns")
    raise typer.Exit(
        _run_all([soak_scenario(hours, seed, secure=secure)], target, seed, out, as_json=as_json, secure=secure)
    )


@app.command()
def report(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of one run, or of several runs.", exists=True)
    ],
) -> None:
    """Regenerate the reports of finished runs."""
    for path in sorted({*directory.glob("run.json"), *directory.glob("*/run.json")}):
        _print(judge(RunFiles(path.parent)), as_json=False)
    if not (directory / "run.json").exists():
        print(write_index(directory))


@app.command("list")
def list_catalogue(
    what: Annotated[
        str, typer.Argument(metavar="[WHAT]", help=f"One of {', '.join(CATALOGUES)}.", show_default=True)
    ] = "scenarios",
    output: Annotated[OutputFormat, typer.Option("-o", "--output", help="Output format.")] = OutputFormat.TABLE,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object per line.")] = False,
) -> None:
    """List the scenarios, or the faults, roles or workloads that a scenario can use."""
    if what not in CATALOGUES:
        raise typer.BadParameter(f"{what!r} is not one of {', '.join(CATALOGUES)}")
    rows = CATALOGUES[what]()
    if output is OutputFormat.JSON:
        print(json.dumps(rows, indent=2))
        return
    for row in rows:
        print(json.dumps(row) if as_json else f"{row['name']:32} {row['description']}{_defaults(what, row)}")


def _defaults(what: str, row: Mapping[str, Any]) -> str:
    """Options of a fault as a scenario may set them. Those of workloads are too many for a line."""
    options = row["options"] if what == "faults" else {}
    return f" ({', '.join(f'{name} = {json.dumps(value)}' for name, value in options.items())})" if options else ""


@app.command()
def preflight(target: TargetName = "processes") -> None:
    """Show which faults the target supports on this machine."""
    for item in make_target(target).preflight():
        print(f"{'yes' if item.is_supported else 'no ':4} {item.name:16} {item.reason}")


if __name__ == "__main__":
    app(prog_name="python -m chaos")
