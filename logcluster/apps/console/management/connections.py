"""`/api/connections` and `/api/consumers`."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, Row, done, node_name, not_found
from logcluster.apps.console.management.lists import many, one
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.routing.entries import ConnectionDescription

routes = Routes()


async def read_connections(call: Call, vhost: str | None = None) -> list[ConnectionDescription]:
    """The connections of all brokers. Only a fenced broker may be missing, as it closes its connections."""
    listing = await call.admin.routing.connections()
    for broker in await call.admin.list_brokers() if listing.unreachable else ():
        if broker.state != "fenced" and (reason := listing.unreachable.get(broker.broker_id)) is not None:
            raise BrokerNotAvailable(f"the connections of broker {broker.broker_id} are unknown: {reason}")
    return [found for found in listing.connections if vhost in (None, found.virtual_host)]


def _name(connection: ConnectionDescription) -> str:
    return f"{connection.address}:{connection.port} -> {connection.broker_id}-{connection.connection_id}"


def _peer(connection: ConnectionDescription) -> Row:
    return {
        "node": node_name(connection.broker_id),
        "user": connection.principal,
        "peer_host": connection.address,
        "peer_port": connection.port,
    }


def _row(connection: ConnectionDescription) -> Row:
    return {
        **_peer(connection),
        "name": _name(connection),
        "vhost": connection.virtual_host,
        "type": "network",
        "protocol": connection.protocol,
        "state": "blocked" if connection.is_blocked else "running",
        "ssl": connection.is_encrypted,
        "channels": connection.channel_count,
        "connected_at": connection.connected_ms,
        "user_provided_name": connection.name,
        "client_properties": {"connection_name": connection.name},
    }


async def _find(call: Call, name: str) -> ConnectionDescription:
    for connection in await read_connections(call):
        if _name(connection) == name:
            return connection
    raise not_found()


@routes.get("/connections")
@routes.get("/vhosts/{vhost}/connections")
async def list_connections(call: Call, vhost: str | None = None) -> Response:
    return await many(call, map(_row, await read_connections(call, vhost)))


@routes.get("/connections/{name}")
async def show_connection(call: Call, name: str) -> Response:
    return one(call, _row(await _find(call, name)))


@routes.delete("/connections/{name}")
async def close_connection(call: Call, name: str) -> Response:
    connection = await _find(call, name)
    await call.admin.routing.close_connection(connection.broker_id, connection.connection_id, reason=call.reason)
    return done()


@routes.get("/consumers")
@routes.get("/consumers/{vhost}")
async def list_consumers(call: Call, vhost: str | None = None) -> Response:
    rows = [
        {
            # rabbitmqadmin's table shows only the fields at the top level.
            "vhost": connection.virtual_host,
            "queue_name": queue,
            "connection_name": _name(connection),
            "queue": {"vhost": connection.virtual_host, "name": queue},
            "channel_details": {**_peer(connection), "connection_name": _name(connection)},
        }
        for connection in await read_connections(call, vhost)
        for queue in connection.queues
    ]
    return await many(call, rows)
