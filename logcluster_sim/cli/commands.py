"""`logcluster sim`: runs seeds and ablations of the deterministic simulator, and lists its catalogues.

`campaigns` implements the commands, and `text` formats the output. Even a single run executes in a worker process, so a
run that crashes or hangs is reported as a finding.
"""

from __future__ import annotations

import re
from dataclasses import replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster.cli.command import command, new_group
from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.cli.output import note, print_json, print_rows, print_table, progress
from logcluster.cli.server_extra import require_simulator
from logcluster.cli.terminal import echo

if TYPE_CHECKING:
    from logcluster_sim.campaign import Job
    from logcluster_sim.report import Replay, SeedReport

app = new_group(
    "Test with the deterministic simulator.\n"
    "\n"
    "The simulator runs whole clusters, with their clients and disks, in one process, and derives everything "
    "from a seed. It requires `logcluster[server]` but no cluster. Runs execute in worker processes; a worker "
    "that dies or takes longer than two minutes is reported as the finding `crash`."
)

SAVE_DEFAULT: Final = Path("sim-failures")
SEED_MAX: Final = 2**63 - 1
SEEDS_MAX: Final = 1_000_000
"""In one campaign, whose reports stay in memory."""
CRASH_SEEDS: Final = "1..2"
_RANGE: Final = re.compile(r"(\d+)\.\.(\d+)")


class Mode(StrEnum):
    """The value of `--mode`, which sets the severity of the faults."""

    PROMISED = "promised"
    BEYOND = "beyond"


class Catalogue(StrEnum):
    """The catalogues that `sim list` can show."""

    ABLATIONS = "ablations"
    ANOMALIES = "anomalies"
    CRASH_SCRIPTS = "crash-scripts"
    DORMANT_ABLATIONS = "dormant-ablations"
    FAILPOINTS = "failpoints"
    FAULTS = "faults"
    INVARIANTS = "invariants"
    PROBES = "probes"
    PROFILES = "profiles"
    RAFT_ABLATIONS = "raft-ablations"
    REPLICATION_ABLATIONS = "replication-ablations"
    SCENARIOS = "scenarios"


class Core(StrEnum):
    """A pure core that can be simulated on its own."""

    RAFT = "raft"
    REPLICATION = "replication"
    BOTH = "both"


JobsOption = Annotated[
    int | None, typer.Option("-j", "--jobs", min=1, help="Number of worker processes. [default: one per CPU]")
]
SaveOption = Annotated[
    Path,
    typer.Option("--save", metavar="DIR", help="Directory for the replay files and client histories of failed runs."),
]
TransactionsOption = Annotated[
    bool | None, typer.Option("--transactions", help="Include transactions in every run instead of only in some.")
]
SchedulesOption = Annotated[bool | None, typer.Option("--schedules", help="Include scheduled records in every run.")]
MovesOption = Annotated[
    bool | None, typer.Option("--moves", help="Move partitions between brokers, of which there are at least 4.")
]
RacksOption = Annotated[
    bool | None, typer.Option("--racks", help="Put nodes and clients into racks, so consumers read from followers.")
]
OldCopiesOption = Annotated[
    bool | None, typer.Option("--old-copies", help="Also restart nodes from old copies of their disks.")
]
DamagedFilesOption = Annotated[
    bool | None, typer.Option("--damaged-files", help="Also restart nodes with one damaged file of any kind.")
]
ExhaustionOption = Annotated[
    bool | None, typer.Option("--exhaustion", help="Also keep disks full, and let nodes run out of open files.")
]
RoutingOption = Annotated[
    bool | None, typer.Option("--routing", help="Publish and consume through exchanges and named queues.")
]
MqttOption = Annotated[bool | None, typer.Option("--mqtt", help="Include MQTT devices that publish and subscribe.")]
TieringOption = Annotated[bool | None, typer.Option("--tiering", help="Use tiered topics and a failing object store.")]
SqsOption = Annotated[bool | None, typer.Option("--sqs", help="Include SQS clients of standard and FIFO queues.")]
MessagingOption = Annotated[
    bool | None, typer.Option("--messaging", help="Include clients of MessagingService behind a load balancer.")
]
BackupOption = Annotated[
    bool | None, typer.Option("--backup", help="Take a backup beside --routing, --mqtt and --sqs, and restore it.")
]
StandbyOption = Annotated[
    bool | None, typer.Option("--standby", help="Run a second cluster as a standby, promote it, and switch back.")
]
KeepGoingOption = Annotated[bool, typer.Option("--keep-going", help="Continue after a seed fails.")]


def seed_range(text: str) -> range:
    """Read `A..B`, both included.

    Raises:
        typer.BadParameter: it is not that.
    """
    match = _RANGE.fullmatch(text.strip())
    if match is None:
        hint = f"; for a single seed, use --seed {text.strip()}" if text.strip().isdecimal() else ""
        raise typer.BadParameter(f"--seeds: {text!r} is not a range of seeds; use the form 1..500{hint}")
    first, last = int(match[1]), int(match[2])
    if last < first:
        raise typer.BadParameter(
            f"--seeds: {text!r} is empty because the first seed is greater than the last; use {last}..{first}"
        )
    if last > SEED_MAX:
        raise typer.BadParameter(f"--seeds: a seed must be at most {SEED_MAX}")
    if last - first >= SEEDS_MAX:
        raise typer.BadParameter(
            f"--seeds: {text!r} contains more than {SEEDS_MAX:,} seeds; split it into several runs"
        )
    return range(first, last + 1)


SeedOption = Annotated[
    int | None, typer.Option("--seed", min=0, max=SEED_MAX, help="Run one seed and show its details.")
]
SeedsOption = Annotated[str | None, typer.Option("--seeds", metavar="A..B", help="Run this inclusive range of seeds.")]
ReplayOption = Annotated[
    Path | None,
    typer.Option(
        "--replay",
        metavar="FILE",
        help="Repeat the run in this replay file, and report whether its findings and trace are the same.",
    ),
]
ModeOption = Annotated[
    Mode | None,
    typer.Option(
        "--mode",
        help=(
            "With promised, inject only faults that the cluster must survive. With beyond, inject worse "
            "faults: the cluster may stop but must not serve wrong data. [default: promised]"
        ),
    ),
]
DurationOption = Annotated[
    int | None,
    typer.Option("--duration-ms", min=1, help="Virtual duration of the fault phase in milliseconds. [default: 8000]"),
]


@command(
    app,
    "run",
    example="logcluster sim run --seeds 1..500\n"
    "logcluster sim run --seed 42 --trace\n"
    "logcluster sim run --replay sim-failures/seed-42.json",
)
def run(  # noqa: PLR0913  (one per option)
    settings: Settings,
    seed: SeedOption = None,
    seeds: SeedsOption = None,
    replay: ReplayOption = None,
    jobs: JobsOption = None,
    ablate: Annotated[
        str | None, typer.Option("--ablate", metavar="NAME", help="Disable this safeguard. See `sim list ablations`.")
    ] = None,
    mode: ModeOption = None,
    duration_ms: DurationOption = None,
    brokers: Annotated[
        int | None, typer.Option("--brokers", min=1, max=9, help="Number of brokers. [default: 3]")
    ] = None,
    transactions: TransactionsOption = None,
    schedules: SchedulesOption = None,
    queues: Annotated[bool | None, typer.Option("--queues", help="Include queue workers in every run.")] = None,
    kafka: Annotated[bool | None, typer.Option("--kafka", help="Include Kafka clients in every run.")] = None,
    moves: MovesOption = None,
    racks: RacksOption = None,
    old_copies: OldCopiesOption = None,
    damaged_files: DamagedFilesOption = None,
    exhaustion: ExhaustionOption = None,
    routing: RoutingOption = None,
    mqtt: MqttOption = None,
    sqs: SqsOption = None,
    tiering: TieringOption = None,
    standby: StandbyOption = None,
    backup: BackupOption = None,
    messaging: MessagingOption = None,
    shrink: Annotated[
        bool, typer.Option("--shrink", help="Reduce a failed run to the fewest faults that reproduce it.")
    ] = False,
    keep_going: KeepGoingOption = False,
    save: SaveOption = SAVE_DEFAULT,
    trace: Annotated[bool, typer.Option("--trace", help="Show the full timeline, even if the run passes.")] = False,
) -> None:
    """Run one seed, a range of seeds, or a replay file.

    The same seed with a different --duration-ms or --brokers is a different run. Each failure is saved as a replay
    file. Exits with code 1 if any run fails.
    """
    options = _options(
        ablation=ablate,
        mode=mode,
        duration_ms=duration_ms,
        brokers=brokers,
        transactions=transactions,
        schedules=schedules,
        queues=queues,
        kafka=kafka,
        moves=moves,
        racks=racks,
        old_copies=old_copies,
        damaged_files=damaged_files,
        exhaustion=exhaustion,
        routing=routing,
        mqtt=mqtt,
        sqs=sqs,
        tiering=tiering,
        standby=standby,
        backup=backup,
        messaging=messaging,
    )
    if sum(given is not None for given in (seed, seeds, replay)) != 1:
        raise typer.BadParameter("specify exactly one of --seed N, --seeds A..B and --replay FILE")
    if replay is not None and options:
        raise typer.BadParameter(
            "--replay uses the options in the file and cannot be combined with --ablate, --mode or similar options"
        )
    numbers = seed_range(seeds) if seeds is not None else range(0)
    require_simulator()
    if ablate is not None:
        _check_names("ablations", [ablate])
    from logcluster_sim.campaign import Job

    if replay is not None:
        _run_replay(settings, replay, shrink=shrink, save=save, trace=trace)
    elif seed is not None:
        job = Job(seed=seed, options=options, with_timeline=trace, history_directory=str(save))
        _run_single(settings, job, shrink=shrink, save=save, trace=trace)
    else:
        many = [Job(seed=number, options=options, history_directory=str(save)) for number in numbers]
        _run_many(settings, many, workers=jobs, keep_going=keep_going, shrink=shrink, save=save)


def _options(**given: object) -> dict[str, Any]:
    """Options of a run that were given; the others keep the defaults of `RunOptions`."""
    if given.get("standby"):
        names = ("moves", "racks", "routing", "mqtt", "sqs", "tiering", "backup", "messaging")
        faults = ("old_copies", "damaged_files", "exhaustion")
        others = [f"--{name.replace('_', '-')}" for name in (*names, *faults) if given.get(name)]
        if others or given.get("mode") == "beyond":
            conflict = others[0] if others else "--mode beyond"
            raise typer.BadParameter(f"--standby has its own workload and cannot be combined with {conflict}")
    return {
        name: value.value if isinstance(value, StrEnum) else value for name, value in given.items() if value is not None
    }


def _check_names(what: str, names: list[str]) -> None:
    from logcluster_sim.cli.campaigns import check_names

    check_names(what, names)


def _run_replay(settings: Settings, path: Path, *, shrink: bool, save: Path, trace: bool) -> None:
    from logcluster_sim.campaign import Job
    from logcluster_sim.report import read_replay

    try:
        replay = read_replay(path)
    except (OSError, ValueError) as error:
        raise typer.BadParameter(f"--replay: {error}") from error
    job = Job(
        kind=replay.kind,
        seed=replay.seed,
        options=replay.options,
        plan=replay.plan,
        with_timeline=trace,
        history_directory=str(save),
    )
    _run_single(settings, job, shrink=shrink, save=save, trace=trace, replay=replay, replay_file=path)


def _run_single(
    settings: Settings,
    job: Job,
    *,
    shrink: bool,
    save: Path,
    trace: bool,
    replay: Replay | None = None,
    replay_file: Path | None = None,
) -> None:
    """One run, shown whole. A replay file is written unless the run came from one and was not made smaller."""
    from logcluster_sim.campaign import WorkerPool
    from logcluster_sim.cli import campaigns, text

    with WorkerPool(1, from_sources=_has_ablation(job)) as pool:
        original = pool.run_one(job).report()
        report = original if original.passed or not shrink else campaigns.shrink(pool, original)
    if not report.passed and (replay is None or report is not original):
        replay_file = campaigns.save_failures(save, [report])[report.kind, report.seed]
    if settings.is_json:
        document = _report_json(report, replay_file)
        if replay is not None:
            document |= text.compare(replay, original)
        print_json(document)
    else:
        text.print_report(report, with_trace=trace, replay_file=replay_file)
        if replay is not None:
            text.print_replay_verdict(replay, original)
    campaigns.exit_unless_passed(has_failures=not report.passed, is_interrupted=False)


def _has_ablation(job: Job) -> bool:
    return job.options.get("ablation") is not None


def _report_json(report: SeedReport, replay_file: Path | None) -> dict[str, Any]:
    from dataclasses import asdict

    document = asdict(report)
    document["timeline"] = [{"at_ms": line.at_ms, "kind": line.kind, **line.facts} for line in report.timeline]
    return {**document, "passed": report.passed, "replay_file": None if replay_file is None else str(replay_file)}


def _run_many(
    settings: Settings, jobs: list[Job], *, workers: int | None, keep_going: bool, shrink: bool, save: Path
) -> None:
    """A campaign: run, make failures small, save them, sum up."""
    from logcluster.model.probes import PROBES
    from logcluster_sim.campaign import JOBS_PER_WORKER, WorkerPool, processors
    from logcluster_sim.cli import campaigns, text
    from logcluster_sim.report import CLUSTER_KIND, summarise

    # Runs of the cores leave nothing behind, and are so short that starting workers would count.
    jobs_per_worker = JOBS_PER_WORKER if jobs[0].kind == CLUSTER_KIND else 100 * JOBS_PER_WORKER
    from_sources = _has_ablation(jobs[0])
    with WorkerPool(workers or processors(), jobs_per_worker=jobs_per_worker, from_sources=from_sources) as pool:
        done = campaigns.run_jobs(pool, jobs, title="seeds", keep_going=keep_going)
    failures = [report for report in done.reports if not report.passed]
    files = campaigns.save_failures(save, failures)
    if shrink and failures and not done.is_interrupted:
        with WorkerPool(1, from_sources=from_sources) as pool:
            failures = campaigns.shrink_each_kind(pool, failures)
        files = campaigns.save_failures(save, failures)
    summary = summarise(
        done.reports, seeds_asked=len(jobs), elapsed_ms=done.elapsed_ms, is_interrupted=done.is_interrupted
    )
    # The cores count probes of their own; whole nodes hit those of the catalogue.
    known = list(PROBES) if all(job.kind == CLUSTER_KIND for job in jobs) else []
    if settings.is_json:
        print_json({**summary.to_json(known), "failed": [_failure_json(report, files) for report in failures]})
    else:
        if failures:
            first = failures[0]
            text.print_report(first, with_trace=False, replay_file=files[first.kind, first.seed])
            echo()
        text.print_summary(summary, failures, files, known)
    campaigns.exit_unless_passed(has_failures=bool(failures), is_interrupted=done.is_interrupted)


def _failure_json(report: SeedReport, files: dict[tuple[str, int], Path]) -> dict[str, Any]:
    return _report_json(replace(report, timeline=(), log=()), files.get((report.kind, report.seed)))


@command(
    app,
    "ablate",
    example="logcluster sim ablate fsync-before-ack\nlogcluster sim ablate --seeds 1000 --markdown ablations.md",
)
def ablate(
    settings: Settings,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="NAME...", help="Ablations to run. [default: all]")
    ] = None,
    seeds: Annotated[
        int,
        typer.Option(
            "--seeds", min=1, help="Maximum number of seeds to try for each ablation, by default from seed 1."
        ),
    ] = 1000,
    jobs: JobsOption = None,
    markdown: Annotated[
        Path | None,
        typer.Option("--markdown", metavar="FILE", help="Also write the results to this file as a Markdown table."),
    ] = None,
    from_known: Annotated[
        bool,
        typer.Option("--known", help="Use each ablation's scenario, or start at the seed that is known to detect it."),
    ] = False,
) -> None:
    """Verify that disabling each safeguard is detected.

    Reports how many seeds were needed to produce the expected finding. Exits with code 1 if any ablation is not
    detected.
    """
    require_simulator()
    from logcluster.runtime.files import write_whole
    from logcluster_sim.ablation_search import AblationSearch, Target, markdown_table, with_known_catch
    from logcluster_sim.campaign import WorkerPool, processors
    from logcluster_sim.cli import campaigns

    known = campaigns.catalogue("ablations")
    _check_names("ablations", names or [])
    targets = [
        Target(name, entry.safeguard, tuple(sorted(entry.expected)))
        for name, entry in known.items()
        if not names or name in names
    ]
    if from_known:
        targets = [with_known_catch(target) for target in targets]
    search = AblationSearch(targets, seeds_first=1, seeds_max=seeds)
    workers = WorkerPool(jobs or processors(), from_sources=True)
    with progress("ablations", total=len(targets), unit="ablations") as line, workers as pool:
        is_interrupted = campaigns.run_until_interrupt(
            pool, search, on_tick=lambda: line.update(search.decided, text=search.describe())
        )
    rows = [found.to_json() for found in search.searches if found.is_decided or not is_interrupted]
    if markdown is not None:
        write_whole(markdown, markdown_table(rows))
        note(f"wrote {markdown}")
    print_rows(settings, rows, ["ablation", "found_as", "seeds_needed", "seconds", "safeguard", "expected"])
    campaigns.exit_unless_passed(has_failures=not search.all_caught, is_interrupted=is_interrupted)


@command(app, "list", example="logcluster sim list ablations\nlogcluster sim list failpoints -o json")
def catalogue(
    settings: Settings,
    what: Annotated[Catalogue, typer.Argument(metavar="CATALOGUE", help="Catalogue to list.")],
) -> None:
    """List the simulator's faults, checks and scenarios."""
    require_simulator()
    from logcluster_sim.cli.campaigns import catalogue_rows, table_columns

    print_rows(settings, catalogue_rows(what.value), table_columns(what.value))


@command(app, "scenario", example="logcluster sim scenario\nlogcluster sim scenario kip-101 -o json")
def scenario(
    settings: Settings,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="NAME...", help="Scenarios to run. [default: all]")
    ] = None,
    jobs: JobsOption = None,
) -> None:
    """Run scripted reproductions of other systems' bugs.

    Each scenario must pass with its safeguard and fail without it. Otherwise, the exit code is 1.
    """
    require_simulator()
    from logcluster_sim.campaign import Job, JobList, WorkerPool, processors
    from logcluster_sim.cli import campaigns

    known = campaigns.catalogue("scenarios")
    _check_names("scenarios", names or [])
    chosen = [name for name in known if not names or name in names]
    source = JobList([Job(kind="scenario", name=name) for name in chosen])
    workers = WorkerPool(jobs or processors(), from_sources=True)
    with progress("scenarios", total=len(chosen), unit="scenarios") as line, workers as pool:
        is_interrupted = campaigns.run_until_interrupt(pool, source, on_tick=lambda: line.update(len(source.outcomes)))
    outcomes = {outcome.job.name: outcome for outcome in source.outcomes}
    rows = [campaigns.scenario_row(known[name], outcomes[name]) for name in chosen if name in outcomes]
    if settings.is_json:
        print_json(rows)
    else:
        print_table(["name", "title", "with_safeguard", "without_safeguard", "passed", "source"], rows)
        for row in rows:
            if row["detail"]:
                note(f"{row['name']}: {row['detail']}")
    campaigns.exit_unless_passed(has_failures=not all(row["passed"] for row in rows), is_interrupted=is_interrupted)


@command(
    app,
    "crash-points",
    example="logcluster sim crash-points --shard 1/100\n"
    "logcluster sim crash-points --count\n"
    "logcluster sim crash-points --case retention/1/120/power-loss",
)
def crash_points(
    settings: Settings,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="SCRIPT...", help="Scripts to run. See `sim list crash-scripts`. [default: all]"),
    ] = None,
    shard: Annotated[
        str | None, typer.Option("--shard", metavar="K/N", help="Run part K of N equal parts; K starts at 1.")
    ] = None,
    seeds: Annotated[
        str | None,
        typer.Option("--seeds", metavar="A..B", help=f"Run each script with these seeds. [default: {CRASH_SEEDS}]"),
    ] = None,
    count: Annotated[bool, typer.Option("--count", help="Count the cases instead of running them.")] = False,
    case: Annotated[
        str | None, typer.Option("--case", metavar="CASE", help="Replay one case, and show its trace.")
    ] = None,
    ablate: Annotated[
        str | None, typer.Option("--ablate", metavar="NAME", help="Disable this safeguard. See `sim list ablations`.")
    ] = None,
    jobs: JobsOption = None,
    keep_going: Annotated[bool, typer.Option("--keep-going", help="Continue after a case fails.")] = False,
) -> None:
    """Crash short cluster runs at every disk operation.

    Each case kills a node or cuts the power at one operation, lets the cluster recover, and verifies it. Exits with
    code 1 if any case fails.
    """
    if case is not None and (names or shard or seeds or count):
        raise typer.BadParameter("--case cannot be combined with scripts, --shard, --seeds or --count")
    numbers = seed_range(seeds or CRASH_SEEDS)
    require_simulator()
    from logcluster_sim.cli import crashes

    if ablate is not None:
        _check_names("ablations", [ablate])
    if case is not None:
        crashes.replay(settings, case, ablate)
        return
    part = crashes.parse_shard("1/1" if shard is None else shard)
    planned = crashes.plan(names or [], numbers, part, ablation=ablate, only_count=count, keep_going=keep_going)
    crashes.run(settings, planned, workers=jobs)


@command(
    app,
    "lasting",
    example="logcluster sim lasting --list\n"
    "logcluster sim lasting 'three/*-disk/*'\n"
    "logcluster sim lasting three/cut/controller-voter --trace",
)
def lasting(
    settings: Settings,
    patterns: Annotated[
        list[str] | None,
        typer.Argument(metavar="PATTERN...", help="Names of cases, with * as a wildcard. [default: all]"),
    ] = None,
    only_list: Annotated[bool, typer.Option("--list", help="List the cases instead of running them.")] = False,
    seed: Annotated[int, typer.Option("--seed", metavar="N", min=0, max=SEED_MAX, help="Seed of every case.")] = 1,
    hold: Annotated[
        int, typer.Option("--hold", metavar="SECONDS", min=1, max=3_600, help="Virtual time for which the fault lasts.")
    ] = 20,
    trace: Annotated[bool, typer.Option("--trace", help="Show the logs and the timeline of each case.")] = False,
    invariants: Annotated[
        bool, typer.Option("--invariants", help="Also check the invariants, which is slower.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="The same as -o json.")] = False,
    jobs: JobsOption = None,
) -> None:
    """Check that clients are served while a single fault lasts.

    Each case applies one network, disk or process fault to a cluster with default settings, and reports the longest
    pause for each kind of client, in seconds. Exits with code 1 if any case fails.
    """
    require_simulator()
    from logcluster_sim.cli import lasting_faults

    if as_json:
        settings = replace(settings, output=OutputFormat.JSON)
    names = lasting_faults.select(patterns or ["*"])
    if only_list:
        lasting_faults.print_names(settings, names)
    else:
        options = {"hold_ms": hold * 1000, "with_trace": trace, "with_invariants": invariants}
        lasting_faults.run(settings, names, seed=seed, options=options, workers=jobs)


@command(app, "cores", example="logcluster sim cores --seeds 1..2000 --kind raft")
def cores(
    settings: Settings,
    seeds: Annotated[str, typer.Option("--seeds", metavar="A..B", help="Run this inclusive range of seeds.")],
    kind: Annotated[Core, typer.Option("--kind", help="Core to simulate.")] = Core.BOTH,
    ablate: Annotated[
        str | None,
        typer.Option("--ablate", metavar="NAME", help="Disable this safeguard of the core that --kind selects."),
    ] = None,
    moves: Annotated[
        bool, typer.Option("--moves", help="Also move the partition between brokers in replication runs.")
    ] = False,
    jobs: JobsOption = None,
    keep_going: KeepGoingOption = False,
    save: SaveOption = SAVE_DEFAULT,
) -> None:
    """Simulate only the Raft and replication cores.

    Runs without nodes, disks or sockets, and is many times faster than `sim run`. Exits with code 1 if any run fails.
    """
    numbers = seed_range(seeds)
    if ablate is not None and kind is Core.BOTH:
        raise typer.BadParameter("--ablate requires --kind raft or --kind replication")
    require_simulator()
    if ablate is not None:
        _check_names(f"{kind.value}-ablations", [ablate])
    from logcluster_sim.campaign import Job

    options = _options(ablation=ablate, moves=moves or None)
    kinds = [Core.RAFT, Core.REPLICATION] if kind is Core.BOTH else [kind]
    many = [Job(kind=core.value, seed=number, options=options) for number in numbers for core in kinds]
    _run_many(settings, many, workers=jobs, keep_going=keep_going, shrink=False, save=save)
