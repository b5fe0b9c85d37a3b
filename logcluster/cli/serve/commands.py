"""`logcluster serve` for the full command line: help, `--check`, and every mistake. Plain lines go to `serve.py`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.cli.command import Settings, command, run_coroutine
from logcluster.cli.serve.fast_start import CONFIG_VARIABLE, ServeOptions, run, stop_with_parent
from logcluster.cli.server_extra import require_server_extra

EXAMPLE: Final = """
logcluster serve --config node.toml --set log.level=debug
logcluster serve --check --config node.toml
"""


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    command(app, "serve", example=EXAMPLE)(serve)


def serve(
    settings: Settings,
    config: Annotated[
        Path | None, typer.Option("--config", envvar=CONFIG_VARIABLE, help="The node's node.toml.")
    ] = None,
    overrides: Annotated[
        list[str] | None, typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Overrides a key; may be repeated.")
    ] = None,
    check: Annotated[
        bool, typer.Option("--check", help="Name every mistake of the configuration; start and change nothing.")
    ] = False,
    exit_with_parent: Annotated[
        bool, typer.Option("--exit-with-parent", help="Stop when the process that started this one ends (Linux).")
    ] = False,
) -> None:
    """Run one node until SIGTERM or Ctrl-C. Settings: file, then LOGCLUSTER_SECTION_KEY variables, then --set.

    With node.processes=N it is N brokers, one for each core; ids, ports and data directories follow from the first's.
    """
    require_server_extra("logcluster serve")
    if check:
        from logcluster.cli.serve.check import check_configuration

        run_coroutine(check_configuration(settings, config, overrides or []))
        return
    from logcluster.config import load

    if exit_with_parent and not stop_with_parent():
        return
    node = load(config, overrides or [], environment=os.environ)
    exit_code = run(node, ServeOptions(config, overrides or [], exit_with_parent))
    if exit_code:
        raise typer.Exit(exit_code)
