"""`logcluster debug`: creates bundles for bug reports, and inspects the files of a node."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.cli.command import CommandFailed, command, new_group
from logcluster.cli.connection import open_client
from logcluster.cli.debug import file_commands
from logcluster.cli.debug.bundle import Part, archive, cluster_parts, log_part, machine_part, unreachable_parts
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json, print_table
from logcluster.cli.terminal import echo
from logcluster.model.errors import LogClusterError
from logcluster.runtime.clock import SystemClock

ANSWER_TIMEOUT_MS: Final = 5_000
"""The limit for each request unless --timeout is given, so that a cluster without a quorum causes no long wait."""
app = new_group("Collect diagnostics, and inspect the files of a node.")


@command(
    app,
    "bundle",
    example="logcluster debug bundle --log /var/log/logcluster/node.log\n"
    "logcluster debug bundle --groups --out report.tar.gz",
)
async def bundle(
    settings: Settings,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out",
            metavar="FILE.tar.gz",
            help="Output file. [default: logcluster-debug-TIME.tar.gz in the current directory]",
        ),
    ] = None,
    logs: Annotated[
        list[Path] | None, typer.Option("--log", metavar="FILE", help="Node log file to include. Can be repeated.")
    ] = None,
    lines: Annotated[
        int, typer.Option("--lines", min=1, help="Number of lines to include from the end of each log.")
    ] = 2_000,
    groups: Annotated[
        bool, typer.Option("--groups", help="Include consumer groups and queues (groups.json, queues.json).")
    ] = False,
) -> None:
    """Create an archive of diagnostics for a bug report.

    The archive is readable only by its owner. It contains `manifest.json`, `versions.json`, `metadata.json`,
    `quorum.json`, `brokers.json`, `replicas.json`, `transactions.json`, `settings.json` and the end of each log. If a
    request fails, its error is stored instead, so the command also works on a broken cluster. --timeout applies to each
    request (default: 5s).

    Records are never read. Private keys, bearer tokens, passwords in URLs, and values with names such as password,
    secret, token or key are replaced by `[redacted]`. Names of hosts, topics, groups and transactions are kept, so
    review the archive before you share it.
    """
    now_ms = SystemClock().now_ms()
    name = f"logcluster-debug-{datetime.fromtimestamp(now_ms / 1000, tz=UTC):%Y%m%dT%H%M%SZ}"
    path = out if out is not None else Path(f"{name}.tar.gz")
    if path.exists():
        raise CommandFailed(f"{path} already exists", hint="delete it, or choose another name with --out")
    if not settings.has_timeout:
        settings = replace(settings, timeout_ms=ANSWER_TIMEOUT_MS)
    parts = [machine_part()]
    try:
        async with open_client(settings) as client:
            parts += await cluster_parts(client, has_groups=groups)
    except LogClusterError as error:
        parts += unreachable_parts(error, has_groups=groups)
    parts += [log_part(log, number, lines) for number, log in enumerate(logs or (), start=1)]
    write(path, archive(parts, directory=name, now_ms=now_ms))
    report(settings, path, parts)


file_commands.register(app)


def write(path: Path, content: bytes) -> None:
    """Write the file for this user's eyes only.

    Raises:
        CommandFailed: it cannot be written.
    """
    try:
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
    except OSError as error:
        raise CommandFailed(
            f"cannot write {path}: {error.strerror}", hint="choose another location with --out"
        ) from error


def report(settings: Settings, path: Path, parts: list[Part]) -> None:
    """Print the contents of the bundle and the parts that are missing."""
    rows = [part.row() for part in parts]
    if settings.is_json:
        print_json({"path": str(path), "size_bytes": path.stat().st_size, "files": rows})
        return
    print_table(["name", "size_bytes", "contents"], [row | {"contents": row["what"]} for row in rows])
    echo("", f"wrote {path} ({path.stat().st_size:,} bytes)")
    for part in parts:
        if part.problem:
            note(f"missing from the bundle: {part.name}: {part.problem}")
    note("secrets are redacted, but names of hosts, topics and groups are not; review the bundle before you share it")
