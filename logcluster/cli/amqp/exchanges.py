"""`logcluster amqp exchange`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from logcluster.apps.routing.export import exchange_fields
from logcluster.cli.amqp import values
from logcluster.cli.amqp.values import Arguments, IfExists, Transient, VirtualHost, VirtualHostFilter, Yes, named
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, require_yes
from logcluster.model.errors import ExchangeNotFound, LogClusterError
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    DELAYED_MESSAGE,
    RESERVED_PREFIX,
    Exchange,
)
from logcluster.model.routing.holding import (
    holding_topic,
)
from logcluster.model.text import count_text
from logcluster.runtime.window import for_each

if TYPE_CHECKING:
    from logcluster.client.client import Client

group = new_group("Manage exchanges.")
Name = Annotated[str, typer.Argument(metavar="EXCHANGE", help="Name of the exchange.")]
COLUMNS = ["vhost", "name", "type", "durable", "auto_delete", "internal", "arguments"]


class Type(StrEnum):
    """The values of `--type`."""

    DIRECT = "direct"
    FANOUT = "fanout"
    TOPIC = "topic"
    HEADERS = "headers"
    CONSISTENT_HASH = "x-consistent-hash"
    DELAYED_MESSAGE = "x-delayed-message"


@command(
    group,
    "declare",
    example="logcluster amqp exchange declare orders --type topic\n"
    "logcluster amqp exchange declare events --vhost shop --arg alternate-exchange=unrouted",
)
async def declare(
    settings: Settings,
    name: Name,
    exchange_type: Annotated[Type, typer.Option("--type", help="How messages are matched.")] = Type.DIRECT,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    transient: Transient = False,
    auto_delete: Annotated[
        bool, typer.Option("--auto-delete", help="Delete it when its last binding is removed.")
    ] = False,
    internal: Annotated[bool, typer.Option("--internal", help="Only other exchanges can publish to it.")] = False,
    arguments: Arguments = None,
) -> None:
    """Create an exchange, or check that the existing one is equivalent."""
    exchange = Exchange(
        virtual_host=virtual_host,
        name=name,
        type=exchange_type.value,
        is_durable=not transient,
        is_auto_delete=auto_delete,
        is_internal=internal,
        arguments=values.arguments_of(arguments),
    )
    async with client_within(settings) as client:
        await client.admin.routing.declare_exchange(exchange)
    done(settings, exchange_fields(exchange), f"declared {exchange.type} {named('exchange', name, virtual_host)}")


@command(group, "ls", example="logcluster amqp exchange ls")
async def list_exchanges(settings: Settings, virtual_host: VirtualHostFilter = None) -> None:
    """List the declared exchanges, with their delayed messages."""
    async with client_within(settings) as client:
        listing = await values.read(client, virtual_host, with_bindings=False)
        exchanges = sorted(listing.exchanges, key=lambda exchange: (exchange.virtual_host, exchange.name))
        rows = [exchange_fields(exchange) | values.applied_row(exchange) for exchange in exchanges]
        delayed = [pair for pair in zip(exchanges, rows, strict=True) if pair[0].type == DELAYED_MESSAGE]
        await _count_delayed(client, delayed, settings.timeout_ms // 2)
    values.print_entries(settings, rows, [*COLUMNS, "delayed"] if delayed else COLUMNS)
    values.note_hidden(listing)


async def _count_delayed(client: Client, rows: list[tuple[Exchange, dict[str, object]]], timeout_ms: int) -> None:
    async def count(item: tuple[Exchange, dict[str, object]]) -> None:
        with suppress(LogClusterError):
            item[1]["delayed"] = sum((await client.admin.schedules.count(holding_topic(item[0]))).values())

    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000):
            await for_each(rows, count, count_max=16)
    for exchange, row in rows:
        if row.setdefault("delayed", None) is None:
            note(f"note: a count is unknown; `logcluster schedule ls {holding_topic(exchange)}` shows why")


@command(group, "delete", example="logcluster amqp exchange delete orders --if-unused")
async def delete(
    settings: Settings,
    name: Name,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    if_unused: Annotated[bool, typer.Option("--if-unused", help="Fail if anything is bound to it.")] = False,
    if_exists: IfExists = False,
    yes: Yes = False,
) -> None:
    """Delete an exchange with its bindings."""
    what, facts = named("exchange", name, virtual_host), {"vhost": virtual_host, "name": name}
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(virtual_host)
    # The broker explains why a hidden or predeclared exchange cannot be deleted.
    may_exist = listing.is_partial or not name or name.startswith(RESERVED_PREFIX)
    if not may_exist and all(exchange.name != name for exchange in listing.exchanges):
        if not if_exists:
            raise ExchangeNotFound(f"{what} does not exist", hint="see `logcluster amqp exchange ls`")
        done(settings, {**facts, "deleted": False}, f"{what} does not exist")
        return
    count = sum(
        binding.source == name or (binding.destination_type, binding.destination) == ("exchange", name)
        for binding in listing.bindings
    )
    is_delayed = any(one.name == name and one.type == DELAYED_MESSAGE for one in listing.exchanges)
    contents = count_text(count, "binding") + (" and its delayed messages" if is_delayed else "")
    require_yes(settings, f"Delete {what} with {contents}?", yes=yes)
    async with client_within(settings) as client:
        await client.admin.routing.delete_exchange(name, virtual_host=virtual_host, if_unused=if_unused)
    done(settings, {**facts, "deleted": True}, f"deleted {what}")
