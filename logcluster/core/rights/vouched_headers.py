"""Removes the claims that a writer may not make from records that did not come through their topic's own protocol.

The AMQP, SQS and MQTT listeners store what they have verified, such as the sender, in record headers. Consumers and
brokers trust those headers in that protocol's topics. Elsewhere they mean nothing, so other topics have no filter.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container
from functools import partial
from typing import Final, NamedTuple

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.dead_letters import PATH_HEADER
from logcluster.core.amqp.messages import BCC_HEADER, EXCHANGE_HEADER, PROPERTIES_HEADER
from logcluster.core.amqp.tables import SHORT_STRING_BYTES_MAX, VALUES_MAX, MalformedData
from logcluster.core.cloud.records import ID_HEADER, SENDER_HEADER
from logcluster.core.mqtt.messages import CLIENT_ID_HEADER, check_record_size
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.header_names import LETTER_HEADERS, MESSAGE_ID_HEADER
from logcluster.model.routing.entries import is_resource_name, sibling_resource_name
from logcluster.record.header_filter import HeaderFilter, HeaderList

_ORIGIN_HEADER: Final = LETTER_HEADERS + "topic"
_MOVE_ID: Final = re.compile(rb"move [0-9a-f]{32} ")
"""A move task would take its message for a duplicate of a record with this ID, and delete it."""
_AMQP_MARKERS: Final = (b"amqp.",)
_CLOUD_MARKERS: Final = (b"sqs.", MESSAGE_ID_HEADER.encode())
_MQTT_MARKERS: Final = (CLIENT_ID_HEADER.encode(),)
_FROM_MQTT_LISTENER: Final = re.compile(re.escape(CLIENT_ID_HEADER.encode()))


class Writer(NamedTuple):
    """A writer's principal, and a function that says whether it may write to a resource."""

    name: bytes | None
    may_write: Callable[[str], bool]


UNKNOWN_WRITER: Final = Writer(None, lambda _: False)


def header_filter(topic: str, writer: Writer, mqtt_topics: Container[str]) -> HeaderFilter | None:
    """Return the filter for a writer's records, or None if the topic has no vouched headers."""
    found = None
    if topic.startswith(TOPIC_PREFIX):
        found = HeaderFilter(_CLOUD_MARKERS, partial(_for_cloud_queue, writer))
    elif is_resource_name(topic):
        found = HeaderFilter(_AMQP_MARKERS, partial(_for_amqp_queue, writer, topic))
    if topic in mqtt_topics:
        return HeaderFilter(_MQTT_MARKERS + (found.markers if found else ()), partial(_for_mqtt, found))
    return found


def with_mqtt_check(other: HeaderFilter | None, check: Callable[[bytes | None, HeaderList], None]) -> HeaderFilter:
    """Return a filter that first passes every record to `check`, which raises `InvalidRecord` to refuse its batch."""

    def apply(key: bytes | None, headers: HeaderList) -> HeaderList:
        check(key, headers)
        return headers if other is None else other.apply(key, headers)

    # In a cluster without users, other brokers count as clients. Their listeners have checked their records.
    return HeaderFilter((b"",), apply, _FROM_MQTT_LISTENER if other is None else None, check_record_size)


def _for_mqtt(other: HeaderFilter | None, key: bytes | None, headers: HeaderList) -> HeaderList:
    kept = [header for header in headers if header[0] != CLIENT_ID_HEADER]
    return kept if other is None else other.apply(key, kept)


def _for_cloud_queue(writer: Writer, _key: bytes | None, headers: HeaderList) -> HeaderList:
    def is_allowed(name: str, value: bytes) -> bool:
        if name == SENDER_HEADER:
            return value == writer.name
        if name == _ORIGIN_HEADER:  # a move task sends the message there, with the permissions of its own user
            return not value.startswith(TOPIC_PREFIX.encode())
        return name != ID_HEADER and not (name == MESSAGE_ID_HEADER and _MOVE_ID.match(value))

    return [(name, value) for name, value in headers if is_allowed(name, value or b"")]


def _for_amqp_queue(writer: Writer, topic: str, key: bytes | None, headers: HeaderList) -> HeaderList:
    """Dead letters are routed by a message's keys, so those stay only if the writer could have published with them."""
    last = dict(headers)
    exchange = last.get(EXCHANGE_HEADER)
    target = (exchange or key or b"")[: SHORT_STRING_BYTES_MAX + 1].decode(errors="replace")
    has_route = PROPERTIES_HEADER in last and writer.may_write(sibling_resource_name(topic, target))
    keeps_copies = has_route and bool(exchange)  # the default exchange needs a permission for each key
    kept: HeaderList = []
    # Readers take the last properties. Checking a thousand others would hold up the event loop.
    properties_at = {name: index for index, (name, _) in enumerate(headers)}.get(PROPERTIES_HEADER)
    for index, (name, value) in enumerate(headers):
        if name == PROPERTIES_HEADER:
            if index == properties_at:
                kept.append((name, value and _properties(value, writer, keeps_copies=keeps_copies)))
        elif name != PATH_HEADER and (keeps_copies or name != BCC_HEADER) and (has_route or name != EXCHANGE_HEADER):
            kept.append((name, value))
    if PROPERTIES_HEADER in last and not has_route:
        kept.append((EXCHANGE_HEADER, None))
    return kept


def _properties(encoded: bytes, writer: Writer, *, keeps_copies: bool) -> bytes:
    try:
        found = fields.split_properties(encoded, VALUES_MAX)
    except MalformedData:
        return encoded  # consumers get it as an ordinary header
    if fields.string_of(found, fields.USER_ID) != writer.name:
        found.pop(fields.USER_ID, None)
    if not keeps_copies and b"CC" in found.get(fields.HEADERS, b""):
        application = fields.raw_headers_of(found)
        if application.pop(b"CC", None) is not None:
            found = fields.with_raw_headers(found, application)
    return fields.join_properties(found)
