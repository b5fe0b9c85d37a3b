"""Publishing a message, and getting messages from a queue."""

from __future__ import annotations

import base64
import math
import string
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Final, Literal

from starlette.responses import Response

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.management.call import Call, Row, integer, respond
from logcluster.apps.console.management.exchanges import exchange_name
from logcluster.apps.console.routing import Routes
from logcluster.core.amqp.named_properties import NAMES
from logcluster.core.amqp.tables import text_or_bytes
from logcluster.model.routing.entries import FetchedMessage, FieldValue

_OUTCOMES: Final[Mapping[str, Literal["ack", "requeue", "reject"]]] = {
    "ack_requeue_true": "requeue",
    "reject_requeue_true": "requeue",
    "ack_requeue_false": "ack",
    "reject_requeue_false": "reject",
}

routes = Routes()


@routes.post("/exchanges/{vhost}//publish")
@routes.post("/exchanges/{vhost}/{name}/publish")
async def publish(call: Call, vhost: str, name: str = "") -> Response:
    body = call.body("routing_key", "properties", "payload", "payload_encoding")
    text, encoding = body.text("payload"), body.text("payload_encoding")
    if encoding not in ("string", "base64"):
        raise InvalidInput("payload_encoding must be string or base64")
    try:
        payload = text.encode()
        if encoding == "base64":
            payload = base64.b64decode(payload.translate(None, string.whitespace.encode()), validate=True)
    except ValueError:
        raise InvalidInput(f"the payload is not valid as {encoding}") from None
    # RabbitMQ ignores unknown properties, and writes an empty table as an empty list.
    properties = {key: value for key, value in body.table("properties").items() if key in NAMES and value != []}
    is_routed = await call.admin.routing.publish(
        exchange_name(name), body.text("routing_key"), payload, properties=properties, virtual_host=vhost
    )
    return respond({"routed": is_routed})


@routes.post("/queues/{vhost}/{name}/get")
async def get(call: Call, vhost: str, name: str) -> Response:
    body = call.body("count", "ackmode", "encoding")
    if (outcome := _OUTCOMES.get(body.text("ackmode"))) is None:
        raise InvalidInput(f"ackmode must be one of {', '.join(_OUTCOMES)}")
    if (encoding := body.text("encoding")) not in ("auto", "base64"):
        raise InvalidInput("encoding must be auto or base64")
    bytes_max = None if body.values.get("truncate") is None else integer(body, "truncate")
    messages = await call.admin.routing.get(name, count=integer(body, "count"), outcome=outcome, virtual_host=vhost)
    # The messages may have left the queue, so nothing below is allowed to fail.
    return respond([_row(message, encoding, bytes_max) for message in messages])


def _row(message: FetchedMessage, encoding: str, bytes_max: int | None) -> Row:
    data = message.body[:bytes_max]
    payload = text_or_bytes(data) if encoding == "auto" else data
    return {
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "redelivered": message.is_redelivered,
        "message_count": message.ready_count,
        "properties": _plain(dict(message.properties)),
        "payload": _plain(payload),
        "payload_bytes": len(message.body),
        "payload_encoding": "string" if isinstance(payload, str) else "base64",
    }


def _plain(value: FieldValue) -> object:
    match value:
        case dict():
            return {key: _plain(item) for key, item in value.items()}
        case list():
            return [_plain(item) for item in value]
        case bytes():
            return base64.b64encode(value).decode()
        case datetime():
            return int(value.timestamp())
        case float() | Decimal():
            return float(value) if math.isfinite(value) else str(value)
    return value
