"""Resets a group's offsets, or skips one record. Both show a plan, and their POST applies that plan or nothing."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import INTEGER_MAX, InvalidInput
from logcluster.apps.console.pages.groups.reset_forms import (
    decode_plan,
    effect_of,
    encode_plan,
    reset_partitions,
    reset_point,
    target_text,
    topics_of,
)
from logcluster.apps.console.pages.messages.record import require_record
from logcluster.apps.console.paging import page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.group_names import name_of_member
from logcluster.apps.overview.lag_evidence import Place
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupFacts, OffsetChange

routes = Routes()


async def may_reset(ctx: Context, group: str) -> bool:
    """Whether to offer a reset. Committing offsets needs the right to read, which read-only mode does not withhold."""
    return not ctx.is_read_only and await ctx.may(AclOperation.READ, ResourceType.GROUP, group)


@routes.get("/groups/{group}/reset")
async def reset_page(ctx: Context, group: str, refusal: Outcome[None] | None = None) -> Response:
    (facts,) = await ctx.client.admin.groups.describe(group)
    plan = await ctx.attempt(_plan_reset(ctx, facts)) if "to" in ctx.query else Outcome()
    try:
        time_ms = ctx.query.time_ms("time")
    except InvalidInput:
        time_ms = None
    return _render(
        ctx,
        "groups/reset.html",
        facts,
        plan,
        refusal,
        topics=topics_of(facts),
        time_ms=time_ms,
        target_text=target_text,
    )


@routes.post("/groups/{group}/reset")
async def reset(ctx: Context, group: str) -> Response:
    changes = decode_plan(ctx.form.all("plan"))
    outcome = await ctx.attempt(_apply(ctx, group, changes))
    if outcome.error is not None:
        return await reset_page(ctx, group, outcome)
    return ctx.redirect(
        ctx.url("groups", group), notice=f"Reset the offsets of {count_text(len(changes), 'partition')}."
    )


@routes.get("/groups/{group}/skip")
async def skip_page(ctx: Context, group: str, refusal: Outcome[None] | None = None) -> Response:
    query = ctx.query
    partition = query.required_integer("partition", high=2**31 - 1)
    place = Place(query.required("topic"), partition, query.required_integer("offset", high=INTEGER_MAX - 1))
    (facts,) = await ctx.client.admin.groups.describe(group)
    plan = await ctx.attempt(_plan_skip(ctx, group, place))
    record = Outcome() if plan.error else await ctx.attempt(require_record(ctx, *place))
    return _render(ctx, "groups/skip.html", facts, plan, refusal, place=place, record=record)


@routes.post("/groups/{group}/skip")
async def skip(ctx: Context, group: str) -> Response:
    changes = decode_plan(ctx.form.all("plan"))
    outcome = await ctx.attempt(_apply(ctx, group, changes))
    if outcome.error is not None:
        return await skip_page(ctx, group, outcome)
    where = f"offset {changes[0].after} of {changes[0].topic}-{changes[0].partition}"
    return ctx.redirect(ctx.url("groups", group), notice=f"Skipped. Start the members, and they continue at {where}.")


async def _plan_reset(ctx: Context, facts: GroupFacts) -> list[OffsetChange]:
    point = reset_point(ctx.query)
    wanted = reset_partitions(ctx.query, facts, point)
    await _check_rights(ctx, facts.group, wanted)
    return await ctx.client.admin.groups.plan_reset(facts.group, to=point, topics=wanted)


async def _plan_skip(ctx: Context, group: str, place: Place) -> list[OffsetChange]:
    await _check_rights(ctx, group, [place.topic])
    (change,) = await ctx.client.admin.groups.plan_reset(
        group, to=place.offset + 1, topics={place.topic: [place.partition]}
    )
    if change.before is not None and change.before > place.offset:
        message = f"the group is already past this record, at offset {change.before}, so there is nothing to skip"
        raise InvalidInput(message, status=409)
    if change.is_clamped:
        raise InvalidInput(f"{place.topic}-{place.partition} has no offset {place.offset}", status=404)
    return [change]


async def _apply(ctx: Context, group: str, changes: Sequence[OffsetChange]) -> None:
    await ctx.client.admin.groups.describe(group)  # a commit would bring a deleted group back
    await _check_rights(ctx, group, {change.topic for change in changes})
    await ctx.client.admin.groups.apply_reset(group, changes)


async def _check_rights(ctx: Context, group: str, topics: Iterable[str]) -> None:
    """The coordinator checks each topic separately, and would apply the permitted part of a plan."""
    for kind, name in ((ResourceType.GROUP, group), *((ResourceType.TOPIC, topic) for topic in sorted(topics))):
        if not await ctx.may(AclOperation.READ, kind, name):
            raise InvalidInput(
                f"changing these offsets requires the permission to read {kind.name.lower()} '{name}'",
                hint="choose a topic that you may read" if kind is ResourceType.TOPIC else "",
                status=403,
            )


def _render(
    ctx: Context,
    template: str,
    facts: GroupFacts,
    plan: Outcome[list[OffsetChange]],
    refusal: Outcome[None] | None,
    **values: object,
) -> Response:
    changes = plan.value or []
    rows = [(change, effect_of(change)) for change in changes]
    return ctx.render(
        template,
        status=(refusal or plan).status,
        group=facts.group,
        facts=facts,
        plan=plan,
        refusal=None if refusal is None else refusal.error,
        page=page_of(rows, ctx.query),
        encoded=encode_plan(changes),
        skipped=sum(effect.skipped for _, effect in rows),
        repeated=sum(effect.repeated for _, effect in rows),
        changed=sum(change.before != change.after for change in changes),
        fresh=sum(change.before is None for change in changes),
        passed=sum(one.after - (one.log_start_offset or 0) for one in changes if one.before is None),
        member_name=name_of_member,
        **values,
    )
