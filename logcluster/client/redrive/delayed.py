"""Redrives the parked messages of a delayed-message exchange, whose holding topic only brokers may write to."""

from __future__ import annotations

from logcluster.client.admin.routing import RoutingAdmin
from logcluster.client.redrive.values import DeadLetter
from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.messages import BCC_HEADER, to_delivery
from logcluster.core.amqp.tables import MalformedData
from logcluster.model.error_families import RequestError
from logcluster.model.routing.entries import DELAYED_MESSAGE, Exchange
from logcluster.model.routing.holding import holding_topic
from logcluster.model.routing.messages import Message


async def exchange_of(routing: RoutingAdmin, topic: str) -> Exchange | None:
    """Return the exchange whose holding topic this is, if it exists and the caller may describe it."""
    exchanges = (await routing.definitions(with_bindings=False)).exchanges
    return next((one for one in exchanges if one.type == DELAYED_MESSAGE and holding_topic(one) == topic), None)


async def publish_again(routing: RoutingAdmin, exchange: Exchange, letter: DeadLetter) -> str | None:
    """Publish a message, or return why it has reached no queue. Its `x-delay` is negative, so it is routed at once."""
    record = letter.record
    content = to_delivery(Message(record.key, record.value or b"", record.headers), "")
    try:
        properties = fields.split_properties(content.properties)
        properties.pop(fields.USER_ID, None)  # only that user may claim it
        if blind_copies := dict(record.headers).get(BCC_HEADER):
            properties = fields.with_raw_headers(
                properties, {**fields.raw_headers_of(properties), b"BCC": blind_copies}
            )
        is_routed = await routing.publish(
            exchange.name,
            content.routing_key,
            content.body,
            properties=fields.join_properties(properties),
            virtual_host=exchange.virtual_host,
        )
    except (RequestError, MalformedData) as error:
        return f"exchange {exchange.name!r} rejected the message: {getattr(error, 'message', error)}"
    return None if is_routed else f"exchange {exchange.name!r} still has no route for the message"
