"""Lists, creates and deletes virtual hosts."""

from __future__ import annotations

from collections import Counter

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.formats import name as shown_name
from logcluster.apps.console.pages.catalog.forms import LISTING_TIMEOUT_MS, absent
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import key_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.core.catalog.validation import NAME_SIZE_BYTES_MAX
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, resource_name

routes = Routes()


@routes.get("/virtual-hosts")
async def all_hosts(ctx: Context) -> Response:
    outcome = await ctx.attempt(
        ctx.client.admin.routing.definitions(with_bindings=False), timeout_ms=LISTING_TIMEOUT_MS
    )
    found = outcome.value or DefinitionListing()
    exchanges = Counter(one.virtual_host for one in found.exchanges)
    queues = Counter(one.virtual_host for one in found.queues)
    page = listing(
        {DEFAULT_VIRTUAL_HOST, *found.virtual_hosts},
        ctx.query,
        text=str,
        columns={"name": str, "exchanges": exchanges.__getitem__, "queues": queues.__getitem__},
        default_sort="name",
    )
    return ctx.render(
        "catalog/virtual_hosts.html",
        page=page,
        error=outcome.error,
        exchanges=exchanges,
        queues=queues,
        resource_name=resource_name,
        is_partial=found.is_partial,
        may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


@routes.get("/create-virtual-host")
async def creation_form(ctx: Context) -> Response:
    return ctx.render("catalog/create_virtual_host.html", error=None)


@routes.post("/create-virtual-host")
async def create_host(ctx: Context) -> Response:
    async def create() -> Response:
        routing, name = ctx.client.admin.routing, ctx.form.required("name")
        found = await routing.definitions(name, with_bindings=False)
        await routing.create_virtual_host(name)
        is_new = name not in (DEFAULT_VIRTUAL_HOST, *found.virtual_hosts)
        notice = f"Created {key_of(name)}." if is_new else f"The {key_of(name)} already exists."
        return ctx.redirect(ctx.url("virtual-hosts"), notice=notice)

    outcome = await ctx.attempt(create())
    return outcome.value or ctx.render("catalog/create_virtual_host.html", status=outcome.status, error=outcome.error)


@routes.get("/virtual-hosts/{name}/delete")
async def deletion_form(ctx: Context, name: str) -> Response:
    return await _deletion_form(ctx, name, Outcome())


@routes.post("/virtual-hosts/{name}/delete")
async def delete_host(ctx: Context, name: str) -> Response:
    async def delete() -> None:
        if ctx.form.raw("name") not in (name, shown_name(name, NAME_SIZE_BYTES_MAX)):
            raise InvalidInput("the name does not match, so nothing was deleted", field="name")
        await ctx.client.admin.routing.delete_virtual_host(name)

    if (outcome := await ctx.attempt(delete())).error:
        return await _deletion_form(ctx, name, outcome)
    return ctx.redirect(ctx.url("virtual-hosts"), notice=f"Deleted {key_of(name)}.")


async def _deletion_form(ctx: Context, name: str, outcome: Outcome[None]) -> Response:
    found = await ctx.client.admin.routing.definitions(name, with_bindings=False)
    if name not in found.virtual_hosts:
        raise outcome.error or absent(key_of(name), found)
    return ctx.render(
        "catalog/delete_virtual_host.html", status=outcome.status, error=outcome.error, host=name, found=found
    )
