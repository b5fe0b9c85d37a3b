"""The options that the `amqp` commands share, and the rows that they print."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.apps.routing.export import queue_fields
from logcluster.apps.routing.table_text import table_from_texts
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_rows
from logcluster.cli.values import settings_map
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    AppliedPolicy,
    Exchange,
    NamedQueue,
    QueueCounts,
    Table,
)
from logcluster.model.routing.table_json import table_to_plain

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing
    from logcluster.client.client import Client

Row = dict[str, object]
VirtualHost = Annotated[str, typer.Option("--vhost", metavar="NAME", help="Virtual host.")]
VirtualHostFilter = Annotated[
    str | None, typer.Option("--vhost", metavar="NAME", help="Only this virtual host. [default: all]")
]
Arguments = Annotated[
    list[str] | None,
    typer.Option(
        "--arg",
        metavar="KEY=VALUE",
        help="An argument. VALUE is read as JSON if it is valid JSON, and otherwise as text. Can be repeated.",
    ),
]
Transient = Annotated[bool, typer.Option("--transient", help="Match clients that declare it with durable=false.")]
IfExists = Annotated[bool, typer.Option("--if-exists", help="Succeed if it does not exist.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]


def arguments_of(pairs: list[str] | None) -> Table:
    """Read the values of `--arg`."""
    try:
        return table_from_texts(settings_map(pairs))
    except InvalidRequest as error:
        raise typer.BadParameter(error.message, param_hint="--arg") from None


def named(kind: str, name: str, virtual_host: str) -> str:
    """Name an entry in a sentence."""
    return f"{kind} {name!r}" + ("" if virtual_host == DEFAULT_VIRTUAL_HOST else f" in virtual host {virtual_host!r}")


def note_hidden(listing: DefinitionListing) -> None:
    if listing.is_partial:
        note("note: ACLs hide some entries")


def print_entries(settings: Settings, rows: Sequence[Row], columns: Sequence[str]) -> None:
    """Print rows that have arguments. A table shows those as JSON values, so that 1 and "1" differ."""
    if not settings.is_json:
        rows = [row | {"arguments": arguments_text(row["arguments"])} for row in rows]
        used = [key for key in ("policy", "operator_policy") if any(row.get(key) for row in rows)]
        columns = [*columns[:-1], *used, columns[-1]]
    print_rows(settings, rows, columns)


def arguments_text(plain: object) -> str | None:
    assert isinstance(plain, dict)
    return " ".join(f"{key}={json.dumps(value, ensure_ascii=False)}" for key, value in sorted(plain.items())) or None


def queue_row(queue: NamedQueue) -> Row:
    owner = queue.owner and f"{queue.owner.broker_id}:{queue.owner.connection_id}"
    return (
        queue_fields(queue)
        | {"topic": None if owner else queue.topic, "exclusive": bool(owner), "owner": owner}
        | applied_row(queue)
    )


def applied_row(entry: Exchange | NamedQueue) -> Row:
    applied = entry.policy or AppliedPolicy()
    return {
        "policy": applied.name or None,
        "operator_policy": applied.operator_name or None,
        "effective_policy_definition": table_to_plain(applied.definition),
    }


def counts_row(counts: QueueCounts | LogClusterError) -> Row:
    if isinstance(counts, LogClusterError):
        return {"ready": None, "unacknowledged": None, "consumers": None, "error": counts.message}
    return {
        "ready": counts.ready_count,
        "unacknowledged": counts.unacknowledged_count,
        "consumers": counts.consumer_count,
        "error": None,
    }


async def read(client: Client, virtual_host: str | None, *, with_bindings: bool = True) -> DefinitionListing:
    """List definitions. A misspelled virtual host must not look like an empty one."""
    from logcluster.apps.routing.requests import read_definitions

    return await read_definitions(client.admin.routing, virtual_host, with_bindings=with_bindings)
