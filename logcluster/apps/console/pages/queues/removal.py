"""Purges or deletes a queue of any protocol, after a preview."""

from __future__ import annotations

from typing import Any, Final, Literal

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.routing import Routes
from logcluster.model.queue_names import QueueName
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.text import count_text

Action = Literal["purge", "delete"]

routes: Final = Routes()


async def may_remove(ctx: Context, name: QueueName, action: Action) -> bool:
    """Whether to offer the action."""
    if name.is_exclusive:
        return False
    if action == "purge":
        return await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, name.group)
    kind = ResourceType.GROUP if name.protocol == "native" else ResourceType.TOPIC
    return await ctx.may(AclOperation.DELETE, kind, name.group)


@routes.get("/queues/{group}/purge")
async def preview_purge(ctx: Context, group: str) -> Response:
    """Show what a purge would discard."""
    return await _preview(ctx, await name_of(ctx, group), "purge", Outcome())


@routes.get("/queues/{group}/delete")
async def preview_deletion(ctx: Context, group: str) -> Response:
    """Show what a deletion would remove."""
    return await _preview(ctx, await name_of(ctx, group), "delete", Outcome())


@routes.post("/queues/{group}/purge")
async def purge(ctx: Context, group: str) -> Response:
    """Discard the waiting records."""
    name = await name_of(ctx, group)
    outcome = _unconfirmed(ctx, name) or await ctx.attempt(ctx.client.admin.queues.purge(group))
    if outcome.value is None:
        return await _preview(ctx, name, "purge", Outcome(error=outcome.error))
    return ctx.redirect(ctx.url("queues", group), notice=f"Purged {count_text(outcome.value, 'record')} from {name}.")


@routes.post("/queues/{group}/delete")
async def delete(ctx: Context, group: str) -> Response:
    """Delete the queue."""
    name = await name_of(ctx, group)
    outcome = _unconfirmed(ctx, name) or await ctx.attempt(ctx.client.admin.queues.remove(name))
    if outcome.error is not None:
        return await _preview(ctx, name, "delete", Outcome(error=outcome.error))
    return ctx.redirect(ctx.url("queues"), notice=f"Deleted {name.kind} {name}.")


def _unconfirmed(ctx: Context, name: QueueName) -> Outcome[Any] | None:
    if ctx.form.text("name") in (name.name.strip(), name.group):
        return None
    return Outcome(error=InvalidInput("the name does not match, so nothing was changed", field="name"))


async def _preview(ctx: Context, name: QueueName, action: Action, outcome: Outcome[None]) -> Response:
    facts = await ctx.client.admin.queues.describe(name)
    return ctx.render(
        "queues/remove.html",
        status=outcome.status,
        error=outcome.error,
        name=name,
        action=action,
        facts=facts,
        may_remove=await may_remove(ctx, name, action),
    )
