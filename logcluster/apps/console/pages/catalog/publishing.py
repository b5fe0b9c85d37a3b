"""The form with which a user publishes one AMQP message."""

from __future__ import annotations

from typing import Final, cast

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.catalog.forms import read_host, render_form, sent_host, sent_name, table_in
from logcluster.apps.console.records.drafts import Encoding, read_bytes
from logcluster.apps.console.routing import Routes
from logcluster.core.amqp.delays import asks_for_delay
from logcluster.model.errors import LogClusterError, QueueFull
from logcluster.model.routing.entries import DELAYED_MESSAGE, FieldValue

TEXT_PROPERTIES: Final = {
    "message_id": "Message ID",
    "correlation_id": "Correlation ID",
    "reply_to": "Reply to",
    "type": "Type",
    "content_encoding": "Content encoding",
    "app_id": "App ID",
    "user_id": "User ID",
}
_NUMBERS: Final = ("priority", "expiration", "timestamp")

routes = Routes()


@routes.get("/publish")
async def message_form(ctx: Context) -> Response:
    return await _form(ctx, ctx.query, Outcome())


@routes.post("/publish")
async def publish(ctx: Context) -> Response:
    host = sent_host(ctx)
    exchange, key = (sent_name(ctx, field, ctx.query.raw(field)) for field in ("exchange", "routing_key"))
    outcome = await ctx.attempt(_publish(ctx, host, exchange, key))
    if not outcome.value:
        return await _form(ctx, ctx.form, outcome)
    return ctx.redirect(ctx.url("publish", vhost=host, exchange=exchange, routing_key=key), notice=outcome.value)


async def _form(ctx: Context, fields: Fields, outcome: Outcome[str]) -> Response:
    error = outcome.error
    return await render_form(
        ctx,
        "catalog/publish.html",
        fields,
        outcome,
        text_properties=TEXT_PROPERTIES,
        has_properties=any(map(fields.text, (*TEXT_PROPERTIES, *_NUMBERS))),
        is_unrouted=outcome.value == "",
        is_unknown=isinstance(error, QueueFull) or (isinstance(error, LogClusterError) and not error.definite),
    )


async def _publish(ctx: Context, host: str, exchange: str, key: str) -> str:
    """Return what has become of the message, or an empty string if it has reached no queue."""
    body, properties = _body(ctx.form), _properties(ctx.form)
    found = await read_host(ctx, host)
    if not await ctx.client.admin.routing.publish(exchange, key, body, properties=properties, virtual_host=host):
        return ""
    can_delay = any(one.name == exchange and one.type == DELAYED_MESSAGE for one in found.exchanges)
    if can_delay and isinstance(headers := properties["headers"], dict) and asks_for_delay(headers):
        return "Published the message. The exchange routes it when its delay is over."
    return "Published the message. It was routed to at least one queue."


def _body(form: Fields) -> bytes:
    try:
        return read_bytes(form.raw("body"), cast(Encoding, form.choice("body_format", ["text", "crlf", "base64"])))
    except ValueError as error:
        raise InvalidInput("the body cannot be read", hint=str(error), field="body") from None


def _properties(form: Fields) -> dict[str, FieldValue]:
    expiration_ms, time_ms = form.integer("expiration"), form.time_ms("timestamp")
    return {
        **{name: form.text(name) or None for name in ("content_type", *TEXT_PROPERTIES)},
        "headers": table_in(form, "headers") or None,
        "delivery_mode": int(form.choice("delivery_mode", ["2", "1"])),
        "priority": form.integer("priority", high=255),
        "expiration": None if expiration_ms is None else str(expiration_ms),
        "timestamp": None if time_ms is None else time_ms // 1000,
    }
