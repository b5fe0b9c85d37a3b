"""Declares exchanges and queues, and deletes exchanges."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast, get_args

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields
from logcluster.apps.console.pages.catalog.forms import absent, entry_url, read_host, render_form, sent_host, table_in
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import EntryKey, ends_of, key_of
from logcluster.apps.routing.pitfalls import missing_targets
from logcluster.apps.routing.requests import declare_as_client
from logcluster.core.catalog.validation import PREDECLARED
from logcluster.model.routing.entries import Exchange, ExchangeType, NamedQueue

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing

EXCHANGE_TYPES: Final = get_args(ExchangeType)

routes = Routes()


@routes.get("/declare-exchange")
async def exchange_form(ctx: Context) -> Response:
    return await _exchange_form(ctx, ctx.query, Outcome())


@routes.post("/declare-exchange")
async def declare_exchange(ctx: Context) -> Response:
    outcome = await ctx.attempt(_declare_exchange(ctx))
    return outcome.value or await _exchange_form(ctx, ctx.form, outcome)


async def _exchange_form(ctx: Context, fields: Fields, outcome: Outcome[Response]) -> Response:
    return await render_form(ctx, "catalog/declare_exchange.html", fields, outcome, types=EXCHANGE_TYPES)


async def _declare_exchange(ctx: Context) -> Response:
    exchange = Exchange(
        virtual_host=sent_host(ctx),
        name=ctx.form.required("name"),
        type=cast(ExchangeType, ctx.form.choice("type", EXCHANGE_TYPES)),
        is_durable=not ctx.form.flag("transient"),
        is_auto_delete=ctx.form.flag("auto_delete"),
        is_internal=ctx.form.flag("internal"),
        arguments=table_in(ctx.form, "arguments"),
    )
    found = await read_host(ctx, exchange.virtual_host)
    await ctx.client.admin.routing.declare_exchange(exchange)
    is_new = exchange.name not in (*PREDECLARED, *(one.name for one in found.exchanges))
    return _declared(ctx, exchange, found, is_new=is_new)


@routes.get("/declare-queue")
async def queue_form(ctx: Context) -> Response:
    return await render_form(ctx, "catalog/declare_queue.html", ctx.query, Outcome())


@routes.post("/declare-queue")
async def declare_queue(ctx: Context) -> Response:
    outcome = await ctx.attempt(_declare_queue(ctx))
    return outcome.value or await render_form(ctx, "catalog/declare_queue.html", ctx.form, outcome)


async def _declare_queue(ctx: Context) -> Response:
    queue = NamedQueue(
        virtual_host=sent_host(ctx),
        name=ctx.form.required("name"),
        is_durable=not ctx.form.flag("transient"),
        is_auto_delete=ctx.form.flag("auto_delete"),
        arguments=table_in(ctx.form, "arguments"),
    )
    found = await read_host(ctx, queue.virtual_host)
    return _declared(ctx, queue, found, is_new=await declare_as_client(ctx.client.admin.routing, queue, found))


def _declared(ctx: Context, entry: Exchange | NamedQueue, found: DefinitionListing, *, is_new: bool) -> Response:
    key = key_of(entry)
    notice = f"Declared {key}." if is_new else f"The {key} already exists with these attributes."
    warnings = "".join(f" Warning: {warning}." for warning in missing_targets(entry.arguments, found))
    return ctx.redirect(entry_url(ctx, key), notice=notice + warnings)


@routes.get("/exchanges/{virtual_host}/{name}/delete")
async def deletion_form(ctx: Context, virtual_host: str, name: str) -> Response:
    return await _deletion_form(ctx, EntryKey("exchange", virtual_host, name), Outcome())


@routes.post("/exchanges/{virtual_host}/{name}/delete")
async def delete_exchange(ctx: Context, virtual_host: str, name: str) -> Response:
    key = EntryKey("exchange", virtual_host, name)
    call = ctx.client.admin.routing.delete_exchange(name, virtual_host=virtual_host, if_unused=ctx.form.flag("unused"))
    if (outcome := await ctx.attempt(call)).error:
        return await _deletion_form(ctx, key, outcome)
    return ctx.redirect(ctx.url("exchanges"), notice=f"Deleted {key}.")


async def _deletion_form(ctx: Context, key: EntryKey, outcome: Outcome[None]) -> Response:
    found = await ctx.client.admin.routing.definitions(key.virtual_host)
    exchange = next((one for one in found.exchanges if one.name == key.name), None)
    if exchange is None:
        raise outcome.error or absent(key, found)
    senders: list[Exchange | NamedQueue] = [one for one in found.queues if one.options.dead_letter_exchange == key.name]
    senders += [one for one in found.exchanges if one.alternate == key.name]
    ends = [ends_of(binding) for binding in found.bindings]
    return ctx.render(
        "catalog/delete_exchange.html",
        status=outcome.status,
        error=outcome.error,
        exchange=exchange,
        binding_count=sum(key in pair for pair in ends),
        is_unused=not found.is_partial and all(source != key for source, _ in ends),
        senders=sorted(map(key_of, senders)),
        is_partial=found.is_partial,
    )
