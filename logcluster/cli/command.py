"""Behavior that all commands share: registration, error reports and exit codes.

`@command(...)` adds the global options to a function. They can appear before or after the subcommand, and the last
value applies. The decorator runs the function, which may be a coroutine. It turns a `LogClusterError` into an exit code
and a text or JSON report on standard error. Standard output carries only data.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final

import typer
from typer.models import ParameterInfo

from logcluster.cli.client_advice import client_warnings_for_commands, command_hint
from logcluster.cli.completion import BY_PARAMETER
from logcluster.cli.failures import (
    CommandFailed as CommandFailed,
    ExitCode as ExitCode,
    exit_code_of as exit_code_of,
    failure_of,
    flush_or_silence,
    is_closed_pipe,
    silence,
)
from logcluster.cli.global_options import (
    GLOBAL_OPTIONS,
    Settings,
    command_path,
    initial_settings,
    with_options,
    with_profile,
)
from logcluster.cli.help_layout import Command, Group
from logcluster.cli.terminal import echo, echo_error, echo_json
from logcluster.client.profiles.resolver import name_profile
from logcluster.model.errors import BackupStoreFailed, LogClusterError

EXAMPLE_HEADING: Final = "\n\n\b\nExample:\n"
"""Separates a command's description from its examples. The backspace tells Typer not to rewrap them."""


def new_group(summary: str) -> typer.Typer:
    """A group of commands; it takes the global options, too, for `logcluster topic -o json ls`."""
    group = typer.Typer(cls=Group, help=summary, no_args_is_help=True, rich_markup_mode=None)

    group.callback()(taking_global_options())
    return group


def taking_global_options(also: dict[str, Any] | None = None) -> Callable[..., None]:
    """A callback that puts the global options into the context, and takes no notice of the options in `also`."""

    def take(context: typer.Context, **values: Any) -> None:
        for name in also or ():
            values.pop(name)
        base = context.obj if isinstance(context.obj, Settings) else initial_settings()
        context.obj = with_options(base, **values)

    keyword = inspect.Parameter.KEYWORD_ONLY
    parameters = [inspect.Parameter("context", keyword, annotation=typer.Context), *global_parameters()]
    parameters += [
        inspect.Parameter(name, keyword, default=False, annotation=annotation)
        for name, annotation in (also or {}).items()
    ]
    take.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    take.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return take


def global_parameters() -> list[inspect.Parameter]:
    """What typer reads the global options from."""
    return [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)
        for name, annotation in GLOBAL_OPTIONS
    ]


CommandFunction = Callable[..., object]


def command(group: typer.Typer, name: str, *, example: str) -> Callable[[CommandFunction], CommandFunction]:
    """Register a function, whose first parameter takes the `Settings`, as a command of `group`.

    Args:
        example: one or more command lines, shown under Example in the help.
    """

    def register(function: CommandFunction) -> CommandFunction:
        signature = inspect.signature(function, eval_str=True)  # noqa: TID251
        own = list(signature.parameters.values())[1:]
        for parameter in own:
            _complete_by_name(parameter)

        @functools.wraps(function)
        def wrapper(**values: Any) -> None:
            context: typer.Context = values.pop("context")
            base = context.obj if isinstance(context.obj, Settings) else initial_settings()
            settings = with_options(base, **{name: values.pop(name) for name, _ in GLOBAL_OPTIONS})
            try:
                settings = with_profile(settings, command_path(context), values)
            except LogClusterError as error:
                report_error(settings, error)
                raise typer.Exit(exit_code_of(error)) from error
            run_reporting(settings, functools.partial(function, settings, **values))

        keyword = inspect.Parameter.KEYWORD_ONLY
        parameters = [inspect.Parameter("context", keyword, annotation=typer.Context)]
        parameters += [parameter.replace(kind=keyword) for parameter in own]
        parameters += global_parameters()
        wrapper.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        group.command(name, cls=Command, help=_help_text(function, example))(wrapper)
        return function

    return register


def _complete_by_name(parameter: inspect.Parameter) -> None:
    """Choose a completion by the parameter's name, such as `topic`, unless the parameter has its own."""
    for information in getattr(parameter.annotation, "__metadata__", ()):
        if isinstance(information, ParameterInfo) and information.autocompletion is None:
            information.autocompletion = BY_PARAMETER.get(parameter.name)


def _help_text(function: CommandFunction, example: str) -> str:
    lines = "\n".join(f"  {line}" for line in example.strip().splitlines())
    return f"{inspect.getdoc(function) or ''}{EXAMPLE_HEADING}{lines}"


def run_reporting(settings: Settings, work: Callable[[], object]) -> None:
    """Run a command's work; an error of the tree, or of files and output, is reported and becomes the exit code.

    Raises:
        typer.Exit: the work failed.
    """
    try:
        with client_warnings_for_commands():
            result = work()
            if inspect.iscoroutine(result):
                run_coroutine(result)
        if sys.stdout is not None:
            sys.stdout.flush()
    except LogClusterError as error:
        report_error(settings, error)
        raise typer.Exit(exit_code_of(error)) from error
    except OSError as error:
        exit_code = report_os_error(settings, error)
        if exit_code is not ExitCode.OK:
            raise typer.Exit(exit_code) from error
    except KeyboardInterrupt:
        raise typer.Exit(ExitCode.INTERRUPTED) from None
    except typer.Abort as error:
        if not isinstance(error.__context__, KeyboardInterrupt):
            raise  # the end of the input at a prompt
        echo(err=True)  # the shell's prompt begins on a line of its own
        raise typer.Exit(ExitCode.INTERRUPTED) from None


def report_os_error(settings: Settings, error: OSError) -> ExitCode:
    """Report a file or output error and return the exit code. A closed output pipe (`| head`) is not an error."""
    if isinstance(error, BrokenPipeError) and is_closed_pipe(sys.stdout):
        silence(sys.stdout)
        return ExitCode.OK
    failure = failure_of(error)
    report_error(settings, failure)
    flush_or_silence(sys.stdout)
    return failure.exit_code


def run_coroutine(work: Coroutine[Any, Any, object]) -> None:
    """Run an asynchronous command to its end."""
    asyncio.run(work)


def report_error(settings: Settings, error: LogClusterError) -> None:
    """Print an error and its hint to standard error. A failure to print is ignored, to preserve the exit code."""
    name_profile(error, settings.profile)
    try:
        _print_error(settings, error)
    except OSError:
        silence(sys.stderr)


def _print_error(settings: Settings, error: LogClusterError) -> None:
    message, hint = error.message, command_hint(error)
    if settings.is_json:
        document = {
            "error": {
                "name": type(error).__name__,
                "code": error.code,
                "message": message,
                "hint": hint,
                "retriable": error.retriable,
                "definite": error.definite,
                "facts": {name: str(value) for name, value in error.facts.items()},
            }
        }
        echo_json(document, err=True)
        return
    is_own = isinstance(error, CommandFailed)
    # Neither a wait that has timed out nor a node that had to stop leaves a request in doubt.
    is_request = (
        not is_own
        and not isinstance(error, BackupStoreFailed)
        and error.facts.keys().isdisjoint({"waiting_for", "stopped_node_id"})
    )
    echo_error(
        message if is_own else f"{message} ({type(error).__name__}, code {error.code})",
        remark="it is not known whether the request was applied" if is_request and not error.definite else "",
        hint=hint,
    )
