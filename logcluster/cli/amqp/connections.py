"""`logcluster amqp connections` and `disconnect`."""

from __future__ import annotations

import re
from typing import Annotated

import typer

from logcluster.cli.admin.group_text import time_text
from logcluster.cli.amqp.values import Row, VirtualHostFilter, Yes
from logcluster.cli.command import command
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_table, require_yes
from logcluster.model.routing.entries import ConnectionDescription

COLUMNS = ["id", "vhost", "user", "client", "name", "state", "channels", "unacknowledged", "connected", "queues"]
_ID = re.compile(r"([0-9]{1,9}):([0-9]{1,19})")


def register(app: typer.Typer) -> None:
    """Add the commands to the `amqp` group."""
    command(app, "connections", example="logcluster amqp connections")(list_connections)
    command(app, "disconnect", example="logcluster amqp disconnect 1:42 --reason 'stuck consumer'")(disconnect)


async def list_connections(settings: Settings, virtual_host: VirtualHostFilter = None) -> None:
    """List the AMQP connections of all brokers."""
    async with client_within(settings) as client:
        listing = await client.admin.routing.connections()
    found = [one for one in listing.connections if virtual_host in (None, one.virtual_host)]
    if settings.is_json:
        unreachable = [{"broker_id": broker_id, "error": text} for broker_id, text in listing.unreachable.items()]
        print_json({"connections": [_json(one) for one in found], "unreachable": unreachable})
        return
    print_table(COLUMNS, map(_row, found))
    for broker_id, reason in listing.unreachable.items():
        note(f"warning: the connections of broker {broker_id} are missing: {reason}")


async def disconnect(
    settings: Settings,
    connection: Annotated[str, typer.Argument(metavar="CONNECTION", help="An ID from `amqp connections`.")],
    reason: Annotated[str, typer.Option("--reason", metavar="TEXT", help="A text for the client.")] = "",
    yes: Yes = False,
) -> None:
    """Close an AMQP connection.

    Its unacknowledged messages are requeued, and its exclusive queues are deleted. Most clients connect again.
    """
    parts = _ID.fullmatch(connection)
    if parts is None:
        raise typer.BadParameter(f"{connection!r} is not a connection ID, such as 1:42", param_hint="CONNECTION")
    require_yes(settings, f"Close connection {connection}?", yes=yes)
    async with client_within(settings) as client:
        await client.admin.routing.close_connection(int(parts[1]), int(parts[2]), reason=reason)
    done(settings, {"id": connection}, f"closed connection {connection}")


def _json(connection: ConnectionDescription) -> Row:
    return {
        "id": f"{connection.broker_id}:{connection.connection_id}",
        "broker_id": connection.broker_id,
        "protocol": connection.protocol,
        "vhost": connection.virtual_host,
        "user": connection.principal,
        "address": connection.address,
        "port": connection.port,
        "name": connection.name,
        "tls": connection.is_encrypted,
        "connected_ms": connection.connected_ms,
        "state": "blocked" if connection.is_blocked else "running",
        "channels": connection.channel_count,
        "unacknowledged": connection.unacknowledged_count,
        "published": connection.published_count,
        "delivered": connection.delivered_count,
        "queues": list(connection.queues),
    }


def _row(connection: ConnectionDescription) -> Row:
    host = f"[{connection.address}]" if ":" in connection.address else connection.address
    return _json(connection) | {"client": f"{host}:{connection.port}", "connected": time_text(connection.connected_ms)}
