"""`logcluster amqp bind`, `unbind` and `bindings`."""

from __future__ import annotations

from typing import Annotated

import typer

from logcluster.apps.routing.entries import key_of
from logcluster.apps.routing.export import binding_fields
from logcluster.cli.amqp import values
from logcluster.cli.amqp.values import Arguments, IfExists, VirtualHost, VirtualHostFilter, named
from logcluster.cli.command import command
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done
from logcluster.model.errors import NotFound
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, Binding

COLUMNS = ["vhost", "source", "destination_type", "destination", "routing_key", "arguments"]
Source = Annotated[str, typer.Argument(metavar="EXCHANGE", help="The exchange that routes the messages.")]
Destination = Annotated[str, typer.Argument(metavar="DESTINATION", help="The queue that receives them.")]
RoutingKey = Annotated[str, typer.Option("--key", metavar="KEY", help="Routing key or pattern. Empty by default.")]
ToExchange = Annotated[bool, typer.Option("--to-exchange", help="The destination is an exchange.")]


def register(app: typer.Typer) -> None:
    """Add the commands to the `amqp` group."""
    example = (
        "logcluster amqp bind orders jobs --key 'eu.#'\n"
        "logcluster amqp bind amq.headers reports --arg x-match=all --arg format=pdf"
    )
    command(app, "bind", example=example)(bind)
    command(app, "unbind", example="logcluster amqp unbind orders jobs --key 'eu.#'")(unbind)
    command(app, "bindings", example="logcluster amqp bindings --source orders")(list_bindings)


async def bind(
    settings: Settings,
    source: Source,
    destination: Destination,
    routing_key: RoutingKey = "",
    to_exchange: ToExchange = False,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    arguments: Arguments = None,
) -> None:
    """Bind a queue or an exchange to an exchange."""
    binding = _binding(virtual_host, source, destination, routing_key, arguments, to_exchange=to_exchange)
    async with client_within(settings) as client:
        await client.admin.routing.bind(binding)
    done(settings, binding_fields(binding), f"added the binding {_text(binding)}")


async def unbind(
    settings: Settings,
    source: Source,
    destination: Destination,
    routing_key: RoutingKey = "",
    to_exchange: ToExchange = False,
    virtual_host: VirtualHost = DEFAULT_VIRTUAL_HOST,
    arguments: Arguments = None,
    if_exists: IfExists = False,
) -> None:
    """Remove a binding. Give the key and the arguments that it was added with."""
    binding = _binding(virtual_host, source, destination, routing_key, arguments, to_exchange=to_exchange)
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(virtual_host)
        may_exist = listing.is_partial or key_of(binding) in map(key_of, listing.bindings)
        if may_exist:
            await client.admin.routing.unbind(binding)
    text = f"removed the binding {_text(binding)}" if may_exist else f"there is no binding {_text(binding)}"
    if not (may_exist or if_exists):
        raise NotFound(text, hint="the key and the arguments must match; see `logcluster amqp bindings`")
    done(settings, binding_fields(binding) | {"deleted": may_exist}, text)


async def list_bindings(
    settings: Settings,
    virtual_host: VirtualHostFilter = None,
    source: Annotated[str | None, typer.Option("--source", metavar="EXCHANGE", help="Only from this exchange.")] = None,
    destination: Annotated[
        str | None, typer.Option("--destination", metavar="DESTINATION", help="Only to this queue or exchange.")
    ] = None,
) -> None:
    """List the bindings, except those of the default exchange."""
    async with client_within(settings) as client:
        listing = await values.read(client, virtual_host)
    found = [one for one in listing.bindings if source in (None, one.source) and destination in (None, one.destination)]
    found.sort(key=lambda one: (one.virtual_host, one.source, one.destination, one.routing_key))
    values.print_entries(settings, [binding_fields(binding) for binding in found], COLUMNS)
    values.note_hidden(listing)


def _binding(
    virtual_host: str, source: str, destination: str, key: str, arguments: list[str] | None, *, to_exchange: bool
) -> Binding:
    return Binding(
        virtual_host=virtual_host,
        source=source,
        destination=destination,
        destination_type="exchange" if to_exchange else "queue",
        routing_key=key,
        arguments=values.arguments_of(arguments),
    )


def _text(binding: Binding) -> str:
    destination = named(binding.destination_type, binding.destination, binding.virtual_host)
    return f"from exchange {binding.source!r} to {destination} with key {binding.routing_key!r}"
