"""`logcluster dev`: runs a local cluster of real broker processes and injects simple faults.

The cluster lives in a directory with `dev.json` and, for each node, node.toml, node.log and its data. Without
`--detach`, the command stays in the foreground and stops the brokers when it is interrupted. With it, the brokers
outlive the command.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import ExitCode, command, new_group
from logcluster.cli.completion import complete_local_brokers
from logcluster.cli.dev_applications import (
    application_lines,
    application_urls,
    await_applications,
    listener_lines,
    spawn_applications,
    warn_of_taken_ports,
)
from logcluster.cli.dev_profile import profile_conflict, warn_of_profile
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_rows, progress
from logcluster.cli.terminal import echo
from logcluster.client.profiles.settings import BOOTSTRAP_DEFAULT
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.testing.devcluster.state import DevCluster

app = new_group("Run a local cluster for development and testing.")

NODES_MAX: Final = 32
PORT_DEFAULT: Final = 7070

DataOption = Annotated[
    Path | None,
    typer.Option(
        "--data",
        metavar="DIR",
        envvar="LOGCLUSTER_DEV_DIR",
        help="Directory of the cluster. [default: $XDG_STATE_HOME/logcluster/dev, or ~/.local/state/logcluster/dev]",
    ),
]
NodeArgument = Annotated[
    int, typer.Argument(metavar="ID", help="Broker id, starting at 0.", autocompletion=complete_local_brokers)
]


def _directory(data: Path | None) -> Path:
    from logcluster.testing.devcluster.directory import chosen_directory

    return data.expanduser().resolve() if data is not None else chosen_directory()


@command(app, "up", example="logcluster dev up -n 3 --detach\nlogcluster dev up -n 1 --port 9000 --data /tmp/cluster")
async def up(
    settings: Settings,
    nodes: Annotated[
        int | None,
        typer.Option(
            "-n", "--nodes", min=1, max=NODES_MAX, help="Number of brokers. [default: 3, or as many as before]"
        ),
    ] = None,
    data: DataOption = None,
    port: Annotated[
        int, typer.Option("--port", min=1, max=65535, help="gRPC port of broker 0. Each further broker adds 10.")
    ] = PORT_DEFAULT,
    machines: Annotated[
        int | None,
        typer.Option(
            "--machines",
            min=1,
            max=NODES_MAX,
            help=(
                "Number of machines to simulate. Broker i runs on machine i modulo this number, and the replicas "
                "of a partition are placed on different machines."
            ),
        ),
    ] = None,
    racks: Annotated[
        str | None,
        typer.Option("--racks", metavar="NAME,...", help="Rack names, which are assigned to the brokers in turn."),
    ] = None,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach", help="Leave the brokers running in the background. Without it, they run until Ctrl-C."
        ),
    ] = False,
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="SECTION.KEY=VALUE", help="Override a node setting on all brokers. Can be repeated."
        ),
    ] = None,
    no_console: Annotated[bool, typer.Option("--no-console", help="Do not start the web console.")] = False,
    no_registry: Annotated[bool, typer.Option("--no-registry", help="Do not start the schema registry.")] = False,
) -> None:
    """Start a local cluster and wait until it is ready.

    Broker i listens for gRPC on port + 10*i. Its lane port is 1 higher, its HTTP port 2 higher, its Kafka port 3
    higher, its AMQP port 4 higher, its MQTT port 5 higher, and its SQS port 6 higher. The first three nodes are
    controllers and brokers; further nodes are brokers only. The schema registry listens on port + 7, and the web
    console on port + 8. If one of them cannot start, or an AMQP, MQTT or SQS port is taken, the command prints a
    warning and still succeeds.

    The directory contains `dev.json`, `cluster.secret`, `registry.log`, `console.log` and, for each node, `node.toml`,
    `node.log` and `data/`. Data from an earlier run is reused; `dev down --purge` deletes it. Brokers from `dev add`
    start too, and decommissioned ones do not. If a node only waits to be added as a voter, the command
    succeeds and shows what to run.

    With the default port and the default directory (or `LOGCLUSTER_DEV_DIR`), other commands find any running broker
    automatically. Otherwise, set `LOGCLUSTER_BOOTSTRAP` as the output shows. Applications connect to the addresses on
    the `bootstrap` line.
    """
    from logcluster.runtime.clock import perf_counter_ns
    from logcluster.testing.devcluster.growth import open_or_create
    from logcluster.testing.devcluster.state import locked

    rack_names = None if racks is None else [_rack(name, "--racks") for name in racks.split(",")]
    directory = _directory(data)
    stop_requested = _stop_on_signals()
    with locked(directory), _hints_for(directory):
        cluster = open_or_create(directory, nodes=nodes, port=port, machines=machines, racks=rack_names)
        try:
            started_ns = perf_counter_ns()
            names = [name for name, is_off in (("registry", no_registry), ("console", no_console)) if not is_off]
            changes = await _start_all(settings, cluster, overrides or [], stop_requested, names, detach=detach)
            ready_ms = (perf_counter_ns() - started_ns) // 1_000_000
        except BaseException:
            # Whatever ended the start, processes that did start must not stay behind.
            await cluster.stop_applications()
            await cluster.processes.stop(timeout_ms=3_000)
            raise
    await _report_up(settings, cluster, ready_ms, changes, detach=detach)
    if not detach:
        await _stay(directory, stop_requested)
        await cluster.stop_applications()


def _rack(name: str, option: str) -> str:
    if not name.strip() or not name.isprintable():
        raise typer.BadParameter(f"a rack name must be printable and not empty, but got {name!a}", param_hint=option)
    return name.strip()


@command(app, "add", example="logcluster dev add\nlogcluster dev add -n 2 --rack b")
async def add(
    settings: Settings,
    nodes: Annotated[int, typer.Option("-n", "--nodes", min=1, max=NODES_MAX, help="Number of brokers to add.")] = 1,
    rack: Annotated[
        str | None,
        typer.Option("--rack", metavar="NAME", help="Rack of the new brokers. [default: the smallest rack, if any]"),
    ] = None,
    first_id: Annotated[
        int | None,
        typer.Option("--id", metavar="ID", min=0, help="ID of the first new broker. [default: the next unused ID]"),
    ] = None,
    gateway: Annotated[
        bool, typer.Option("--gateway", help="Add brokers that serve clients but host no replicas.")
    ] = False,
    data: DataOption = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="SECTION.KEY=VALUE", help="Override a node setting on the new brokers. Can be repeated."
        ),
    ] = None,
) -> None:
    """Add brokers to the running local cluster.

    The command waits until they are ready. Broker i listens on the ports described in `dev up`, and starts with the
    --set options of the last `dev up`. It has no replicas until you create topics or run `cluster rebalance`. It can
    take over the vote of a node that is decommissioned. A local cluster has at most 32 brokers.
    """
    from logcluster.testing.devcluster.cluster import start_timeout_ms
    from logcluster.testing.devcluster.growth import add_brokers

    with _loaded(data) as cluster:
        if len(cluster.processes.members) + nodes > NODES_MAX:
            message = f"the cluster has {len(cluster.processes.members)} brokers, and the maximum is {NODES_MAX}"
            raise typer.BadParameter(message, param_hint="--nodes")
        added = await add_brokers(
            cluster,
            nodes,
            rack=None if rack is None else _rack(rack, "--rack"),
            first_id=first_id,
            is_gateway=gateway,
            overrides=overrides or [],
            timeout_ms=settings.timeout_ms if settings.has_timeout else start_timeout_ms(),
        )
    warn_of_taken_ports(cluster)
    rows = [row for row in await _status_rows(cluster) if row["broker_id"] in added]
    if settings.is_json:
        print_json({"broker_id": added[0], "broker_ids": added, "brokers": rows, **_addresses(cluster)})
        return
    for row in rows:
        in_rack = f"  rack {row['rack']}" if row["rack"] else ""
        echo(f"added {_broker_line(row)}{in_rack}")
    for line in listener_lines(cluster):
        echo(f"  {line}")
    if not gateway:
        echo(f"  next, move replicas there: {_hint_prefix(cluster)}logcluster cluster rebalance --wait")
        echo("  (with balance.on_new_broker=true, that starts by itself)")


def _addresses(cluster: DevCluster) -> dict[str, object]:
    return {
        "bootstrap": cluster.bootstrap,
        "bootstrap_servers": cluster.bootstrap_servers,
        "kafka_bootstrap_servers": cluster.kafka_bootstrap_servers,
        "amqp_urls": cluster.processes.amqp_urls,
        "mqtt_urls": cluster.processes.mqtt_urls,
        "sqs_urls": cluster.processes.sqs_urls,
    }


def _broker_line(row: dict[str, object]) -> str:
    return f"broker {row['broker_id']}  gRPC {row['grpc']}  lane {row['lane_port']}  HTTP {row['http_port']}"


async def _stay(directory: Path, stop_requested: asyncio.Event) -> None:
    """Wait for a signal, or until no broker is left; then stop what still runs.

    The state file is read again each time, because other `logcluster dev` commands start and stop brokers meanwhile.
    """
    from logcluster.model.errors import NotFound
    from logcluster.testing.devcluster.processes import ProcessState
    from logcluster.testing.devcluster.state import DevCluster, locked

    while not stop_requested.is_set():
        try:
            processes = DevCluster.load(directory).processes
        except NotFound:
            note("the cluster was deleted")
            return
        if all(processes.state(node_id) is ProcessState.STOPPED for node_id in processes.plans):
            note("all brokers have stopped")
            return
        with suppress(TimeoutError):
            await asyncio.wait_for(stop_requested.wait(), timeout=0.5)
    note("stopping the brokers ...")
    with locked(directory):
        await DevCluster.load(directory).processes.stop()
    note(f"stopped; the data is kept in {directory}")


def _stop_on_signals() -> asyncio.Event:
    stop_requested = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop_requested.set)
    return stop_requested


async def _start_all(
    settings: Settings,
    cluster: DevCluster,
    overrides: list[str],
    stop_requested: asyncio.Event,
    applications: list[str],
    *,
    detach: bool,
) -> dict[int, str]:
    """Start the nodes and applications. Returns the change of the voters that each node still waits for, if any."""
    from logcluster.testing.devcluster.cluster import start_timeout_ms

    await cluster.stop_applications()  # those of a run whose brokers were all killed
    processes, cluster.overrides = cluster.processes, overrides
    processes.write_configs(cluster_id=cluster.cluster_id)
    node_ids = [plan.node_id for plan in processes.members]
    with progress("starting brokers", total=len(node_ids), unit="broker") as bar:
        processes.spawn_noted(node_ids, note=cluster.save, overrides=overrides)
        spawn_applications(cluster, applications, ends_with_caller=not detach)
        ready: list[int] = []

        def on_ready(node_id: int) -> None:
            ready.append(node_id)
            bar.update(len(ready))

        def is_stopping() -> bool:
            return stop_requested.is_set()

        timeout_ms = settings.timeout_ms if settings.has_timeout else start_timeout_ms()
        # Changing the voters takes a running cluster, so a node that waits for that must not fail the start.
        probes = await processes.wait_ready(
            timeout_ms=timeout_ms, on_ready=on_ready, is_stopping=is_stopping, needs_votes=False
        )
    await await_applications(cluster, timeout_ms=timeout_ms, is_stopping=is_stopping)
    return {node_id: change for node_id in sorted(probes) if (change := probes[node_id].awaited_voter_change)}


def _note_voter_change(cluster: DevCluster, node_id: int, change: str) -> None:
    note(
        f"warning: node {node_id} does not vote yet; run: "
        f"{_hint_prefix(cluster)}logcluster cluster quorum {change} {node_id} --wait"
    )


async def _report_up(
    settings: Settings, cluster: DevCluster, ready_ms: int, changes: dict[int, str], *, detach: bool
) -> None:
    rows = await _status_rows(cluster)
    for node_id, change in changes.items():
        _note_voter_change(cluster, node_id, change)
    warn_of_taken_ports(cluster)
    warn_of_profile(cluster.bootstrap_servers)
    if settings.is_json:
        print_json(
            {
                **_addresses(cluster),
                **application_urls(cluster),
                "cluster_id": cluster.cluster_id,
                "directory": str(cluster.directory),
                "ready_ms": ready_ms,
                "brokers": rows,
                "awaited_voter_changes": {str(node_id): change for node_id, change in changes.items()},
            }
        )
        return
    echo(f"{count_text(len(rows), 'broker')} up in {ready_ms / 1000:.1f} s")
    for row in rows:
        echo(f"  {_broker_line(row)}")
    echo(f"  bootstrap {cluster.bootstrap_servers}")
    echo(f"  Kafka clients: {cluster.kafka_bootstrap_servers}")
    for line in (*listener_lines(cluster), *application_lines(cluster)):
        echo(f"  {line}")
    echo(f"  data in {cluster.directory}")
    prefix = _hint_prefix(cluster)
    echo(f"  next: {prefix}logcluster topic create orders -p 6 -r {min(3, len(rows))}")
    echo(f"  kill one: logcluster dev kill {rows[-1]['broker_id']}{_data_option(cluster.directory)}")
    echo(f"  stop: {'logcluster dev down' + _data_option(cluster.directory) if detach else 'Ctrl-C'}")


def _hint_prefix(cluster: DevCluster) -> str:
    """Return the environment assignment that commands need to find this cluster, or an empty string."""
    from logcluster.testing.devcluster.state import running_with

    found = running_with(BOOTSTRAP_DEFAULT)
    is_found = bool(found) and set(found) <= set(cluster.bootstrap_servers.split(","))
    return (
        ""
        if is_found and profile_conflict(cluster.bootstrap_servers) is None
        else f"LOGCLUSTER_BOOTSTRAP={cluster.bootstrap_servers} "
    )


def _data_option(directory: Path) -> str:
    from logcluster.testing.devcluster.directory import default_directory

    return "" if directory.resolve() == default_directory().resolve() else f" --data {shlex.quote(str(directory))}"


@contextmanager
def _hints_for(directory: Path) -> Iterator[None]:
    """Add `--data` to the `dev` commands in hints: without it they would stop or purge another cluster."""
    from logcluster.model.errors import LogClusterError

    try:
        yield
    except LogClusterError as error:
        error.hint = re.sub(
            r"(?<=`)(logcluster )?dev [^`]+", lambda found: found[0] + _data_option(directory), error.hint
        )
        raise


async def _status_rows(cluster: DevCluster) -> list[dict[str, object]]:
    from logcluster.testing.devcluster.probe import readiness
    from logcluster.testing.devcluster.processes import ProcessState

    rows: list[dict[str, object]] = []
    for plan in cluster.processes.members:
        state = cluster.processes.state(plan.node_id)
        probe = await readiness(plan, timeout_ms=300) if state is ProcessState.RUNNING else None
        rows.append(
            {
                "broker_id": plan.node_id,
                "process": state.value,
                "ready": bool(probe and probe.is_ready),
                "pid": cluster.processes.pid(plan.node_id),
                "grpc": plan.grpc_endpoint,
                "lane_port": plan.ports.lane,
                "http_port": plan.ports.http,
                "kafka_port": plan.ports.kafka,
                "amqp_port": cluster.processes.optional_ports.get((plan.node_id, "amqp")) or None,
                "mqtt_port": cluster.processes.optional_ports.get((plan.node_id, "mqtt")) or None,
                "sqs_port": cluster.processes.optional_ports.get((plan.node_id, "sqs")) or None,
                "roles": plan.roles,
                "rack": plan.rack,
                "gateway": plan.is_gateway,
                "log": str(plan.log_path),
            }
        )
    return rows


@command(app, "status", example="logcluster dev status -o json")
async def status(settings: Settings, data: DataOption = None) -> None:
    """Show the brokers and applications of the local cluster.

    Exits with code 5 if any broker is not ready. Decommissioned brokers are left out.
    """
    from logcluster.testing.devcluster.state import DevCluster

    cluster = DevCluster.load(_directory(data))
    # The JSON form is a list of brokers, so each of them carries the applications' addresses.
    rows = [{**row, **application_urls(cluster)} for row in await _status_rows(cluster)]
    print_rows(settings, rows, ["broker_id", "process", "ready", "pid", "grpc", "lane_port", "http_port", "log"])
    for line in [] if settings.is_json else (*listener_lines(cluster), *application_lines(cluster)):
        echo(line)
    if not all(row["ready"] for row in rows):
        raise typer.Exit(ExitCode.UNAVAILABLE)


@command(app, "kill", example="logcluster dev kill 1\nlogcluster dev kill --machine 0")
async def kill(
    settings: Settings,
    node_id: Annotated[
        int | None,
        typer.Argument(metavar="ID", help="Broker id, starting at 0.", autocompletion=complete_local_brokers),
    ] = None,
    machine: Annotated[
        int | None,
        typer.Option(
            "--machine", help="Kill all brokers of this simulated machine, numbered from 0. See `dev up --machines`."
        ),
    ] = None,
    data: DataOption = None,
) -> None:
    """Kill a broker with SIGKILL to simulate a crash."""
    if (node_id is None) == (machine is None):
        raise typer.BadParameter("specify either a broker id or --machine")
    if node_id is None:
        assert machine is not None
        await _kill_machine(settings, machine, data)
        return
    with _loaded(data) as cluster:
        pid = cluster.processes.pid(node_id) if node_id in cluster.processes.plans else None
        await cluster.processes.kill(node_id)
    done(
        settings,
        {"broker_id": node_id, "process": "stopped", "pid": pid},
        f"killed broker {node_id} (pid {pid})   "
        f"start it again: logcluster dev start {node_id}{_data_option(cluster.directory)}",
    )


async def _kill_machine(settings: Settings, machine: int, data: Path | None) -> None:
    from logcluster.model.errors import InvalidRequest, NotFound
    from logcluster.testing.devcluster.layout import machine_name
    from logcluster.testing.devcluster.processes import ProcessState

    name = machine_name(machine)
    with _loaded(data) as cluster:
        there = [plan.node_id for plan in cluster.plans if plan.machine == name]
        if not there:
            known = (
                f"the cluster has {cluster.machines} machines, numbered from 0"
                if cluster.machines
                else "simulate machines with `logcluster dev up --machines 3`"
            )
            raise NotFound(f"machine {machine} has no brokers", hint=known)
        running = [node_id for node_id in there if cluster.processes.state(node_id) is not ProcessState.STOPPED]
        if not running:
            raise InvalidRequest(
                f"no broker of machine {machine} is running", hint="start one with `logcluster dev start ID`"
            )
        await cluster.processes.kill(*running)
    names = ", ".join(map(str, running))
    done(settings, {"machine": machine, "broker_ids": running, "process": "stopped"}, f"killed brokers {names}")


@command(app, "pause", example="logcluster dev pause 1")
async def pause(settings: Settings, node_id: NodeArgument, data: DataOption = None) -> None:
    """Suspend a broker with SIGSTOP to simulate a hang.

    Its connections stay open, but it does not respond.
    """
    with _loaded(data) as cluster:
        await cluster.processes.pause(node_id)
    done(
        settings,
        {"broker_id": node_id, "process": "paused", "pid": cluster.processes.pid(node_id)},
        f"paused broker {node_id}   resume it: logcluster dev resume {node_id}{_data_option(cluster.directory)}",
    )


@command(app, "resume", example="logcluster dev resume 1")
async def resume(settings: Settings, node_id: NodeArgument, data: DataOption = None) -> None:
    """Resume a paused broker with SIGCONT."""
    with _loaded(data) as cluster:
        await cluster.processes.resume(node_id)
    done(
        settings,
        {"broker_id": node_id, "process": "running", "pid": cluster.processes.pid(node_id)},
        f"resumed broker {node_id}",
    )


@command(app, "start", example="logcluster dev start 1")
async def start(
    settings: Settings,
    node_id: NodeArgument,
    data: DataOption = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Override a node setting. Can be repeated."),
    ] = None,
) -> None:
    """Start a stopped broker and wait until it is ready.

    The broker keeps its data and the --set options of `dev up`. Options given here take precedence, until it stops.
    """
    with _loaded(data) as cluster:
        cluster.processes.spawn_noted([node_id], note=cluster.save, overrides=[*cluster.overrides, *(overrides or [])])
        probes = await cluster.processes.wait_ready([node_id], timeout_ms=settings.timeout_ms, needs_votes=False)
        cluster.processes.check_member(node_id)  # it may have been decommissioned while it was stopped
    warn_of_taken_ports(cluster)
    if change := probes[node_id].awaited_voter_change:
        _note_voter_change(cluster, node_id, change)
    done(
        settings,
        {"broker_id": node_id, "process": "running", "pid": cluster.processes.pid(node_id)},
        f"started broker {node_id} (pid {cluster.processes.pid(node_id)})",
    )


@command(app, "down", example="logcluster dev down\nlogcluster dev down --purge")
async def down(
    settings: Settings,
    data: DataOption = None,
    purge: Annotated[bool, typer.Option("--purge", help="Also delete the cluster's data.")] = False,
) -> None:
    """Stop the local cluster and its applications.

    Brokers receive SIGTERM, and SIGKILL if they are still running after --timeout (default: 15s). The data is kept
    unless --purge is given.
    """
    from logcluster.testing.devcluster.cluster import STOP_TIMEOUT_MS
    from logcluster.testing.devcluster.processes import ProcessState

    timeout_ms = settings.timeout_ms if settings.has_timeout else STOP_TIMEOUT_MS
    with _loaded(data) as cluster:
        count = sum(cluster.processes.state(node_id) is not ProcessState.STOPPED for node_id in cluster.processes.plans)
        await cluster.stop_applications()
        killed, members = await cluster.processes.stop(timeout_ms=timeout_ms), cluster.processes.members
        if purge:
            _delete(cluster)
    facts: dict[str, object] = {
        "stopped": [plan.node_id for plan in members],
        "killed": killed,
        "purged": purge,
        "directory": str(cluster.directory),
    }
    what = f"stopped {count_text(count, 'broker')}" + (f", of which {len(killed)} had to be killed" if killed else "")
    rest = (
        "deleted the data"
        if purge
        else (
            f"the data is kept in {cluster.directory} (delete it: logcluster dev down "
            f"--purge{_data_option(cluster.directory)})"
        )
    )
    done(settings, facts, f"{what}; {rest}")


def _delete(cluster: DevCluster) -> None:
    """Delete what `dev up` made, and nothing else that may lie in the directory."""
    from logcluster.testing.devcluster.directory import STATE_FILE

    cluster.processes.remove_files()
    for application in cluster.applications.values():
        application.plan.log_path.unlink(missing_ok=True)
    (cluster.directory / STATE_FILE).unlink(missing_ok=True)


@contextmanager
def _loaded(data: Path | None) -> Iterator[DevCluster]:
    """The dev cluster of a directory, under its lock."""
    from logcluster.testing.devcluster.state import DevCluster, locked

    directory = _directory(data)
    DevCluster.load(directory)
    with locked(directory), _hints_for(directory):
        yield DevCluster.load(directory)
