"""`logcluster node status`: the readiness of the local node, read from its HTTP port without loading the client."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import CONFIG_VARIABLE, own_configuration
from logcluster.cli.output import print_json
from logcluster.cli.terminal import echo
from logcluster.client.profiles.settings import BOOTSTRAP_VARIABLE
from logcluster.model.errors import InvalidConfig

if TYPE_CHECKING:
    from logcluster.config.node import NodeConfig

PROBE_TIMEOUT_MS: Final = 3_000

nodes = new_group("Inspect the local node.")


@command(nodes, "status", example="logcluster node status\nlogcluster node status --config /etc/logcluster/node.toml")
async def status(
    settings: Settings,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", metavar="FILE", envvar=CONFIG_VARIABLE, show_envvar=True, help="Node configuration file."
        ),
    ] = None,
) -> None:
    """Show whether the local node is ready, and if not, why.

    The command reads `/readyz` of each of the node's processes, so it needs no credentials and no working cluster.
    Exits with code 5 unless all of them are ready.

    --timeout applies to each process (default: 3s).
    """
    if settings.has_bootstrap and settings.bootstrap != os.environ.get(BOOTSTRAP_VARIABLE):
        raise typer.BadParameter("--bootstrap does not apply; use `logcluster doctor` to check a remote cluster")
    timeout_ms = settings.timeout_ms if settings.has_timeout else PROBE_TIMEOUT_MS
    found = [await _probe(one, timeout_ms) for one in _configuration(config).each_process]
    is_ready = not any(reasons for _, reasons in found)
    if settings.is_json:
        print_json({"ready": is_ready, "nodes": [facts for facts, _ in found]})
    else:
        for facts, reasons in found:
            echo(f"node {facts['node_id']} is {'not ready:' if reasons else 'ready'}")
            for reason in reasons:
                echo(f"  - {reason}")
    if not is_ready:
        raise typer.Exit(ExitCode.UNAVAILABLE)


def _configuration(path: Path | None) -> NodeConfig:
    try:
        return own_configuration(path, needed_by="logcluster node status")
    except InvalidConfig as error:
        if path is not None:
            raise
        raise CommandFailed(
            f"no node is configured here: {error.message}",
            exit_code=ExitCode.USAGE,
            hint="on a node, run `logcluster node status --config /etc/logcluster/node.toml`",
        ) from error


async def _probe(node: NodeConfig, timeout_ms: int) -> tuple[dict[str, object], list[str]]:
    """Return one process's JSON entry, and the reasons why it is not ready."""
    from logcluster.model.ids import Endpoint
    from logcluster.testing.devcluster.probe import readiness_at

    host, port = node.listeners.local_host, node.listeners.http_port
    address = str(Endpoint(host, port))
    seen = await readiness_at(host, port, timeout_ms=timeout_ms, is_tls=node.tls.http)
    state, reasons = seen.facts.get("state"), seen.reasons
    if state is None:
        state, reasons = "unreachable", [f"no response from {address}: the node is stopped, starting or overloaded"]
    elif (seen.facts.get("cluster_id"), seen.facts.get("node_id")) != (node.cluster.id, node.node.id):
        other = f"node {seen.facts.get('node_id')} of cluster {seen.facts.get('cluster_id')}"
        state, reasons = "unreachable", [f"{address} belongs to {other}"]
    facts = {"node_id": node.node.id, "address": address, "ready": not reasons, "state": state, "reasons": reasons}
    return facts, reasons
