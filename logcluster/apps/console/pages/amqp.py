"""The pages that show the exchanges and connections of AMQP clients."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.catalog.forms import LISTING_TIMEOUT_MS, absent
from logcluster.apps.console.paging import Page, listing, page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.comparison import predeclared
from logcluster.apps.routing.entries import EntryKey, ends_of, key_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import DELAYED_MESSAGE, resource_name
from logcluster.model.routing.holding import holding_topic

LIVE_ENTRIES_MAX: Final = 2_000
"""Each refresh reads all definitions, so the pages of a larger catalog do not refresh themselves."""

routes = Routes()


def _render(ctx: Context, template: str, found: DefinitionListing | None, **values: Any) -> Response:
    size = 0 if found is None else len(found.exchanges) + len(found.queues) + len(found.bindings)
    return ctx.render(
        f"amqp/{template}.html",
        is_partial=found is not None and found.is_partial,
        live=size <= LIVE_ENTRIES_MAX or "manual",
        **values,
    )


@routes.get("/exchanges")
async def all_exchanges(ctx: Context) -> Response:
    outcome = await ctx.attempt(ctx.client.admin.routing.definitions(), timeout_ms=LISTING_TIMEOUT_MS)
    found = outcome.value or DefinitionListing()
    counts = Counter((binding.virtual_host, binding.source) for binding in found.bindings)
    in_use = [exchange for host, name in counts if (exchange := predeclared(EntryKey("exchange", host, name)))]
    page = listing(
        [*found.exchanges, *in_use],
        ctx.query,
        text=lambda one: f"{one.name} {one.virtual_host}",
        columns={
            "name": lambda one: one.name,
            "vhost": lambda one: one.virtual_host,
            "type": lambda one: one.type,
            "bindings": lambda one: counts[one.virtual_host, one.name],
        },
        default_sort="name",
    )
    return _render(ctx, "exchanges", found, page=page, binding_counts=counts, error=outcome.error)


@routes.get("/exchanges/{virtual_host}/{name}")
async def one_exchange(ctx: Context, virtual_host: str, name: str) -> Response:
    found, key = await ctx.client.admin.routing.definitions(virtual_host), EntryKey("exchange", virtual_host, name)
    exchange = next((one for one in found.exchanges if one.name == name), None) or predeclared(key)
    if exchange is None:
        raise absent(key, found)
    page = listing(
        (binding for binding in found.bindings if binding.source == name),
        ctx.query,
        text=lambda one: f"{one.destination} {one.routing_key}",
        columns={"destination": lambda one: one.destination, "key": lambda one: one.routing_key},
        default_sort="destination",
    )
    resource = resource_name(virtual_host, name)
    may = partial(ctx.may, resource_type=ResourceType.TOPIC, name=resource)
    return _render(
        ctx,
        "exchange",
        found,
        exchange=exchange,
        page=page,
        sources=_bindings_to(ctx, key, found),
        resource=resource,
        holding_topic=holding_topic(exchange) if exchange.type == DELAYED_MESSAGE else None,
        may_publish=not exchange.is_internal and await may(AclOperation.WRITE),
        may_bind=not ctx.is_read_only and await may(AclOperation.READ),
        may_delete=predeclared(key) is None and await may(AclOperation.DELETE),
    )


def _bindings_to(ctx: Context, key: EntryKey, found: DefinitionListing) -> Page[Any]:
    bindings = sorted((one for one in found.bindings if ends_of(one)[1] == key), key=key_of)
    return page_of(bindings, ctx.query, parameter="sources")


@routes.get("/connections")
async def all_connections(ctx: Context) -> Response:
    outcome = await ctx.attempt(ctx.client.admin.routing.connections(), timeout_ms=LISTING_TIMEOUT_MS)
    page = listing(
        outcome.value.connections if outcome.value else (),
        ctx.query,
        text=lambda one: " ".join((one.name, one.principal, one.address, one.virtual_host, *one.queues)),
        columns={
            "name": lambda one: one.name,
            "user": lambda one: one.principal,
            "id": lambda one: (one.broker_id, one.connection_id),
            "unacknowledged": lambda one: one.unacknowledged_count,
            "published": lambda one: one.published_count,
            "delivered": lambda one: one.delivered_count,
            "connected": lambda one: one.connected_ms,
        },
        default_sort="id",
    )
    unreachable = outcome.value.unreachable if outcome.value else {}
    may_close = await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER)
    return ctx.render(
        "amqp/connections.html", page=page, unreachable=unreachable, error=outcome.error, may_close=may_close
    )
