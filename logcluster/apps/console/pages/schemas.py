"""Browses the schema registry, as the user who is logged in."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.paging import listing, page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.console.schema_text import DIFF_LINES_MAX, changes_between, readable
from logcluster.runtime.fan_out import fan_out
from logcluster.schemas.descriptions import TYPE_NAMES, SchemaVersion
from logcluster.schemas.loading import on_thread
from logcluster.schemas.registry import SchemaRegistry

REGISTRY_TIMEOUT_MS: Final = 11_000
"""Above the limit of the registry's client, whose error says more."""
ROWS_TIMEOUT_MS: Final = 3_000
REQUESTS_AT_A_TIME: Final = 8

routes = Routes()


@dataclass(frozen=True, slots=True)
class _Row:
    subject: str
    latest: Outcome[SchemaVersion]


def _registry(ctx: Context) -> SchemaRegistry:
    if ctx.client.registry_url is None:
        hint = "start the console with `--registry-url URL`"
        raise InvalidInput("this console has no schema registry", hint=hint, status=404)
    return SchemaRegistry.for_client(ctx.client)


@routes.get("/schemas")
async def all_subjects(ctx: Context) -> Response:
    return await _subjects(ctx, "schemas/list.html", lambda _: True)


@routes.get("/topics/{topic}/schemas")
async def subjects_of_topic(ctx: Context, topic: str) -> Response:
    await ctx.client.admin.describe_topic(topic)
    return await _subjects(ctx, "schemas/topic.html", (f"{topic}-key", f"{topic}-value").__contains__, topic=topic)


async def _subjects(ctx: Context, template: str, is_wanted: Callable[[str], bool], **values: Any) -> Response:
    async def names() -> list[str]:
        return await _registry(ctx).subjects()

    outcome = await ctx.attempt(names(), timeout_ms=REGISTRY_TIMEOUT_MS)
    page = listing(
        filter(is_wanted, outcome.value or ()), ctx.query, text=str, columns={"name": str}, default_sort="name"
    )
    return ctx.render(
        template,
        has_registry=ctx.client.registry_url is not None,
        error=outcome.error,
        page=page,
        rows=await _rows(ctx, page.rows),
        type_names=TYPE_NAMES,
        may_be_hidden=ctx.caller.rights_apply and not ctx.caller.is_super,
        **values,
    )


async def _rows(ctx: Context, subjects: Sequence[str]) -> list[_Row]:
    until_ms = ctx.clock.monotonic_ms() + ROWS_TIMEOUT_MS

    async def row(subject: str) -> _Row:
        if (left_ms := until_ms - ctx.clock.monotonic_ms()) <= 0:
            return _Row(subject, Outcome())
        return _Row(subject, await ctx.attempt(_registry(ctx).version(subject), timeout_ms=left_ms))

    return await fan_out(row, subjects, limit=REQUESTS_AT_A_TIME)


@routes.get("/schemas/{subject}")
@routes.get("/schemas/{subject}/{number:int}")
async def one_version(ctx: Context, subject: str, number: int | None = None) -> Response:
    registry = _registry(ctx)
    version = await registry.version(subject, "latest" if number is None else number)
    with_changes = ctx.query.choice("view", ["schema", "changes"]) == "changes"
    # A user may be allowed to read a version that others refer to, but not its subject.
    numbers = await ctx.attempt(registry.versions(subject))
    previous = max((one for one in numbers.value or () if one < version.version), default=None)
    changes = None
    if with_changes and previous is not None:
        changes = await on_thread(partial(changes_between, await registry.version(subject, previous), version))
    return ctx.render(
        "schemas/version.html",
        version=version,
        type_names=TYPE_NAMES,
        text=readable(version),
        numbers=numbers,
        versions=page_of((numbers.value or [])[::-1], ctx.query),
        level=await ctx.attempt(_level(registry, subject)),
        previous=previous,
        with_changes=with_changes and previous is not None,
        changes=changes,
        diff_lines_max=DIFF_LINES_MAX,
    )


async def _level(registry: SchemaRegistry, subject: str) -> tuple[str | None, bool]:
    """The compatibility level, and whether it is the subject's own."""
    own = await registry.compatibility(subject)
    return own or await registry.compatibility(), own is not None


@routes.get("/schema-ids/{schema_id:int}")
async def schema_by_id(ctx: Context, schema_id: int) -> Response:
    """A record names only an ID, which several subjects can share."""
    registry = _registry(ctx)
    places = await registry.versions_with(schema_id)
    if len(places) == 1:
        return ctx.redirect(ctx.url("schemas", *places[0]))
    schema = await registry.schema(schema_id)
    return ctx.render(
        "schemas/by_id.html",
        schema_id=schema_id,
        schema=schema,
        type_names=TYPE_NAMES,
        text=readable(schema),
        page=page_of(places, ctx.query),
    )
