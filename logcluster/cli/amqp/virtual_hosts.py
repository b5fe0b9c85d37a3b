"""`logcluster amqp vhost`."""

from __future__ import annotations

from collections import Counter
from typing import Annotated

import typer

from logcluster.cli.amqp.values import IfExists, Row, Yes, note_hidden
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, print_rows, require_yes
from logcluster.model.errors import VirtualHostNotFound
from logcluster.model.routing.entries import resource_name
from logcluster.model.text import count_text

group = new_group("Manage virtual hosts.")
Name = Annotated[str, typer.Argument(metavar="VHOST", help="Name of the virtual host.")]


@command(group, "create", example="logcluster amqp vhost create shop")
async def create(settings: Settings, name: Name) -> None:
    """Create a virtual host, unless it exists."""
    async with client_within(settings) as client:
        await client.admin.routing.create_virtual_host(name)
    done(settings, {"name": name}, f"created virtual host {name!r}")


@command(group, "ls", example="logcluster amqp vhost ls")
async def list_virtual_hosts(settings: Settings) -> None:
    """List the virtual hosts.

    ACL-PREFIX starts the names that a virtual host's queues and exchanges have in ACLs.
    """
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(with_bindings=False)
    exchanges = Counter(exchange.virtual_host for exchange in listing.exchanges)
    queues = Counter(queue.virtual_host for queue in listing.queues)
    rows: list[Row] = [
        {"name": name, "exchanges": exchanges[name], "queues": queues[name], "acl_prefix": resource_name(name, "")}
        for name in sorted(listing.virtual_hosts)
    ]
    print_rows(settings, rows, ["name", "exchanges", "queues", "acl_prefix"])
    note_hidden(listing)


@command(group, "delete", example="logcluster amqp vhost delete shop --yes")
async def delete(settings: Settings, name: Name, if_exists: IfExists = False, yes: Yes = False) -> None:
    """Delete a virtual host with all its exchanges, queues and messages."""
    async with client_within(settings) as client:
        listing = await client.admin.routing.definitions(name, with_bindings=False)
    if name not in listing.virtual_hosts and not listing.is_partial:
        if not if_exists:
            raise VirtualHostNotFound(f"virtual host {name!r} does not exist", hint="see `logcluster amqp vhost ls`")
        done(settings, {"name": name, "deleted": False}, f"virtual host {name!r} does not exist")
        return
    contents = f"{count_text(len(listing.exchanges), 'exchange')} and {count_text(len(listing.queues), 'queue')}"
    at_least = "at least " if listing.is_partial else ""
    require_yes(settings, f"Delete virtual host {name!r} with {at_least}{contents}, and all messages?", yes=yes)
    async with client_within(settings) as client:
        await client.admin.routing.delete_virtual_host(name)
    done(settings, {"name": name, "deleted": True}, f"deleted virtual host {name!r}")
