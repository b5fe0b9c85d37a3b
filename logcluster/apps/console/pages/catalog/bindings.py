"""Adds and removes bindings. The parameter `queue` or `exchange` names the page that the user came from."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.catalog.forms import (
    entry_url,
    host_of,
    read_host,
    render_form,
    sent_host,
    sent_name,
    table_in,
)
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import EntryKey, arguments_digest, ends_of
from logcluster.model.errors import NotFound
from logcluster.model.routing.entries import Binding

routes = Routes()


@routes.get("/bind")
async def binding_form(ctx: Context) -> Response:
    query = ctx.query
    offered = [("source", query.raw("exchange")), ("destination", query.raw("queue")), ("vhost", host_of(query))]
    return await _binding_form(ctx, Fields([*offered, ("routing_key", query.raw("routing_key"))]), Outcome())


@routes.post("/bind")
async def bind(ctx: Context) -> Response:
    outcome = await ctx.attempt(_bind(ctx))
    return outcome.value or await _binding_form(ctx, ctx.form, outcome)


async def _binding_form(ctx: Context, fields: Fields, outcome: Outcome[Response]) -> Response:
    host, queue, exchange = host_of(ctx.query), ctx.query.raw("queue"), ctx.query.raw("exchange")
    origin = EntryKey("queue", host, queue) if queue else EntryKey("exchange", host, exchange)
    back = entry_url(ctx, origin) if origin.name else ctx.url("exchanges")
    return await render_form(ctx, "catalog/bind.html", fields, outcome, origin=origin, back=back)


async def _bind(ctx: Context) -> Response:
    for field in ("source", "destination"):
        if not ctx.form.raw(field):
            raise InvalidInput(f"the {field} is required", field=field)
    binding = Binding(
        virtual_host=sent_host(ctx),
        source=sent_name(ctx, "source", ctx.query.raw("exchange")),
        destination=sent_name(ctx, "destination", ctx.query.raw("queue")),
        destination_type="queue" if ctx.form.choice("to", ["queue", "exchange"]) == "queue" else "exchange",
        routing_key=sent_name(ctx, "routing_key", ctx.query.raw("routing_key")),
        arguments=table_in(ctx.form, "arguments"),
    )
    await read_host(ctx, binding.virtual_host)
    await ctx.client.admin.routing.bind(binding)
    source, destination = ends_of(binding)
    page = entry_url(ctx, destination if ctx.query.raw("queue") else source)
    return ctx.redirect(page, notice=f"Bound {destination} to exchange {binding.source!r}.")


@routes.get("/unbind")
async def removal_form(ctx: Context) -> Response:
    binding, is_last = await _stored_binding(ctx)
    return _removal_form(ctx, binding, Outcome(), is_last=is_last)


@routes.post("/unbind")
async def unbind(ctx: Context) -> Response:
    binding, is_last = await _stored_binding(ctx)
    if (outcome := await ctx.attempt(ctx.client.admin.routing.unbind(binding))).error:
        return _removal_form(ctx, binding, outcome, is_last=is_last)
    page = ctx.url("exchanges") if is_last and ctx.query.text("back") == "source" else _origin_url(ctx, binding)
    return ctx.redirect(page, notice=f"Unbound {ends_of(binding)[1]} from exchange {binding.source!r}.")


def _removal_form(ctx: Context, binding: Binding, outcome: Outcome[None], *, is_last: bool) -> Response:
    return ctx.render(
        "catalog/unbind.html",
        status=outcome.status,
        error=outcome.error,
        binding=binding,
        is_last=is_last,
        back=_origin_url(ctx, binding),
    )


def _origin_url(ctx: Context, binding: Binding) -> str:
    source, destination = ends_of(binding)
    return entry_url(ctx, source if ctx.query.text("back") == "source" else destination)


async def _stored_binding(ctx: Context) -> tuple[Binding, bool]:
    """The binding that the address names, and whether it is the last visible one of an auto-delete exchange."""
    query, source = ctx.query, ctx.query.raw("source")
    found = await ctx.client.admin.routing.definitions(host_of(query), name=source)
    siblings = [one for one in found.bindings if one.source == source]
    is_last = len(siblings) == 1 and any(one.is_auto_delete and one.name == source for one in found.exchanges)
    wanted = tuple(map(query.raw, ("to", "destination", "routing_key", "arguments")))
    for one in siblings:
        if (one.destination_type, one.destination, one.routing_key, arguments_digest(one)) == wanted:
            return one, is_last
    hidden = ", or you may not see it" if found.is_partial else ""
    raise NotFound(f"there is no such binding{hidden}", hint="it may have been removed already")
