"""`logcluster cluster init` and `cluster install`. Modules that need `cryptography` are imported when they run."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import CommandFailed, ExitCode, command, run_coroutine
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json
from logcluster.cli.passwords import first_line
from logcluster.cli.server_extra import require_server_extra
from logcluster.cli.terminal import echo
from logcluster.model.caller import NODE_USER

if TYPE_CHECKING:
    from logcluster.cli.machines.folder import ClusterFolder, Files
    from logcluster.cli.machines.nodes import Node

DIRECTORY: Final = Path("cluster")
START_TIMEOUT_MS: Final = 300_000

DirectoryOption = Annotated[Path, typer.Option("--dir", metavar="DIR", help="Folder with the cluster's files.")]


def register(group: typer.Typer) -> None:
    """Add the commands to the group `cluster`."""
    command(
        group,
        "init",
        example="logcluster cluster init 10.0.1.10 10.0.1.11 10.0.1.12 --name logs.example.net\n"
        "logcluster cluster init --add 10.0.1.13\nlogcluster cluster init --renew",
    )(cluster_init)
    command(
        group,
        "install",
        example="logcluster cluster install --wheel logcluster-*.whl\n"
        "logcluster cluster install 10.0.1.13 --wheel logcluster-*.whl --ssh 'ssh -l ubuntu'",
    )(cluster_install)


def cluster_init(
    settings: Settings,
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar="HOST...", help="DNS name or IP address at which nodes and clients reach a machine."),
    ] = None,
    directory: DirectoryOption = DIRECTORY,
    names: Annotated[
        list[str] | None,
        typer.Option(
            "--name",
            metavar="NAME",
            help="Another name or address for the certificates, such as a load balancer's. Can be repeated.",
        ),
    ] = None,
    cluster_id: Annotated[
        str | None, typer.Option("--id", metavar="ID", help="Permanent name of the cluster. [default: a random one]")
    ] = None,
    ipv6: Annotated[bool, typer.Option("--ipv6", help="The DNS names have IPv6 addresses only.")] = False,
    add: Annotated[bool, typer.Option("--add", help="Add the hosts to the cluster in --dir.")] = False,
    renew: Annotated[
        bool, typer.Option("--renew", help="Issue new certificates for the hosts, or for all nodes in --dir.")
    ] = False,
) -> None:
    """Write the files of a secured cluster.

    The folder gets a CA, the cluster secret, the administrator's password and a client profile, and for each host a
    certificate, a configuration, a systemd unit and an installer. Up to five of the first hosts vote.

    The command contacts no machine, and overwrites no file. `logcluster cluster install` takes the files to the hosts.
    """
    if add and renew:
        raise typer.BadParameter("--add and --renew cannot be combined")
    if cluster_id is not None and (add or renew):
        raise typer.BadParameter("--id applies only to a new cluster")
    if ipv6 and renew:
        raise typer.BadParameter("--ipv6 applies only to new nodes")
    if not hosts and not renew:
        raise typer.BadParameter("give the name or address of each machine")
    require_server_extra("logcluster cluster init")
    from logcluster.cli.machines.folder import ClusterFolder
    from logcluster.cli.machines.nodes import checked_name
    from logcluster.runtime.clock import SystemClock

    folder, now = ClusterFolder(directory), datetime.fromtimestamp(SystemClock().now_ms() / 1000, UTC)
    with _as_usage_error():
        names = [checked_name(name) for name in names or ()]
    if renew:
        _renew(settings, folder, hosts or (), names, now)
    elif add:
        _add(settings, folder, hosts or (), names, now, is_ipv6=ipv6)
    else:
        _create(settings, folder, _first_nodes(hosts or (), cluster_id, is_ipv6=ipv6), names, now)


def _first_nodes(hosts: Sequence[str], cluster_id: str | None, *, is_ipv6: bool) -> list[Node]:
    from logcluster.cli.machines.nodes import first_nodes
    from logcluster.client.profiles.document import check_name
    from logcluster.runtime.entropy import SystemEntropy

    if cluster_id is None:
        cluster_id = f"cluster-{SystemEntropy().random_id().hex()[:8]}"
    with _as_usage_error("--id also names the profile, and "):
        check_name(cluster_id)
    with _as_usage_error():
        return first_nodes(hosts, cluster_id=cluster_id, is_ipv6=is_ipv6)


def _create(settings: Settings, folder: ClusterFolder, nodes: list[Node], names: list[str], now: datetime) -> None:
    folder.create(nodes, names, _shipped_files(), now=now)
    steps = [_install_command(folder, (), has_wheel=True), _profile_command(folder), "logcluster doctor"]
    _report(settings, folder, nodes, f"wrote the files of {nodes[0].cluster_id} to {folder.path}", steps)
    if len(nodes) < 3:
        note("warning: a cluster needs three machines to keep working when one fails")


def _add(
    settings: Settings, folder: ClusterFolder, hosts: Sequence[str], names: list[str], now: datetime, *, is_ipv6: bool
) -> None:
    from logcluster.cli.machines.folder import CONFIG
    from logcluster.cli.machines.nodes import edited_keys, further_nodes

    with folder.locked() as existing:
        with _as_usage_error():
            nodes = further_nodes(hosts, existing, is_ipv6=is_ipv6)
        folder.add(nodes, names, _shipped_files(), now=now)
    steps = [_install_command(folder, nodes, has_wheel=True), _profile_command(folder)]
    _report(settings, folder, nodes, f"added to {folder.path}", [*steps, "logcluster cluster rebalance --wait"])
    configs = [(folder.of(node) / CONFIG).read_text(encoding="utf-8-sig") for node in existing]
    if edited := sorted({key for config in configs for key in edited_keys(config)}):
        note(f"note: you have changed {', '.join(edited)} on other nodes; copy what applies before you install")
    if len(nodes[0].voters) < 3 <= len(existing) + len(nodes):
        note("note: a single node votes; make two more voters with `logcluster cluster quorum add ID --wait`")


def _renew(settings: Settings, folder: ClusterFolder, hosts: Sequence[str], names: list[str], now: datetime) -> None:
    with folder.locked() as existing:
        nodes = _chosen(folder, existing, hosts)
        replaced = folder.renew(nodes, names, now=now)
    steps = [_install_command(folder, nodes if hosts else (), has_wheel=False)]
    _report(settings, folder, nodes, f"renewed the certificates; the previous ones are in {replaced}", steps)


def cluster_install(
    settings: Settings,
    hosts: Annotated[
        list[str] | None, typer.Argument(metavar="HOST...", help="Machines to install on. [default: all]")
    ] = None,
    directory: DirectoryOption = DIRECTORY,
    wheel: Annotated[
        Path | None,
        typer.Option(
            "--wheel", metavar="FILE", exists=True, dir_okay=False, help="Package for machines without logcluster."
        ),
    ] = None,
    ssh: Annotated[
        str, typer.Option("--ssh", metavar="COMMAND", help="Command that logs in to a host, with its options.")
    ] = "ssh",
) -> None:
    """Install and start the nodes over SSH.

    The command copies each node's folder from `logcluster cluster init` to its machine, and runs its install.sh as
    root. It then waits for the nodes, for 5 minutes or --timeout, and creates the administrator if there is no user.

    A node that is already installed only gets its renewed certificate, and is not restarted.
    """
    require_server_extra("logcluster cluster install")
    from logcluster.cli.machines.folder import ClusterFolder
    from logcluster.cli.machines.ssh import install_on

    with _as_usage_error("--ssh: "):
        login = shlex.split(ssh)
    if not login:
        raise typer.BadParameter("--ssh is empty")
    if wheel is not None and not wheel.match("logcluster-*.whl"):
        raise typer.BadParameter("--wheel must be a file such as logcluster-0.15.0-py3-none-any.whl")
    folder = ClusterFolder(directory)
    existing = folder.nodes()
    nodes = _chosen(folder, existing, hosts or ())
    as_node = _node_login(settings, folder, nodes[0])
    for node in nodes:
        note(f"installing node {node.node_id} on {node.host}")
        install_on(node.host, folder.of(node), wheel, ssh=login)
    note("waiting for the nodes; a new cluster starts when all its voters run")
    run_coroutine(_finish(settings, as_node, folder, nodes))


def _node_login(settings: Settings, folder: ClusterFolder, node: Node) -> Settings:
    """Connect to the folder's cluster as one of its nodes, whatever the environment names."""
    from logcluster.cli.machines.folder import CA_CERTIFICATE, SECRET
    from logcluster.rpc.cluster_secret import read_secrets

    read_secrets(folder.path / SECRET)  # fails before a machine is changed
    return Settings(
        bootstrap=",".join(one.bootstrap for one in folder.nodes()),
        has_bootstrap=True,
        timeout_ms=settings.timeout_ms if settings.has_timeout else START_TIMEOUT_MS,
        has_tls=True,
        tls_ca=str(folder.path / CA_CERTIFICATE),
        tls_cert=str(folder.of(node) / "tls" / "tls.crt"),  # for nodes with tls.client_auth
        tls_key=str(folder.of(node) / "tls" / "tls.key"),
        user=NODE_USER,
        password_file=str(folder.path / SECRET),
    )


async def _finish(settings: Settings, as_node: Settings, folder: ClusterFolder, nodes: Sequence[Node]) -> None:
    from logcluster.cli.machines.folder import ADMINISTRATOR, PASSWORD

    await _wait_for(as_node, nodes)
    async with client_within(as_node) as client:
        is_first = not await client.admin.users()
        if is_first:
            await client.admin.create_user(ADMINISTRATOR, first_line(folder.path / PASSWORD))
    if settings.is_json:
        print_json({"hosts": [node.host for node in nodes], "created_administrator": is_first})
        return
    echo(f"running: {', '.join(node.host for node in nodes)}")
    if is_first:
        echo(f"created the super user {ADMINISTRATOR}", "next:", f"  {_profile_command(folder)}")


async def _wait_for(settings: Settings, nodes: Sequence[Node]) -> None:
    """Wait until the nodes are active brokers. Other nodes may be down, or not installed yet."""
    from logcluster.model.errors import RequestTimedOut, UnavailableError
    from logcluster.runtime.clock import SystemClock

    clock = SystemClock()
    deadline_ms, problem = clock.monotonic_ms() + settings.timeout_ms, "no broker responded"
    while (left_ms := deadline_ms - clock.monotonic_ms()) > 0:
        try:
            async with client_within(replace(settings, timeout_ms=min(left_ms, 10_000))) as client:
                active = {one.broker_id for one in await client.admin.list_brokers() if one.is_active}
        except (UnavailableError, RequestTimedOut) as error:
            problem = error.message
        else:
            if not (missing := [node.host for node in nodes if node.node_id not in active]):
                return
            problem = f"not active: {', '.join(missing)}"
        await clock.sleep_ms(200)
    raise RequestTimedOut(
        f"the nodes are not ready after {settings.timeout_ms / 1000:g} s: {problem}",
        hint="check `systemctl status logcluster` on the hosts, and that ports 7070 and 7071 are open between them "
        "and from this machine. Then repeat the command",
        waiting_for="nodes",
    )


def _chosen(folder: ClusterFolder, nodes: Sequence[Node], hosts: Sequence[str]) -> list[Node]:
    from logcluster.cli.machines.nodes import checked_name

    with _as_usage_error():
        wanted = {checked_name(host) for host in hosts}
    if unknown := sorted(wanted - {node.host for node in nodes}):
        raise CommandFailed(
            f"{unknown[0]} is not a node in {folder.path}",
            exit_code=ExitCode.NOT_FOUND,
            hint=f"add it with `logcluster cluster init --add {unknown[0]}{_dir_option(folder)}`",
        )
    return [node for node in nodes if not wanted or node.host in wanted]


def _shipped_files() -> Files:
    from logcluster.cli.generate.commands import deploy_directory
    from logcluster.cli.machines.folder import INSTALLER, SHIPPED

    source = deploy_directory("systemd", INSTALLER)
    return {name: (source / name).read_bytes() for name in SHIPPED}


def _report(settings: Settings, folder: ClusterFolder, nodes: Sequence[Node], what: str, steps: list[str]) -> None:
    if settings.is_json:
        rows = [
            {"node_id": node.node_id, "host": node.host, "voter": node.is_voter, "directory": str(folder.of(node))}
            for node in nodes
        ]
        print_json({"cluster_id": nodes[0].cluster_id, "directory": str(folder.path), "nodes": rows, "next": steps})
        return
    echo(what, *(f"  node {node.node_id}: {folder.of(node)}{' (voter)' * node.is_voter}" for node in nodes))
    echo("next:", *(f"  {step}" for step in steps))


def _install_command(folder: ClusterFolder, nodes: Sequence[Node], *, has_wheel: bool) -> str:
    hosts = "".join(f" {node.host}" for node in nodes)
    return f"logcluster cluster install{hosts}{_dir_option(folder)}{' --wheel logcluster-*.whl' * has_wheel}"


def _profile_command(folder: ClusterFolder) -> str:
    from logcluster.cli.machines.folder import PROFILES
    from logcluster.client.profiles.store import FILE_VARIABLE

    return f"export {FILE_VARIABLE}={shlex.quote(str((folder.path / PROFILES).absolute()))}"


def _dir_option(folder: ClusterFolder) -> str:
    return "" if folder.path == DIRECTORY else f" --dir {shlex.quote(str(folder.path))}"


@contextmanager
def _as_usage_error(prefix: str = "") -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise typer.BadParameter(f"{prefix}{error}") from None
