"""`logcluster doctor`: the command and its output.

`examination.py` runs the checks, `logcluster.apps.overview` evaluates them, and `node.py` checks the local machine.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.apps.overview.cluster_checks import FIX_OTHERS_FIRST, Check, Status, failed, names, warned
from logcluster.cli.admin.acl_text import resources_of
from logcluster.cli.command import CommandFailed, command
from logcluster.cli.connection import bootstrap_of
from logcluster.cli.doctor.examination import Examination
from logcluster.cli.doctor.network import Network, RealNetwork
from logcluster.cli.doctor.node import node_checks, read_config, token_checks
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import own_settings, with_node_login
from logcluster.cli.output import print_json, print_table
from logcluster.cli.passwords import login_options
from logcluster.cli.server_extra import require_server_extra
from logcluster.cli.terminal import echo
from logcluster.cli.top.login import pages_for
from logcluster.model.text import count_text
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import ThreadedDisk

CHECK_TIMEOUT_MS: Final = 3_000
COLOURS: Final = {Status.OK: "green", Status.WARNING: "yellow", Status.FAILED: "red"}


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    command(
        app,
        "doctor",
        example="logcluster doctor --bootstrap broker-0.example.net:7070\nlogcluster doctor --config node.toml -o json",
    )(doctor)


def open_network(timeout_ms: int, settings: Settings) -> Network:
    """The real one; tests put another in its place."""
    return RealNetwork(
        timeout_ms=timeout_ms, tls=settings.tls, login=login_options(settings), pages=pages_for(settings)
    )


async def doctor(
    settings: Settings,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            metavar="FILE",
            help=(
                "Also check the local node with this configuration file: its settings, data directory, disk and "
                "limits. Without --bootstrap, the command connects to that node."
            ),
        ),
    ] = None,
    topics: Annotated[
        list[str] | None,
        typer.Option("--topic", metavar="NAME", help="Check your permissions on this topic. Can be repeated."),
    ] = None,
    groups: Annotated[
        list[str] | None,
        typer.Option("--group", metavar="NAME", help="Check your permissions on this group. Can be repeated."),
    ] = None,
) -> None:
    """Diagnose connectivity, access and cluster health.

    Run it on the machine where the client runs. Each check reports `ok`, `warning` or `failed`, what it found, and what
    to do next. All checks run even if some fail. Exits with code 1 if any check failed.

    --timeout applies to each check (default: 3s).
    """
    resources = resources_of(topics, groups, None, cluster=False)
    timeout_ms = settings.timeout_ms if settings.has_timeout else CHECK_TIMEOUT_MS
    results: list[Check] = []
    if config is not None:
        require_server_extra("logcluster doctor --config")
        settings, results = await _own_node(settings, config, timeout_ms)
    else:
        settings = with_node_login(settings)
    network = open_network(timeout_ms, settings)
    examination = Examination(network, SystemClock(), timeout_ms=timeout_ms, settings=settings, resources=resources)
    try:
        results += await examination.run(bootstrap_of(settings))
    finally:
        await network.close()
    report(settings, results)


async def _own_node(settings: Settings, path: Path, timeout_ms: int) -> tuple[Settings, list[Check]]:
    """Check this machine. Also returns settings that connect to its node, unless a bootstrap address is set."""
    node, check = read_config(path, os.environ)
    if node is not None:
        settings = own_settings(settings, node)
    disk = ThreadedDisk(threads_max=1, name="doctor")
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            found = await disk.run(lambda: node_checks(node))
    except TimeoutError:
        problem = f"the disk did not respond within {timeout_ms / 1000:g} s"
        step = "check the kernel log (dmesg) and the mount; restart the machine if necessary"
        return settings, [check, failed("data-directory", node.data.dir if node else "", problem, step)]
    disk.close()
    return settings, [check, *found, *await token_checks(node, timeout_ms)]


def _merged(checks: Sequence[Check]) -> Iterator[Check]:
    """One result for each distinct finding."""
    for found in dict.fromkeys(check.found for check in checks):
        first, *others = (check for check in checks if check.found == found)
        yield warned(count_text(len(others) + 1, "check"), "", found, first.next_step) if others else first


def report(settings: Settings, results: Sequence[Check]) -> None:
    """Print what was found.

    Raises:
        CommandFailed: a check failed; names them.
    """
    bad = [check for check in results if check.status is Status.FAILED]
    warnings = sum(check.status is Status.WARNING for check in results)
    if settings.is_json:
        rows = [check.row() for check in results]
        print_json({"healthy": not bad, "failed": len(bad), "warnings": warnings, "checks": rows})
    else:
        # Checks that a failure prevented share one row per reason, so that they do not bury the failure.
        skipped = [check for check in results if bad and check.next_step == FIX_OTHERS_FIRST]
        shown = [check for check in results if check not in skipped]
        print_table(["status", "check", "subject", "found"], [check.row() for check in (*shown, *_merged(skipped))])
        for check in shown:
            if check.next_step:
                echo()
                echo(f"{check.status.value}: ", fg=COLOURS[check.status], nl=False)
                echo(f"{f'{check.name} {check.subject}'.rstrip()}: {check.found}", f"  next: {check.next_step}")
        echo("", f"{count_text(len(results), 'check')}: {len(bad)} failed, {count_text(warnings, 'warning')}")
    if bad:
        which = [f"{check.name} {check.subject}".rstrip() for check in bad]
        raise CommandFailed(f"{len(bad)} of {count_text(len(results), 'check')} failed: {names(which)}")
