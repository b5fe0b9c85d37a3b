"""`logcluster serve --check`: reports all errors in a node's configuration on this machine.

It starts nothing and writes nothing. `logcluster.config` validates the settings themselves. This module adds the checks
that depend on the machine: ports, host names, certificates, and the owner of the data directory. It needs no cluster,
but asks the voters for their ACLs if the data is that of an older release.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

import typer

from logcluster.apps.overview.cluster_checks import Check, Status, failed, passed, warned
from logcluster.cli.command import ExitCode
from logcluster.cli.doctor.node import (
    certificate,
    certificate_host,
    certificate_usage,
    cluster_secret,
    data_directory,
    token_checks,
)
from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json
from logcluster.cli.terminal import echo
from logcluster.model.errors import CorruptLog, InconsistentClusterId, InvalidConfig, StorageFailure
from logcluster.model.ids import Endpoint
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.process import event_loop_factory
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.config import Examined
    from logcluster.config.node import NodeConfig
    from logcluster.config.sections import TlsSection

RESOLVE_TIMEOUT_MS: Final = 3_000


async def check_configuration(settings: Settings, path: Path | None, overrides: Sequence[str]) -> None:
    """Print what is wrong with the configuration that `serve` would have.

    Raises:
        typer.Exit: something is; with the exit code of a wrong command line.
    """
    from logcluster.config import examine

    examined = examine(path, overrides, environment=os.environ)
    subject = "" if path is None else str(path)
    checks = [failed("config-file", subject, mistake.message, mistake.hint) for mistake in examined.mistakes]
    if examined.config is not None:
        if not checks:
            checks.append(passed("config-file", subject, "all keys and values are valid"))
        timeout_ms = settings.timeout_ms if settings.has_timeout else RESOLVE_TIMEOUT_MS
        checks += await machine_checks(examined, examined.config, timeout_ms=timeout_ms)
        if not examined.mistakes:
            checks += await upgrade(examined.config)
    report(settings, examined, subject or "the configuration", checks)


def report(settings: Settings, examined: Examined, subject: str, checks: Sequence[Check]) -> None:
    """Print the mistakes and warnings, or that there are none."""
    mistakes = [found for found in checks if found.status is Status.FAILED]
    warnings = [found for found in checks if found.status is Status.WARNING]
    if settings.is_json:
        rows = [found.row() for found in checks]
        print_json({"valid": not mistakes, "failed": len(mistakes), "warnings": len(warnings), "checks": rows})
    else:
        for found in (*mistakes, *warnings):
            about = f"{found.subject}: " if found.subject not in found.found and found.name != "config-file" else ""
            echo(f"{'error' if found in mistakes else 'warning'}: {about}{found.found}")
            if found.next_step:
                echo(f"  next: {found.next_step}")
        if not mistakes and examined.config is not None:
            node = examined.config.node
            more = "".join(f", broker {one.node.id}" for one in examined.config.each_process[1:])
            who = f"node {node.id} ({', '.join(node.roles)}){more}"
            echo(f"{subject} is valid: {who} of {examined.config.cluster.id}")
        else:
            echo(f"{subject}: {count_text(len(mistakes), 'error')}, {count_text(len(warnings), 'warning')}")
    if mistakes:
        raise typer.Exit(ExitCode.USAGE)


async def machine_checks(examined: Examined, config: NodeConfig, *, timeout_ms: int) -> list[Check]:
    """Check the valid settings against this machine. Invalid settings have already been reported."""
    wrong = examined.wrong
    found = event_loop(config.node.event_loop)
    is_running = False
    if "data.dir" not in wrong:
        directory = Path(config.data.dir)
        found.append(data_directory(directory))
        if wrong.isdisjoint({"cluster.id", "node.id"}):
            found += owner(directory, config)
        is_running = in_use(directory)
        if wrong.isdisjoint({"listeners.connections_max", "mqtt.connections_max", "sqs.connections_max"}):
            found.append(open_files(config))
    if is_running:
        found.append(_ports_not_checked(config))
    elif "listeners.host" not in wrong:
        found += listeners(config, wrong)
    if not examined.mistakes:
        for other in config.each_process[1:]:
            found += beside(other, wrong)
        found += left_behind(config) + external_access(config) + await object_store(config)
    if config.tls.is_on and not any(key.startswith("tls.") for key in wrong):
        found += certificates(config.tls) + certificate_usage(config.tls)
        found += certificate_host(config) if wrong.isdisjoint({"listeners.advertised_host", "listeners.host"}) else []
    if config.security.secret_file and "security.secret_file" not in wrong:
        found.append(cluster_secret(config.security.secret_file))
    if config.security.oidc_issuer and not any(key.startswith("security.oidc_") for key in wrong):
        found += await token_checks(config, timeout_ms)
    names = {} if "listeners.advertised_host" in wrong else {config.listeners.public_host: "listeners.advertised_host"}
    if "quorum.voters" not in wrong:
        names |= dict.fromkeys(voter_hosts(config), "quorum.voters")
        found += own_voter(config, wrong) + advertised_address(config, wrong)
    async with TaskScope("names") as scope:
        tasks = [scope.spawn(resolves(host, key, timeout_ms), name=host) for host, key in names.items()]
        return [*found, *[await task for task in tasks]]


async def upgrade(config: NodeConfig) -> list[Check]:
    """Fail if the node would refuse to start, because it would lock out clients that the previous release served."""
    from logcluster.node.anonymous_upgrade import check_keeps_anonymous_clients
    from logcluster.node.security import NodeSecurity
    from logcluster.runtime.disk import ThreadedDisk

    with closing(ThreadedDisk(threads_max=1)) as disk:
        try:
            security = NodeSecurity(config, clock=SystemClock(), disk=disk, network=None)
        except InvalidConfig:
            return []  # the checks of the certificates and the secret report it
        try:
            async with security:
                await check_keeps_anonymous_clients(config, security, disk)
        except InvalidConfig as error:
            return [failed("upgrade", "", error.message, error.hint)]
    return []


def _ports_not_checked(config: NodeConfig) -> Check:
    found = f"ports not checked: a node is running on {config.data.dir} and may be using them"
    return warned("listeners", "", found, "to check the ports, stop the node and run this command again")


async def object_store(config: NodeConfig) -> list[Check]:
    """Check that the store can be opened, which needs credentials and obstore. No request is sent."""
    from logcluster.objects.opening import open_object_store

    if not config.uses_object_store:
        return []
    tiering = config.tiering
    try:
        store = open_object_store(
            tiering.url, endpoint=tiering.endpoint, instance_credentials=tiering.instance_credentials
        )
    except InvalidConfig as error:
        return [failed("object-store", "tiering.url", error.message, error.hint)]
    await store.close()
    return [passed("object-store", "tiering.url", tiering.url)]


def event_loop(kind: str) -> list[Check]:
    """Return a failed check if the configured event loop is not installed."""
    try:
        event_loop_factory(kind)
    except InvalidConfig as error:
        return [failed("event-loop", "node.event_loop", error.message, error.hint)]
    return []


def listeners(config: NodeConfig, wrong: frozenset[str]) -> list[Check]:
    """Whether each port of one broker is free."""
    return [listener(config.listeners.host, port, key) for key, port in config.bound_ports.items() if key not in wrong]


def external_access(config: NodeConfig) -> list[Check]:
    """Warn if the external ports require authentication, but no client has a way to authenticate."""
    has_logins = config.demands_proof_of_nodes or config.security.oidc_issuer or config.tls.client_auth == "required"
    if not config.external_ports or config.external.allow_anonymous or has_logins:
        return []
    found = "the external ports require authentication, but users cannot be created until the nodes authenticate"
    step = "set security.secret_file on every node and create a user, or set external.allow_anonymous"
    return [warned("listeners", "", found, step)]


def beside(config: NodeConfig, wrong: frozenset[str]) -> list[Check]:
    """What differs for a further one of `node.processes`: its directory and its ports."""
    directory = Path(config.data.dir)
    found = [data_directory(directory), *owner(directory, config)]
    if in_use(directory):
        return [*found, _ports_not_checked(config)]
    return [*found, *listeners(config, wrong)]


def left_behind(config: NodeConfig) -> list[Check]:
    """Data of more brokers than `node.processes` starts: their replicas would be missing."""
    from logcluster.storage.checkpoints import IDENTITY_FILE

    if config.node.process is not None:
        return []
    known = {one.data.dir for one in config.each_process}
    found = []
    for path in sorted(Path(config.data.dir).glob("broker-*")):
        if str(path) not in known and (path / IDENTITY_FILE).exists():
            problem = f"{path} contains the data of a broker that node.processes={config.node.processes} does not start"
            found.append(
                warned(
                    "data-directory",
                    str(path),
                    problem,
                    "increase node.processes, or the replicas of that broker stay offline",
                )
            )
    return found


def owner(directory: Path, config: NodeConfig) -> list[Check]:
    """Check that the directory belongs to this cluster and node. Returns nothing if it is not initialized."""
    from logcluster.storage.checkpoints import IDENTITY_FILE
    from logcluster.storage.log_directory import read_directory_identity
    from logcluster.storage.posix_filesystem import PosixFilesystem

    name = "data-owner"
    if not os.path.exists(directory / IDENTITY_FILE):
        return []
    try:
        read_directory_identity(PosixFilesystem(), str(directory), config.cluster.id, config.node.id)
    except (InconsistentClusterId, StorageFailure, CorruptLog) as error:
        return [failed(name, str(directory), error.message, error.hint)]
    except OSError as error:
        return [
            failed(
                name, str(directory), f"{directory / IDENTITY_FILE}: {error.strerror}", "check its owner with `ls -l`"
            )
        ]
    return [passed(name, str(directory), f"belongs to node {config.node.id} of {config.cluster.id}")]


def in_use(directory: Path) -> bool:
    """Return whether a process holds the directory's lock. Reads /proc/locks, so a starting node is not disturbed."""
    from logcluster.storage.checkpoints import LOCK_FILE

    try:
        inode = (directory / LOCK_FILE).stat().st_ino
        locks = Path("/proc/locks").read_text(encoding="ascii").splitlines()
    except OSError:
        return False
    return any(line.split()[5].endswith(f":{inode}") for line in locks if "FLOCK" in line and "->" not in line)


def open_files(config: NodeConfig) -> Check:
    """Whether a node that is started from here may open enough."""
    from logcluster.runtime.open_files import divide_open_files, open_file_limit

    name, files = "open-files", divide_open_files(config, open_file_limit(if_raised=True))
    if files.shortage:
        return warned(name, "", f"the node {files.shortage}", files.remedy)
    return passed(name, "", f"the limit allows the {files.wanted:,} open files that the node needs")


def listener(host: str, port: int, key: str) -> Check:
    """Whether a node could listen there now; nothing is accepted meanwhile."""
    name, subject = "listener", f"{host}:{port}"
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
    except OSError as error:
        why, step = {
            errno.EADDRINUSE: ("is in use by another process", f"stop that process, or change {key}"),
            errno.EADDRNOTAVAIL: (
                "is not an address of this machine",
                (
                    "set listeners.host to a local address or 0.0.0.0; the address that others connect to belongs in "
                    "listeners.advertised_host"
                ),
            ),
            errno.EACCES: (
                "requires privileges that this user does not have",
                f"set {key} to a port above 1023",
            ),
        }.get(error.errno or 0, (f"cannot be bound: {error.strerror}", "correct listeners.host"))
        return failed(name, subject, f"{key}: {subject} {why}", step)
    return passed(name, subject, "free")


def certificates(files: TlsSection) -> list[Check]:
    """Whether each file can be read, and then, whether they go together."""
    found = []
    for key in ("cert_file", "key_file", "ca_file"):
        path = getattr(files, key)
        if not path:
            continue  # already reported as a conflict between settings
        try:
            Path(path).read_bytes()
        except OSError as error:
            step = f"correct tls.{key}, or make the file readable by this user"
            found.append(failed("tls-file", path, f"tls.{key}: cannot read {path}: {error.strerror}", step))
    if found or not (files.key_file and files.ca_file):
        return found
    return [certificate(files, SystemClock().now_ms())]


def voter_hosts(config: NodeConfig) -> Iterable[str]:
    """The host of each voter."""
    for text in config.quorum.voters:
        try:
            yield Endpoint.parse(text.partition("@")[2]).host
        except ValueError:
            continue  # named by the configuration's own examination


def own_voter(config: NodeConfig, wrong: frozenset[str]) -> list[Check]:
    """Warn if `quorum.voters` lists this node with a port other than its lane port."""
    if not wrong.isdisjoint({"node.id", "listeners.lane_port"}):
        return []
    try:
        own = config.voter_endpoints().get(config.node.id)
    except InvalidConfig:
        return []
    if own is None or own.port == config.listeners.lane_port:
        return []
    found = f"quorum.voters lists this node as {own}, but listeners.lane_port is {config.listeners.lane_port}"
    return [warned("own-voter", str(own), found, "use the same port in both, unless port mapping is in use")]


def advertised_address(config: NodeConfig, wrong: frozenset[str]) -> list[Check]:
    """Warn if the node advertises the address of another voter, or a loopback address to voters on other machines."""
    from logcluster.config.sections import is_loopback

    if not wrong.isdisjoint({"node.id", "listeners.lane_port", "listeners.host", "listeners.advertised_host"}):
        return []
    try:
        others = config.other_voters()
    except InvalidConfig:
        return []
    own = Endpoint(config.listeners.public_host, config.listeners.lane_port)
    for node_id, endpoint in others.items():
        if (endpoint.host.lower(), endpoint.port) == (own.host.lower(), own.port):
            found = f"node.id is {config.node.id}, but quorum.voters lists this node's address {own} as node {node_id}"
            step = f"set node.id to {node_id}, or correct listeners.advertised_host"
            return [warned("own-voter", str(own), found, step)]
    if is_loopback(own.host) and not all(is_loopback(endpoint.host) for endpoint in others.values()):
        found = f"this node advertises {own.host}, which the voters on other machines cannot reach"
        step = "set listeners.advertised_host to a name or address of this machine that other nodes can reach"
        return [warned("listeners", own.host, found, step)]
    return []


async def resolves(host: str, key: str, timeout_ms: int) -> Check:
    """Whether a name has an address here."""
    name = "dns"
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except TimeoutError:
        return warned(name, host, f"{key}: timed out resolving {host}", "check /etc/resolv.conf, or increase --timeout")
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        return failed(name, host, f"{key}: {host} does not resolve: {reason}", "correct the name, or add it to DNS")
    return passed(name, host, "resolves")
