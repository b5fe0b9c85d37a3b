"""`logcluster amqp export` and `import`: definitions in RabbitMQ's format."""

from __future__ import annotations

from collections import Counter
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, cast

import typer

from logcluster.apps.routing.entries import CatalogEntry, EntryKey, key_of
from logcluster.apps.routing.export import export_document
from logcluster.cli.amqp import values
from logcluster.cli.amqp.values import VirtualHostFilter
from logcluster.cli.command import CommandFailed, command, exit_code_of
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.file_text import read_whole_file
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json, progress
from logcluster.cli.terminal import echo
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.routing.entries import Policy
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.apps.routing.rabbitmq_file import DefinitionsFile
    from logcluster.apps.routing.rabbitmq_policies import PolicyMode
    from logcluster.client.client import Client

_NOUNS = {"vhost": "virtual host", "exchange": "exchange", "queue": "queue", "binding": "binding"}


class Policies(StrEnum):
    """The values of `--policies`."""

    FOLD = "fold"
    SKIP = "skip"


def register(app: typer.Typer) -> None:
    """Add the commands to the `amqp` group."""
    command(app, "export", example="logcluster amqp export > definitions.json")(export)
    example = "logcluster amqp import definitions.json --dry-run\nlogcluster amqp import shop.json --vhost shop"
    command(app, "import", example=example)(import_file)


async def export(settings: Settings, virtual_host: VirtualHostFilter = None) -> None:
    """Print the definitions as JSON in RabbitMQ's format.

    Exclusive queues, users and ACLs are not included.
    """
    async with client_within(settings) as client:
        listing = await values.read(client, virtual_host)
    print_json(export_document(listing))
    if listing.is_partial:
        note("warning: the export is partial, because ACLs hide some entries")


async def import_file(
    settings: Settings,
    path: Annotated[str, typer.Argument(metavar="FILE", help="Exported definitions, or - for standard input.")],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Validate and show the changes only.")] = False,
    virtual_host: Annotated[
        str | None,
        typer.Option(
            "--vhost",
            metavar="NAME",
            help="Where the export of one virtual host belongs. Of a cluster's export, import only this one.",
        ),
    ] = None,
    policies: Annotated[
        Policies | None,
        typer.Option(
            "--policies",
            help="Do not import policies as such. `fold` turns them into arguments, which clients that declare those "
            "entries must then repeat.",
        ),
    ] = None,
) -> None:
    """Create what RabbitMQ's exported definitions describe.

    Imports virtual hosts, exchanges, queues, bindings and policies, and lists everything else in the file, with the
    commands for users and permissions. All problems are reported before anything changes. A policy replaces one of
    the same name. Nothing is deleted, and a second run changes nothing. --timeout applies to each request.
    """
    from logcluster.apps.routing.rabbitmq_file import read_definitions
    from logcluster.apps.routing.requests import plan_import

    try:
        mode = cast("PolicyMode | None", policies and policies.value)
        file = read_definitions(read_whole_file(path), virtual_host=virtual_host, policies=mode)
    except InvalidRequest as error:
        raise CommandFailed(f"{path}: {error.message}", hint=error.hint) from None
    missing: list[CatalogEntry] = []
    replaced: set[EntryKey] = set()
    if not file.problems:
        async with open_client(settings) as client:
            missing, replaced = await plan_import(client.admin, file)
            if missing and not (file.problems or dry_run):
                await _create(client, missing)
    _report(settings, path, file, [] if file.problems else missing, replaced=replaced, dry_run=dry_run)
    if file.problems:
        raise CommandFailed(f"{path} has {count_text(len(file.problems), 'problem')}; nothing was changed")


async def _create(client: Client, entries: list[CatalogEntry]) -> None:
    from logcluster.apps.routing.requests import change_policies, declare, in_order

    created_count = 0

    def stopped(place: object, error: LogClusterError) -> CommandFailed:
        return CommandFailed(
            f"the import stopped after {created_count} of {len(entries)} entries, at {place}: {error.message}",
            exit_code=exit_code_of(error),
            hint="; ".join(filter(None, (error.hint, "then run the command again to import the rest"))),
        )

    async def create(entry: CatalogEntry) -> None:
        nonlocal created_count
        try:
            await declare(client.admin.routing, entry)
        except LogClusterError as error:
            raise stopped(key_of(entry), error) from error
        created_count += 1
        bar.update(created_count)

    with progress("importing", total=len(entries), unit="entries") as bar:
        await in_order([entry for entry in entries if not isinstance(entry, Policy)], create)
        try:  # last, because a limit needs the route of its dead letters
            await change_policies(client.admin.routing, [entry for entry in entries if isinstance(entry, Policy)])
        except LogClusterError as error:
            raise stopped("the policies", error) from error


def _report(
    settings: Settings,
    path: str,
    file: DefinitionsFile,
    created: list[CatalogEntry],
    *,
    replaced: set[EntryKey],
    dry_run: bool,
) -> None:
    keys = [key_of(entry) for entry in created]
    existing_count = 0 if file.problems else len(file.entries) - len(keys)
    if settings.is_json:
        print_json(
            {
                "file": path,
                "dry_run": dry_run,
                "problems": file.problems,
                "created": [{"kind": key.kind, "vhost": key.virtual_host, "description": str(key)} for key in keys],
                "existing_count": existing_count,
                "folded": file.folded,
                "not_imported": [omission._asdict() for omission in file.omissions],
            }
        )
        return
    for problem in file.problems:
        note(f"{path}: {problem}")
    if file.problems:
        return
    for key in keys:
        echo(f"~ {key} replaces the existing one" if key in replaced else f"+ {key}")
    for text in file.folded:
        echo(f"turned into arguments, which clients must repeat when they declare: {text}")
    for kind, name, reason, commands in file.omissions:
        echo(f"not imported: {kind} {name}: {reason}", *(f"    {line}" for line in commands))
    counts: Counter[str] = Counter(key.kind for key in keys)
    parts = [count_text(counts[kind], noun) for kind, noun in _NOUNS.items() if counts[kind]]
    if count := counts["policy"] + counts["operator_policy"]:
        parts.append("1 policy" if count == 1 else f"{count} policies")
    contents = ", ".join(parts) or "nothing"
    rest = f"{existing_count} already present, {len(file.omissions)} not imported"
    echo(f"{'dry run: would create' if dry_run else 'created'} {contents}; {rest}")
