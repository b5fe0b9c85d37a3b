"""Starts `logcluster serve` without the command-line libraries, which cost a third of the startup time and 20 MB.

Only simple command lines, as supervisors and manifests write them, are parsed here. Help, global options and all errors
are left to `commands.py`, so that errors are worded in one place.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from logcluster.config.node import NodeConfig

CONFIG_VARIABLE: Final = "LOGCLUSTER_CONFIG"


class ServeOptions(NamedTuple):
    """The options of `serve`."""

    config: Path | None
    overrides: list[str]
    exit_with_parent: bool


def read_plain(arguments: Sequence[str], environment: Mapping[str, str]) -> ServeOptions | None:
    """Read a command line of which nothing but the options of `serve` is wanted; None: it is not such a one."""
    if arguments[:1] != ["serve"]:
        return None
    config = environment.get(CONFIG_VARIABLE) or None
    overrides: list[str] = []
    exit_with_parent = False
    words = iter(arguments[1:])
    for word in words:
        if word == "--exit-with-parent":
            exit_with_parent = True
            continue
        option, is_joined, value = word.partition("=")
        if option not in {"--config", "--set"}:
            return None
        if not is_joined:
            value = next(words, "")
            if value.startswith("-"):
                return None
        if not value:
            return None
        if option == "--set":
            overrides.append(value)
        else:
            config = value
    return ServeOptions(None if config is None else Path(config), overrides, exit_with_parent)


def prepare(arguments: Sequence[str], environment: Mapping[str, str]) -> Callable[[], None] | None:
    """Return a function that runs the node, or None if the full command line must handle the arguments or an error."""
    options = read_plain(arguments, environment)
    if options is None:
        return None
    from logcluster.cli.server_extra import require_server_extra
    from logcluster.model.errors import LogClusterError

    try:
        require_server_extra("logcluster serve")
        from logcluster.config import examine

        examined = examine(options.config, options.overrides, environment=environment)
        node = examined.require()
    except LogClusterError, OSError:
        return None

    def serve() -> None:
        if options.exit_with_parent and not stop_with_parent():
            return
        try:
            exit_code = run(node, options, examined.sources)
        except (LogClusterError, OSError, KeyboardInterrupt) as error:
            exit_code = _report(error)
        sys.exit(exit_code)

    return serve


def run(node: NodeConfig, options: ServeOptions, sources: Mapping[str, str] | None = None) -> int:
    """Run the node, or its several brokers, to the end; returns the exit code.

    Raises:
        LogClusterError: it could not start, or had to stop.
    """
    if len(node.each_process) > 1:
        from logcluster.cli.serve.processes import supervise

        return supervise(node, options.config, options.overrides)
    from logcluster.cli.serve.node_watcher import reporting
    from logcluster.cli.serve.program import run as run_node
    from logcluster.cli.serve.systemd import Notifier
    from logcluster.model.errors import LogClusterError
    from logcluster.runtime.clock import SystemClock

    try:
        return run_node(node, sources, partial(reporting, Notifier(os.environ, SystemClock())))
    except LogClusterError as error:
        error.facts["stopped_node_id"] = node.node.id
        raise


def stop_with_parent() -> bool:
    """Request SIGTERM when the parent thread exits: prctl(2), PR_SET_PDEATHSIG.

    Returns whether the parent is still running. This can be detected only if the parent passed its pid.
    """
    import ctypes
    import signal

    from logcluster.testing.devcluster.processes import PARENT_PID_VARIABLE

    pr_set_pdeathsig = 1
    if sys.platform != "linux":
        return True
    ctypes.CDLL(None).prctl(pr_set_pdeathsig, int(signal.SIGTERM))
    return os.environ.get(PARENT_PID_VARIABLE, str(os.getppid())) == str(os.getppid())


def _report(error: BaseException) -> int:
    """Report an error in the same way as other commands, and return the exit code."""
    import typer

    from logcluster.cli.command import run_reporting
    from logcluster.cli.global_options import initial_settings

    def fail() -> None:
        raise error

    try:
        run_reporting(initial_settings(), fail)
    except typer.Exit as end:
        return end.exit_code
    return 0
