"""The pages that show the exchanges, queues and connections of AMQP clients."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.failures import Failure
from logcluster.apps.console.paging import Page, listing, page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.comparison import predeclared
from logcluster.apps.routing.entries import EntryKey, ends_of, key_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.model.errors import NotFound
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import NamedQueue, QueueCounts, resource_name

LIVE_ENTRIES_MAX: Final = 2_000
"""Each refresh reads all definitions, so the pages of a larger catalog do not refresh themselves."""
SORTED_QUEUES_MAX: Final = 200
"""Sorting by a count takes the counts of all queues. Of more queues, only one page is counted."""
LISTING_TIMEOUT_MS: Final = 10_000

routes = Routes()


@dataclass(frozen=True, slots=True)
class _QueueRow:
    queue: NamedQueue
    counts: QueueCounts | None = None
    error: Failure | None = None


def _render(ctx: Context, template: str, found: DefinitionListing | None, **values: Any) -> Response:
    size = 0 if found is None else len(found.exchanges) + len(found.queues) + len(found.bindings)
    return ctx.render(
        f"amqp/{template}.html",
        is_partial=found is not None and found.is_partial,
        live=size <= LIVE_ENTRIES_MAX or "manual",
        **values,
    )


def _absent(key: EntryKey, found: DefinitionListing) -> NotFound:
    return NotFound(f"{key} does not exist" + (", or you may not see it" if found.is_partial else ""))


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
        raise _absent(key, found)
    page = listing(
        (binding for binding in found.bindings if binding.source == name),
        ctx.query,
        text=lambda one: f"{one.destination} {one.routing_key}",
        columns={"destination": lambda one: one.destination, "key": lambda one: one.routing_key},
        default_sort="destination",
    )
    may = partial(ctx.may, resource_type=ResourceType.TOPIC, name=resource_name(virtual_host, name))
    return _render(
        ctx,
        "exchange",
        found,
        exchange=exchange,
        page=page,
        sources=_bindings_to(ctx, key, found),
        may_publish=not exchange.is_internal and await may(AclOperation.WRITE),
        may_bind=not ctx.is_read_only and await may(AclOperation.READ),
        may_delete=predeclared(key) is None and await may(AclOperation.DELETE),
    )


def _bindings_to(ctx: Context, key: EntryKey, found: DefinitionListing) -> Page[Any]:
    bindings = sorted((one for one in found.bindings if ends_of(one)[1] == key), key=key_of)
    return page_of(bindings, ctx.query, parameter="sources")


async def _counted(ctx: Context, rows: Sequence[_QueueRow]) -> list[_QueueRow]:
    if not rows:
        return []
    outcome = await ctx.attempt(ctx.client.admin.routing.count(row.queue for row in rows))
    if outcome.value is None:
        return [replace(row, error=outcome.error) for row in rows]
    return [
        replace(row, counts=counts) if isinstance(counts, QueueCounts) else replace(row, error=counts)
        for row, counts in zip(rows, outcome.value, strict=True)
    ]


@routes.get("/amqp-queues")
async def all_queues(ctx: Context) -> Response:
    call = ctx.client.admin.routing.definitions(with_bindings=False)
    outcome = await ctx.attempt(call, timeout_ms=LISTING_TIMEOUT_MS)
    rows = [_QueueRow(queue) for queue in (outcome.value.queues if outcome.value else ())]
    is_sortable = len(rows) <= SORTED_QUEUES_MAX
    columns: dict[str, Callable[[_QueueRow], Any]] = {
        "name": lambda row: row.queue.name,
        "vhost": lambda row: row.queue.virtual_host,
        "ready": lambda row: row.counts and row.counts.ready_count,
        "unacknowledged": lambda row: row.counts and row.counts.unacknowledged_count,
        "consumers": lambda row: row.counts and row.counts.consumer_count,
    }
    page = listing(
        await _counted(ctx, rows) if is_sortable else rows,
        ctx.query,
        text=lambda row: f"{row.queue.name} {row.queue.virtual_host}",
        columns=columns,
        default_sort="name",
    )
    if not is_sortable:
        page = replace(page, rows=await _counted(ctx, page.rows))
    return _render(ctx, "queues", outcome.value, page=page, is_sortable=is_sortable, error=outcome.error)


@routes.get("/amqp-queues/{virtual_host}/{name}")
async def one_queue(ctx: Context, virtual_host: str, name: str) -> Response:
    found, key = await ctx.client.admin.routing.definitions(virtual_host), EntryKey("queue", virtual_host, name)
    queue = next((one for one in found.queues if one.name == name), None)
    if queue is None:
        raise _absent(key, found)
    (row,) = await _counted(ctx, [_QueueRow(queue)])
    return _render(ctx, "queue", found, row=row, sources=_bindings_to(ctx, key, found))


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
