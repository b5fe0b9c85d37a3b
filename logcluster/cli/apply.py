"""`logcluster apply`: makes topics, users, ACLs, quotas and queue policies match a file, or exports them."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from logcluster.apps.apply.document import Problem
from logcluster.apps.apply.reading import FileFormat, read_documents
from logcluster.cli.command import CommandFailed, command, exit_code_of
from logcluster.cli.connection import CONNECT_TIMEOUT_MS, bootstrap_of, open_client
from logcluster.cli.failures import failure_of
from logcluster.cli.file_text import read_whole_file
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json, progress
from logcluster.cli.passwords import FILE_BYTES_MAX as PASSWORD_BYTES_MAX, STANDARD_INPUT
from logcluster.cli.terminal import echo
from logcluster.model.errors import AuthenticationFailed, LogClusterError, Overloaded, UnavailableError
from logcluster.model.text import decode_text
from logcluster.runtime.clock import SystemClock

LOGIN_PAUSE_MS: Final = 5_000
"""Long enough for a broker to allow several attempts again, because one login can take more than one."""
EXAMPLE: Final = """
logcluster apply -f cluster.yaml --dry-run
logcluster apply -f cluster.toml --prune
logcluster apply --export > cluster.yaml
"""


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    command(app, "apply", example=EXAMPLE)(apply)


async def apply(
    settings: Settings,
    files: Annotated[
        list[str] | None,
        typer.Option("-f", "--file", metavar="FILE", help="YAML, JSON or TOML file, or - for standard input."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Validate and show the changes only.")] = False,
    prune: Annotated[
        bool,
        typer.Option("--prune", help="Delete the objects and reset the settings that the file omits. Does not ask."),
    ] = False,
    export: Annotated[bool, typer.Option("--export", help="Print the current state as a file instead.")] = False,
    file_format: Annotated[
        FileFormat | None,
        typer.Option("--format", help="Format of the file. [default: detected; yaml for --export]"),
    ] = None,
) -> None:
    """Make topics, users, ACLs and more match a file.

    The file can have the top-level keys topics, users, acls, quotas, queues and amqp. All mistakes are reported before
    anything changes, and a second run changes nothing. --prune affects only the kinds whose key is in the file.
    --timeout applies to each request.
    """
    if export:
        if files or dry_run or prune:
            raise typer.BadParameter("--export cannot be combined with --file, --dry-run or --prune")
        if file_format is not None and settings.is_json:
            raise typer.BadParameter("--format cannot be combined with --output json")
        await _export(settings, file_format or FileFormat.YAML)
    elif not files:
        raise typer.BadParameter("a file is required: use -f FILE, or --export to print the current state")
    elif len(files) > 1:  # otherwise the last one would win, and --prune would delete the objects of the others
        raise typer.BadParameter("only one file can be applied; join YAML files with `---` lines and use -f -")
    else:
        await _apply(settings, files[0], file_format, dry_run=dry_run, prune=prune)


async def _export(settings: Settings, file_format: FileFormat) -> None:
    from logcluster.apps.apply.export import export_document, export_text, omitted_cloud_queues
    from logcluster.apps.apply.inspection import read_everything

    async with open_client(settings) as client:
        state = await read_everything(client.admin)
    document = export_document(state)
    if settings.is_json:
        print_json(document)
    else:
        echo(*export_text(document, file_format).removesuffix("\n").split("\n"))
    if state.incomplete:
        kinds = ", ".join(sorted(state.incomplete))
        note(f"warning: the export is partial, because {state.caller.principal} cannot list all {kinds}")
    if queues := omitted_cloud_queues(state):
        note(f"warning: the export omits SQS and MNS queues ({len(queues)} found); create them with their own API")


async def _apply(settings: Settings, path: str, file_format: FileFormat | None, *, dry_run: bool, prune: bool) -> None:
    from logcluster.apps.apply.execution import Execution
    from logcluster.apps.apply.inspection import read_state
    from logcluster.apps.apply.planning import make_plan
    from logcluster.apps.apply.validation import validate
    from logcluster.cli.apply_text import Report

    is_piped = path == STANDARD_INPUT
    report = Report(settings, "<stdin>" if is_piped else path, dry_run=dry_run, prune=prune)
    problems: list[Problem] = []
    documents = read_documents(read_whole_file(path), path, file_format, problems)
    spec = validate(documents, partial(read_password, Path() if is_piped else Path(path).parent), problems)
    if problems and not spec.kinds:
        raise report.refuse(problems)
    is_password = partial(_is_password, settings)
    # A file with mistakes does not wait long for a cluster, and what was dropped from it does not count as omitted.
    prune = prune and not problems
    try:
        async with open_client(replace(settings, has_timeout=False) if problems else settings) as client:
            state = await read_state(client.admin, spec, is_password, prune=prune)
            plan = make_plan(spec, state, prune=prune)
            execution = Execution(client, spec, state, plan.changes, is_password)
            problems += plan.problems
            problems += await execution.check()
            if not problems:
                try:
                    if plan.changes and not dry_run:
                        with progress("applying", total=len(plan.changes), unit="changes") as bar:
                            await execution.run(bar.update)
                finally:
                    report.show(plan, execution)
    except LogClusterError as error:
        if not problems:
            raise
        note(f"warning: the file was not checked against the cluster: {error.message}")
    if problems:
        raise report.refuse(problems)
    if execution.errors:
        first = next(iter(execution.errors.values()))
        raise CommandFailed(
            f"the file was not applied completely: {first.message}",
            exit_code=exit_code_of(first),
            hint="; ".join(filter(None, (first.hint, "then run the command again to make the remaining changes"))),
        )


def read_password(directory: Path, key: str, source: str) -> str:
    """Return the first line of a `password_file`, relative to `directory`, or of a `password_env` variable."""
    if key == "password_env":
        if source not in os.environ:
            # Anything else may be the password itself.
            name = repr(source) if re.fullmatch(r"[A-Z][A-Z0-9_]*", source) else "that password_env names"
            raise CommandFailed(f"the environment variable {name} is not set")
        text, where = os.environ[source], f"the environment variable {source!r}"
    else:
        path = directory / source
        try:
            with path.open("rb") as file:
                text, where = decode_text(file.read(PASSWORD_BYTES_MAX)), str(path)
        except OSError as error:
            raise failure_of(error) from error
        except ValueError:
            raise CommandFailed(f"{path} is not a text file", hint="save the password as UTF-8") from None
    password = text.partition("\n")[0].rstrip("\r")
    if not password:
        raise CommandFailed(f"the first line of {where} has no password")
    return password


async def _is_password(settings: Settings, user: str, password: str) -> bool:
    """Log in as the user, because the cluster never reveals what it stores about a password."""
    import logcluster

    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + settings.timeout_ms
    while True:
        try:
            async with logcluster.connect(
                bootstrap_of(settings),
                connect_timeout_ms=min(settings.timeout_ms, CONNECT_TIMEOUT_MS),
                tls=settings.tls or False,
                user=user,
                password=password,
            ):
                return True
        except AuthenticationFailed:
            return False
        except Overloaded, UnavailableError:
            # Each changed password is a failed login. A broker that limits their rate can look unreachable.
            if clock.monotonic_ms() >= deadline_ms:
                raise
            await clock.sleep_ms(LOGIN_PAUSE_MS)
