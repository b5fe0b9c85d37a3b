"""Shows the settings of a topic, and changes one at a time, after a review if the change can do harm."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.topics.lookups import contents, previewed_topic, stored_queue
from logcluster.apps.console.pages.topics.setting_effects import Effects, effects_of, review_token
from logcluster.apps.console.pages.topics.setting_values import (
    choices_of,
    editable_value,
    human_value,
    input_hint,
    parse_setting,
)
from logcluster.apps.console.routing import Routes
from logcluster.client.admin.descriptions import ConfigValue
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.records import Timestamp
from logcluster.core.metadata.named_queues import is_fixed_key
from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import InvalidConfig
from logcluster.model.rights import AclOperation, ResourceType

routes = Routes()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Change:
    entry: ConfigValue
    value: str
    is_reset: bool
    effects: Effects
    token: str


@routes.get("/topics/{topic}/settings")
async def settings(ctx: Context, topic: str) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    config = await ctx.attempt(ctx.client.admin.describe_config(topic))
    queue = await stored_queue(ctx, topic)
    return ctx.render(
        "topics/settings.html",
        queue=queue,
        fixed_keys={key for key in config.value or () if queue and is_fixed_key(topic, key)},
        topic=topic,
        facts=facts,
        error=config.error,
        entries=sorted((config.value or {}).values(), key=lambda entry: (entry.is_default, entry.key)),
        human_value=human_value,
        may_change=await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.TOPIC, topic),
        may_grow=not (facts.is_internal or queue) and await ctx.may(AclOperation.ALTER, ResourceType.TOPIC, topic),
        may_move=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
        may_delete=not facts.is_internal and await ctx.may(AclOperation.DELETE, ResourceType.TOPIC, topic),
    )


@routes.get("/topics/{topic}/settings/{key}")
async def form(ctx: Context, topic: str, key: str) -> Response:
    return await _form(ctx, topic, key, Outcome())


@routes.post("/topics/{topic}/settings/{key}")
async def change(ctx: Context, topic: str, key: str) -> Response:
    outcome = await ctx.attempt(_apply(ctx, topic, key))
    return outcome.value or await _form(ctx, topic, key, outcome)


@routes.get("/topics/{topic}/settings/{key}/review")
async def review(ctx: Context, topic: str, key: str) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    wanted = await _change_of(ctx, facts, key, ctx.query)
    effects, held = wanted.effects, await contents(ctx, facts)
    old_count = None
    if effects.age_limit_ms is not None:
        cutoff = Timestamp(max(0, ctx.clock.now_ms() - effects.age_limit_ms))
        offsets = (await ctx.attempt(ctx.client.admin.list_offsets(topic, cutoff))).value
        old_count = None if offsets is None else held.count_before(offsets)
    return ctx.render(
        "topics/review_setting.html",
        topic=topic,
        facts=facts,
        change=wanted,
        contents=held,
        old_count=old_count,
        excess_bytes=None if effects.size_limit_bytes is None else held.bytes_over(effects.size_limit_bytes),
        human_value=human_value,
    )


async def _form(ctx: Context, topic: str, key: str, outcome: Outcome[Response]) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    entry = _entry(await ctx.client.admin.describe_config(topic), key)
    choices = choices_of(key)
    return ctx.render(
        "topics/change_setting.html",
        status=outcome.status,
        error=outcome.error,
        topic=topic,
        facts=facts,
        entry=entry,
        value=ctx.form.raw("value") if "value" in ctx.form else editable_value(key, entry.value),
        # Without the present spelling among the options, the browser would preselect another value.
        choices=choices if not choices or entry.value in choices else (entry.value, *choices),
        hint=input_hint(key),
        human_value=human_value,
    )


async def _apply(ctx: Context, topic: str, key: str) -> Response:
    wanted = await _change_of(ctx, await previewed_topic(ctx, topic), key, ctx.form)
    changes = {key: None if wanted.is_reset else wanted.value}
    if wanted.effects.needs_confirmation and ctx.form.text("reviewed") != wanted.token:
        await ctx.client.admin.alter_topic(topic, changes, validate_only=True)
        value = None if wanted.is_reset else wanted.value
        page = ctx.url(
            "topics", topic, "settings", key, "review", value=value, reset=wanted.is_reset, stale="reviewed" in ctx.form
        )
        return ctx.redirect(page)
    await ctx.client.admin.alter_topic(topic, changes)
    shown = human_value(key, wanted.value) or wanted.value or "an empty value"
    notice = f"Reset {key} to its default." if wanted.is_reset else f"Changed {key} to {shown}."
    return ctx.redirect(ctx.url("topics", topic, "settings"), notice=notice)


async def _change_of(ctx: Context, topic: TopicFacts, key: str, fields: Fields) -> _Change:
    config = await ctx.client.admin.describe_config(topic.name)
    entry, is_reset = _entry(config, key), fields.flag("reset")
    try:
        value = entry.default_value if is_reset else parse_setting(key, fields.raw("value"))
    except InvalidConfig as error:
        raise InvalidInput(abbreviated(error.message), hint=error.hint, field="value") from error
    values = {name: one.value for name, one in config.items()}
    effects, token = effects_of(topic, values, key, value), review_token(topic, values, key, value)
    return _Change(entry=entry, value=value, is_reset=is_reset, effects=effects, token=token)


def _entry(config: dict[str, ConfigValue], key: str) -> ConfigValue:
    if key not in config:
        raise InvalidInput(f"topics have no setting '{abbreviated(key, 60)}'", status=404)
    return config[key]
