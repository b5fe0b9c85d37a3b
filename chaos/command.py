"""The commands of `python -m chaos`: run scenarios against a cluster of real processes, and report the results."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, TextIO

import msgspec
import typer

from chaos import terminal
from chaos.catalogues import CATALOGUES
from chaos.interfaces import FaultFailed, RunFiles, Target
from chaos.matrix import generated
from chaos.ports import DEFAULT_PORTS, PortRange
from chaos.report import write_index
from chaos.report.verdicts import VERDICTS, worst
from chaos.runner import Outcome, Run, judge
from chaos.scenario import Scenario, ScenarioError, written
from chaos.security import Security, deployed_super_user
from chaos.sets import scenarios_named
from chaos.soak import soak_scenario
from chaos.targets import TARGETS, make_target
from logcluster.cli.global_options import OutputFormat
from logcluster.model.errors import LogClusterError
from logcluster.testing.devcluster.layout import PORT_STEP

app = typer.Typer(
    add_completion=False,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    help="Inject faults into a real cluster under load, and check the results that its clients observed. "
    "Start with: python -m chaos run quick",
)


def _known_target(name: str) -> str:
    if name not in TARGETS:
        raise typer.BadParameter(f"{name!r} is not one of {', '.join(TARGETS)}")
    return name


TargetName = Annotated[
    str, typer.Option("--target", callback=_known_target, help=f"Where the cluster runs: {', '.join(TARGETS)}.")
]
Seed = Annotated[int, typer.Option("--seed", help="Seed for fault times, fault targets and client data.")]
Out = Annotated[Path, typer.Option("--out", help="Directory for the results.")]
Ports = Annotated[
    str, typer.Option("--ports", metavar="FIRST-LAST", help="Listen only on these ports. A broker takes ten.")
]
Secure = Annotated[
    bool, typer.Option("--secure", help="Use TLS, users with minimal permissions, and one unauthorized client.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object per run instead of text.")]
RESULTS = Path("chaos-results")
PORTS = str(DEFAULT_PORTS)


def _write(lines: Iterable[str], file: TextIO) -> None:
    with suppress(BrokenPipeError):  # typer would exit with the status of lost data
        print(*lines, sep="\n", file=file, flush=True)


def _say(line: str) -> None:
    _write([f"  {time.strftime('%H:%M:%S')}  {line}"], sys.stderr)


async def _run_one(
    scenario: Scenario,
    target: Target,
    directory: Path,
    seed: int,
    *,
    secure: bool = False,
    ports: PortRange = DEFAULT_PORTS,
) -> Outcome:
    this = asyncio.current_task()
    assert this is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, this.cancel)
    try:
        deployed = deployed_super_user() if secure and target.name == "pods" else None
        security = Security(directory / "security", deployed=deployed) if secure else None
        run = Run(scenario, target, directory, seed=seed, security=security, ports=ports, progress=_say)
        outcome = await run.execute()
    except Exception as error:  # noqa: BLE001 - the results of the other runs must still be told
        if not (is_expected := isinstance(error, FaultFailed | LogClusterError | OSError)):
            traceback.print_exc()
        reason = str(error) if is_expected else f"the suite itself failed: {error!r}"
        outcome = Outcome(scenario.name, "invalid", [reason], is_ablated=bool(scenario.expected_anomalies))
    await asyncio.sleep(0.01)  # lets the loop handle a signal that arrived while the checker ran
    return outcome


def _run_all(
    scenarios: Sequence[Scenario], target: str, seed: int, out: Path, ports: str, *, as_json: bool, secure: bool = False
) -> int:
    """Run the scenarios in order. Return the status of the worst verdict, or that of the signal that ended them."""
    port_range = _port_range(ports, scenarios)
    _prepare_directory(out)
    stamp = time.strftime("%Y%m%d-%H%M%S")
    outcomes: list[Outcome] = []
    try:
        for number, scenario in enumerate(scenarios, 1):
            _write([f"[{number}/{len(scenarios)}] {scenario.name}: {scenario.description}"], sys.stderr)
            if scenario.expected_anomalies:
                _write(
                    ["  These brokers are BROKEN ON PURPOSE. The run passes only if the checker notices."], sys.stderr
                )
            directory = _unused(out.resolve() / f"{stamp}-{scenario.name}")
            running = _run_one(scenario, make_target(target), directory, seed, secure=secure, ports=port_range)
            outcomes.append(outcome := asyncio.run(running))
            if as_json:
                _write([terminal.as_json(outcome)], sys.stdout)
            elif len(scenarios) == 1:
                _write(terminal.result_lines(outcome), sys.stdout)
            else:  # as progress, so that the standard output begins with the loss of all runs
                _write([*terminal.result_lines(outcome), ""], sys.stderr)
    except (KeyboardInterrupt, asyncio.CancelledError) as error:
        told = [*terminal.summary_lines(outcomes)] if outcomes else []
        left = len(scenarios) - len(outcomes)
        _write(["", *told, f"INTERRUPTED with {left} of {len(scenarios)} runs unfinished."], sys.stderr)
        return 128 + (signal.SIGINT if isinstance(error, KeyboardInterrupt) else signal.SIGTERM)
    if len(outcomes) > 1:
        _write(
            [*terminal.summary_lines(outcomes), f"Reports: {write_index(out)}"], sys.stderr if as_json else sys.stdout
        )
    return VERDICTS[worst(outcome.verdict for outcome in outcomes)].status


def _port_range(text: str, scenarios: Sequence[Scenario]) -> PortRange:
    try:
        ports = PortRange.parse(text)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--ports") from None
    brokers = max(scenario.brokers + scenario.added_brokers + scenario.standby_brokers for scenario in scenarios)
    if len(ports.blocks) < brokers:
        problem = f"{brokers} brokers need {brokers * PORT_STEP} ports, starting at a multiple of {PORT_STEP}"
        raise typer.BadParameter(f"{ports} is too narrow: {problem}", param_hint="--ports")
    return ports


def _prepare_directory(out: Path) -> None:
    try:
        out.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=out).close()
    except OSError as error:
        raise typer.BadParameter(f"cannot write to {out}: {error.strerror}", param_hint="--out") from None


def _unused(directory: Path) -> Path:
    """A scenario that is named twice must not start on the data and histories of its first run."""
    found, number = directory, 1
    while found.exists():
        number += 1
        found = directory.with_name(f"{directory.name}-{number}")
    return found


@app.command()
def run(
    scenarios: Annotated[
        list[str], typer.Argument(metavar="SCENARIO…", help="`quick`, scenario names, or paths of TOML files.")
    ],
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    ports: Ports = PORTS,
    duration_s: Annotated[
        float, typer.Option("--duration-s", min=0, help="Override the scenario's duration (0: do not override).")
    ] = 0,
    secure: Secure = False,
    as_json: AsJson = False,
) -> None:
    """Run scenarios. `quick` is the set to start with.

    Exit status: 0 passed, 1 data lost or another guarantee broken, 2 usage error, 3 limit missed, 4 no verdict,
    5 deliberate defect not caught.
    """
    try:
        chosen = [scenario for name in scenarios for scenario in scenarios_named(name)]
    except ScenarioError as error:
        raise typer.BadParameter(str(error)) from None
    if duration_s:
        chosen = [msgspec.structs.replace(scenario, duration_s=duration_s) for scenario in chosen]
    raise typer.Exit(_run_all(chosen, target, seed, out, ports, as_json=as_json, secure=secure))


@app.command()
def matrix(
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    ports: Ports = PORTS,
    only: Annotated[str, typer.Option("--only", help="Run only scenarios whose name contains this text.")] = "",
    as_json: AsJson = False,
) -> None:
    """Run all generated and hand-written scenarios."""
    every = {**generated(), **written()}
    chosen = [scenario for name, scenario in every.items() if only in name]
    if not chosen:
        raise typer.BadParameter(f"no scenario has {only!r} in its name")
    raise typer.Exit(_run_all(chosen, target, seed, out, ports, as_json=as_json))


@app.command()
def soak(
    hours: Annotated[float, typer.Option("--hours", min=0.02, help="Duration of the run.")] = 2.0,
    target: TargetName = "processes",
    seed: Seed = 1,
    out: Out = RESULTS,
    ports: Ports = PORTS,
    secure: Annotated[bool, typer.Option(help="Use TLS and users.")] = True,
    as_json: AsJson = False,
) -> None:
    """Use all protocols for hours while leaders are killed and partitions move, and require flat memory."""
    if target not in ("processes", "netns"):
        raise typer.BadParameter("the soak measures local processes; use --target processes or netns")
    raise typer.Exit(
        _run_all([soak_scenario(hours, seed, secure=secure)], target, seed, out, ports, as_json=as_json, secure=secure)
    )


@app.command()
def report(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of one run, or of several runs.", exists=True)
    ],
) -> None:
    """Regenerate the reports of finished runs."""
    for path in sorted({*directory.glob("run.json"), *directory.glob("*/run.json")}):
        _write(terminal.result_lines(judge(RunFiles(path.parent))), sys.stdout)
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
