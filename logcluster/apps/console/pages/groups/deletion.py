"""Deletes a consumer group, after a confirmation."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.formats import name
from logcluster.apps.console.pages.groups.reset_forms import topics_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.group_names import name_of_member
from logcluster.client.admin.lag import total_lag
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupFacts

routes = Routes()


@routes.get("/groups/{group}/delete")
async def delete_page(ctx: Context, group: str, refusal: Outcome[None] | None = None) -> Response:
    progress = await ctx.client.admin.groups.progress(group)
    return ctx.render(
        "groups/delete.html",
        status=200 if refusal is None else refusal.status,
        group=group,
        facts=progress.facts,
        topics=topics_of(progress.facts),
        total=total_lag(item.lag for item in progress.partitions),
        fingerprint=_fingerprint(progress.facts),
        refusal=None if refusal is None else refusal.error,
        is_denied=not ctx.is_read_only and not await ctx.may(AclOperation.DELETE, ResourceType.GROUP, group),
        member_name=name_of_member,
    )


@routes.post("/groups/{group}/delete")
async def delete(ctx: Context, group: str) -> Response:
    outcome = await ctx.attempt(_delete(ctx, group))
    if outcome.error is not None:
        return await delete_page(ctx, group, outcome)
    return ctx.redirect(ctx.url("groups"), notice=f"Deleted the group {name(group)}.")


async def _delete(ctx: Context, group: str) -> None:
    if ctx.form.text("name") != group.strip():
        raise InvalidInput("the name does not match, so nothing was deleted", field="name")
    (facts,) = await ctx.client.admin.groups.describe(group)
    if ctx.form.text("offsets") != _fingerprint(facts):
        raise InvalidInput(
            "the group's offsets have changed since this page was shown, so nothing was deleted",
            hint="check that the group is no longer in use, and confirm again",
            status=409,
        )
    await ctx.client.admin.groups.delete(group)


def _fingerprint(facts: GroupFacts) -> str:
    offsets = [(item.topic, item.partition, item.offset) for item in facts.offsets]
    return hashlib.sha256(repr((offsets, facts.hidden_topic_count)).encode()).hexdigest()
