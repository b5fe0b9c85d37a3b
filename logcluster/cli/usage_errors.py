"""Reports an invalid command line in the same form as every other error: `error:` and `next:`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any, Final

import typer

from logcluster.cli.failures import ExitCode
from logcluster.cli.terminal import echo_error

_UsageError: Final[Any] = typer.BadParameter.__base__
"""The base class of all usage errors. Typer does not export it."""
_SIMILARITY_MIN: Final = 0.7
_KAFKA_OPTIONS: Final = {
    "--bootstrap-server": "--bootstrap",
    "--from-beginning": "--from beginning",
    "--isolation-level": "--isolation",
    "--max-messages": "--max",
    "--replication-factor": "--replicas",
    "--to-earliest": "--to beginning",
    "--to-latest": "--to end",
}
"""Options of Kafka's command-line tools, and their equivalents."""


@contextmanager
def reporting_usage_errors() -> Iterator[None]:
    """Print a usage error that the block raises.

    Raises:
        typer.Exit: The block raised a usage error.
    """
    try:
        yield
    except _UsageError as error:
        if type(error).__name__ == "NoArgsIsHelpError":  # its message is the help page
            raise
        message, advice = _describe(error)
        path = "logcluster" if error.ctx is None else error.ctx.command_path
        echo_error(message, hint="; ".join(filter(None, [advice, f"see `{path} --help`"])))
        raise typer.Exit(ExitCode.USAGE) from error


def _describe(error: Any) -> tuple[str, str]:
    """Return the message, and advice if there is any."""
    if type(error).__name__ == "NoSuchOption" and error.ctx is not None:
        known = [name for one in error.ctx.command.get_params(error.ctx) for name in (*one.opts, *one.secondary_opts)]
        return f"no such option: {error.option_name}", _option_advice(error.option_name, known)
    if type(error) is typer.BadParameter and error.param is None and error.param_hint is None:
        return error.message, ""
    text: str = error.format_message().removesuffix(".")
    return text[:1].lower() + text[1:], ""


def _option_advice(typed: str, known: list[str]) -> str:
    equivalent = _KAFKA_OPTIONS.get(typed)
    if equivalent is not None and equivalent.split()[0] in known:
        return f"use {equivalent}"
    if typed in {"--yes", "-y"}:
        return f"omit {typed}: this command does not ask for confirmation"
    # Compared without the dashes, which would make any two short names look similar.
    names = [name.removeprefix("--") for name in known if name.startswith("--")]
    similar = get_close_matches(typed.lstrip("-"), names, n=1, cutoff=_SIMILARITY_MIN)
    return f"try --{similar[0]}" if similar else ""
