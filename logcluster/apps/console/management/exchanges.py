"""`/api/exchanges`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, Row, done, hosts_of, not_found
from logcluster.apps.console.management.lists import many, one
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.export import exchange_fields
from logcluster.core.catalog.validation import PREDECLARED
from logcluster.model.routing.entries import DEFAULT_EXCHANGE, Exchange

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing

routes = Routes()


def exchange_name(segment: str) -> str:
    """A path calls the default exchange `amq.default`, because its name is empty."""
    return DEFAULT_EXCHANGE if segment == "amq.default" else segment


def exchanges_of(found: DefinitionListing, vhost: str | None = None) -> list[Exchange]:
    """The listed exchanges and the predeclared ones."""
    hosts = hosts_of(found, vhost)
    given = [Exchange(virtual_host=host, name=name, type=kind) for host in hosts for name, kind in PREDECLARED.items()]
    return [*found.exchanges, *given]


def _row(exchange: Exchange) -> Row:
    return exchange_fields(exchange) | ({"policy": exchange.policy.name} if exchange.policy else {})


async def _find(call: Call, vhost: str, segment: str) -> Exchange | None:
    found = await call.definitions(vhost, name=(name := exchange_name(segment)))
    return next((exchange for exchange in exchanges_of(found, vhost) if exchange.name == name), None)


@routes.get("/exchanges")
@routes.get("/exchanges/{vhost}")
async def list_exchanges(call: Call, vhost: str | None = None) -> Response:
    return await many(call, map(_row, exchanges_of(await call.definitions(vhost), vhost)))


@routes.get("/exchanges/{vhost}/{name}")
async def show_exchange(call: Call, vhost: str, name: str) -> Response:
    if (exchange := await _find(call, vhost, name)) is None:
        raise not_found()
    return one(call, _row(exchange))


@routes.put("/exchanges/{vhost}/{name}")
async def declare_exchange(call: Call, vhost: str, name: str) -> Response:
    body = call.body()
    kind: Any = body.text("type", "direct")
    exchange = Exchange(
        virtual_host=vhost,
        name=exchange_name(name),
        type=kind,
        is_durable=body.flag("durable"),
        is_auto_delete=body.flag("auto_delete"),
        is_internal=body.flag("internal"),
        arguments=body.table("arguments"),
    )
    is_new = await _find(call, vhost, name) is None
    await call.admin.routing.declare_exchange(exchange)
    return done(is_created=is_new)


@routes.delete("/exchanges/{vhost}/{name}")
async def delete_exchange(call: Call, vhost: str, name: str) -> Response:
    if (exchange := await _find(call, vhost, name)) is None:
        raise not_found()
    await call.admin.routing.delete_exchange(exchange.name, virtual_host=vhost, if_unused=call.query.flag("if-unused"))
    return done()
