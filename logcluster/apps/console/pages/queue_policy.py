"""Changes how a group's queues retry records and what they do with those that keep failing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.pages.topics.setting_values import choices_of, editable_value, parse_setting
from logcluster.apps.console.routing import Routes
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import InvalidConfig
from logcluster.model.queue_names import QueueName
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import AppliedPolicy

SECTIONS: Final[Mapping[str, Mapping[str, str]]] = {
    "Retries": {
        "queue.delivery.count.limit": "Delivery limit",
        "queue.redelivery": "Redelivery",
        "queue.retry.backoff.ms": "First delay",
        "queue.retry.backoff.max.ms": "Longest delay",
        "queue.retry.delays.ms": "Fixed delays",
        "queue.retry.jitter": "Jitter",
        "queue.retry.errors": "Rules by error",
    },
    "Dead letters": {
        "queue.end.action": "Failed records",
        "queue.dead.letter.topic": "Dead-letter topic",
        "queue.expired.action": "Expired records",
    },
    "Delivery": {
        "queue.record.lock.duration.ms": "Lock duration",
        "queue.delivery.time.limit.ms": "Time limit",
        "queue.in.flight.max": "Records in flight",
        "queue.order.by.key": "Order by key",
        "queue.priority.max": "Highest priority",
        "queue.auto.offset.reset": "Start of a new queue",
    },
}
"""The labels of all settings except `queue.paused`, for which the queue's page has a button."""

routes = Routes()


@routes.get("/queues/{group}/policy")
async def policy_form(ctx: Context, group: str) -> Response:
    return await _form(ctx, group, Outcome())


@routes.post("/queues/{group}/policy")
async def change_policy(ctx: Context, group: str) -> Response:
    outcome = await ctx.attempt(_change(ctx, group))
    return outcome.value or await _form(ctx, group, outcome)


async def _change(ctx: Context, group: str) -> Response:
    if not (changes := _edited(ctx.form)):
        return ctx.redirect(ctx.here(), notice="Nothing was changed.")
    await ctx.client.admin.alter_group_config(group, changes)
    return ctx.redirect(ctx.here(), notice=f"Changed {', '.join(changes)}.")


def _edited(form: Fields) -> dict[str, str | None]:
    """Only the fields that the user has edited, so that the form does not undo what others have changed meanwhile."""
    changes: dict[str, str | None] = {}
    for key in (key for labels in SECTIONS.values() for key in labels):
        if key in form and (text := form.text(key)) != form.text(f"was.{key}"):
            try:
                changes[key] = parse_setting(key, text, GROUP_CONFIG_KEYS) if text else None
            except InvalidConfig as error:
                raise InvalidInput(abbreviated(error.message), hint=error.hint, field=key) from error
    return changes


async def _form(ctx: Context, group: str, outcome: Outcome[Response]) -> Response:
    if (name := await name_of(ctx, group)).protocol != "native":
        return ctx.render(
            "policies/named_queue.html",
            status=outcome.status,
            error=outcome.error,
            name=name,
            policy=await _applied_policy(ctx, name) if name.protocol == "amqp" else None,
            pattern=_exact_pattern(name.name),
            may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
        )
    config = await ctx.client.admin.describe_group_config(group)
    stored = {key: "" if entry.is_default else editable_value(key, entry.value) for key, entry in config.items()}
    return ctx.render(
        "policies/queue.html",
        status=outcome.status,
        error=outcome.error,
        group=group,
        sections=SECTIONS,
        config=config,
        values={key: ctx.form.raw(key) if key in ctx.form else text for key, text in stored.items()},
        originals={key: ctx.form.raw(f"was.{key}") if key in ctx.form else text for key, text in stored.items()},
        defaults={key: editable_value(key, entry.default_value) for key, entry in config.items()},
        # Only AMQP queues can route.
        choices={key: [one for one in choices_of(key, GROUP_CONFIG_KEYS) if one != "route"] for key in config},
        may_change=ctx.is_read_only or await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, group),
    )


async def _applied_policy(ctx: Context, name: QueueName) -> AppliedPolicy | None:
    found = await ctx.client.admin.routing.definitions(name.virtual_host, with_bindings=False, name=name.name)
    return next((queue.policy for queue in found.queues if queue.name == name.name), None)


def _exact_pattern(name: str) -> str:
    return "^" + "".join(f"\\{one}" if one in r"\.^$*+?()[]{}|" else one for one in name) + "$"
