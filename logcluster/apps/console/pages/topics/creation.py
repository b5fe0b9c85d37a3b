"""The form that creates a topic."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.topics.setting_values import parse_setting
from logcluster.apps.console.routing import Routes
from logcluster.model import errors
from logcluster.model.abbreviation import abbreviated
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX, REPLICATION_FACTOR_MAX
from logcluster.model.names import check_topic_name

_FIELD_OF_ERROR: Final[dict[type[errors.LogClusterError], str]] = {
    errors.InvalidTopic: "name",
    errors.TopicAlreadyExists: "name",
    errors.InvalidPartitions: "partitions",
    errors.InvalidReplicationFactor: "replication_factor",
}

routes = Routes()


@routes.get("/create-topic")
async def form(ctx: Context) -> Response:
    return _form(ctx, ctx.query, Outcome())


@routes.post("/create-topic")
async def create(ctx: Context) -> Response:
    outcome = await ctx.attempt(_create(ctx))
    if outcome.value is None:
        return _form(ctx, ctx.form, outcome)
    return ctx.redirect(ctx.url("topics", outcome.value), notice=f"Created topic {outcome.value}.")


def _form(ctx: Context, fields: Fields, outcome: Outcome[str]) -> Response:
    return ctx.render("topics/create.html", status=outcome.status, section="topics", fields=fields, error=outcome.error)


async def _create(ctx: Context) -> str:
    name = ctx.form.required("name")
    try:
        check_topic_name(name)
        await ctx.client.admin.create_topic(
            name,
            partitions=ctx.form.required_integer("partitions", low=1, high=PARTITIONS_PER_TOPIC_MAX),
            replication_factor=ctx.form.integer("replication_factor", low=1, high=REPLICATION_FACTOR_MAX),
            config=new_settings(ctx.form),
        )
    except errors.LogClusterError as error:
        if (field := _FIELD_OF_ERROR.get(type(error))) is None:
            raise
        raise InvalidInput(error.message, hint=error.hint, field=field) from error
    return name


def new_settings(fields: Fields) -> dict[str, str]:
    """The settings in the form. Those that were left alone stay defaults, and do not become overrides."""
    given = []
    if policy := fields.text("cleanup_policy"):
        given.append(("cleanup_policy", "cleanup.policy", policy))
    if retention := fields.text("retention"):
        given.append(("retention", "retention.ms", retention))
    for line in filter(str.strip, fields.text("settings").splitlines()):
        key, separator, value = line.partition("=")
        if not separator:
            raise InvalidInput(f"the line '{abbreviated(line, 60)}' is not KEY=VALUE", field="settings")
        given.append(("settings", abbreviated(key.strip()), value))
    settings: dict[str, str] = {}
    for field, key, value in given:
        if key in settings:
            raise InvalidInput(f"{key} is given twice", field=field)
        try:
            settings[key] = parse_setting(key, value, is_named=field == "settings")
        except errors.InvalidConfig as error:
            raise InvalidInput(abbreviated(error.message), hint=error.hint, field=field) from error
    return settings
