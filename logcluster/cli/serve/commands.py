"""The Typer command for `logcluster serve`, which handles help, `--check` and errors. See also `fast_start.py`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.cli.command import command, run_coroutine
from logcluster.cli.global_options import Settings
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
        Path | None,
        typer.Option("--config", metavar="FILE", envvar=CONFIG_VARIABLE, help="Node configuration file (node.toml)."),
    ] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Override a setting. Can be repeated."),
    ] = None,
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help=(
                "Report all errors in the configuration without starting the node or changing anything. Exits "
                "with code 2 if there are any."
            ),
        ),
    ] = False,
    exit_with_parent: Annotated[
        bool, typer.Option("--exit-with-parent", help="Stop when the parent process exits (Linux only).")
    ] = False,
) -> None:
    """Run a node until SIGTERM or Ctrl-C.

    Settings are read from the file, then from `LOGCLUSTER_SECTION_KEY` environment variables, then from --set. Later
    sources take precedence.

    With `node.processes=N`, the command runs N brokers, normally one per CPU core. Their ids, ports and data
    directories are derived from those of the first.
    """
    require_server_extra("logcluster serve")
    if check:
        from logcluster.cli.serve.check import check_configuration

        run_coroutine(check_configuration(settings, config, overrides or []))
        return
    from logcluster.config import examine

    if exit_with_parent and not stop_with_parent():
        return
    examined = examine(config, overrides or [], environment=os.environ)
    exit_code = run(examined.require(), ServeOptions(config, overrides or [], exit_with_parent), examined.sources)
    if exit_code:
        raise typer.Exit(exit_code)
