"""Reads the properties of a record with the codecs of the listeners, so that it agrees with their consumers.

Any producer can write any header, so nothing here raises: what a listener would ignore is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final, Protocol

from logcluster.core.amqp.messages import EXCHANGE_HEADER, PROPERTIES_HEADER, to_delivery
from logcluster.core.amqp.named_properties import decode_properties
from logcluster.core.amqp.tables import text_or_bytes, time_of
from logcluster.core.cloud import records as cloud
from logcluster.core.message.properties import MessageProperties
from logcluster.core.mqtt import messages as mqtt
from logcluster.core.mqtt.codec.properties import entry_properties
from logcluster.model.cloud.messages import MessageAttribute
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.header_names import LETTER_HEADERS, PRIORITY_HEADER
from logcluster.model.limits import KIB
from logcluster.model.routing.messages import Message

Headers = Sequence[tuple[str, bytes | None]]

AMQP_BYTES_MAX: Final = 256 * KIB
"""Twice the largest frame. No publisher can have sent larger properties, and decoding them could take minutes."""
_PREFIXES: Final = ("amqp.", "mqtt.", "sqs.")
_ORIGIN_HEADER: Final = f"{LETTER_HEADERS}topic"
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,256}")
_DECIMAL: Final = re.compile(r"[+-]?(?:[0-9]{1,256}\.?[0-9]{0,256}|\.[0-9]{1,256})(?:[eE][+-]?[0-9]{1,4})?")


class Stored(Protocol):
    """The fields of a record that its properties depend on. The key of a typed record may be any object."""

    @property
    def topic(self) -> str: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp_ms(self) -> int: ...
    @property
    def key(self) -> object: ...
    @property
    def headers(self) -> Headers: ...


def may_have_protocol(record: Stored) -> bool:
    """Whether the properties can be more than the record's own headers. This is far cheaper than reading them."""
    if record.topic.startswith(TOPIC_PREFIX):
        return True
    return bool(record.headers) and any(
        name.startswith(_PREFIXES) or (name == _ORIGIN_HEADER and _is_sqs_topic(value))
        for name, value in record.headers
    )


def properties_of(record: Stored) -> MessageProperties:
    """Return the properties of any record.

    A message in an SQS queue needs no header of that protocol, so the topic, or a dead letter's origin, decides too.
    """
    own = dict(record.headers)
    key = record.key.encode(errors="replace") if isinstance(record.key, str) else record.key
    key = key if isinstance(key, bytes) else None
    is_in_sqs = record.topic.startswith(TOPIC_PREFIX)
    if PROPERTIES_HEADER in own and not is_in_sqs and (found := _of_amqp(key, record.headers, own)) is not None:
        return found
    if mqtt.QOS_HEADER in own:
        return mqtt_properties(key, record.headers)
    if is_in_sqs or cloud.ID_HEADER in own or _is_sqs_topic(own.get(_ORIGIN_HEADER)):
        return _of_sqs(record, key, own)
    if any(name.startswith("mqtt.") for name in own):
        return mqtt_properties(key, record.headers)
    return MessageProperties(
        content_type=_text(own.get("content-type")),
        headers={name: value if value is None else text_or_bytes(value) for name, value in own.items()},
    )


def _is_sqs_topic(name: bytes | None) -> bool:
    return name is not None and name.startswith(TOPIC_PREFIX.encode())


def _of_amqp(key: bytes | None, headers: Headers, own: dict[str, bytes | None]) -> MessageProperties | None:
    if len(own[PROPERTIES_HEADER] or b"") > AMQP_BYTES_MAX:
        return None
    content = to_delivery(Message(key, b"", [one for one in headers if one[0].startswith("amqp.")]), "")
    if content.properties != own[PROPERTIES_HEADER]:
        return None  # consumers receive it as a record from another protocol
    named: dict[str, Any] = decode_properties(content.properties)
    expiration, seconds = named.pop("expiration", ""), named.pop("timestamp", None)
    is_duration = isinstance(expiration, str) and expiration.isascii() and expiration.isdigit()
    has_key = key is not None and own.get(EXCHANGE_HEADER, b"") is not None
    return MessageProperties(
        protocol="amqp",
        exchange=content.exchange,
        routing_key=content.routing_key if has_key else None,
        correlation_id=named.pop("correlation_id", None),
        expiration_ms=int(expiration) if is_duration else None,
        timestamp=None if seconds is None else time_of(seconds),
        **{name: _text(value) if isinstance(value, bytes) else value for name, value in named.items()},  # type: ignore[arg-type]
    )


def mqtt_properties(topic: bytes | None, headers: Headers) -> MessageProperties:
    """Return the properties that an MQTT subscriber receives with a record, without a dead letter's history."""
    message = mqtt.read_record(b"", None, [one for one in headers if not one[0].startswith(LETTER_HEADERS)], 0)
    found = entry_properties(mqtt.open_entry(mqtt.make_entry(message.body, 0, retain=False))) or mqtt.Properties()
    intervals_s = [mqtt.interval_s(data) for name, data in headers if name == mqtt.EXPIRY_HEADER]
    return MessageProperties(
        protocol="mqtt",
        topic=_text(topic),
        qos=message.qos,
        retain=message.retain,
        client_id=_text(message.client_id),
        payload_format=found.payload_format,
        expiration_ms=min((1000 * one for one in intervals_s if one is not None), default=None),
        content_type=found.content_type,
        reply_to=found.response_topic,
        correlation_id=None if found.correlation_data is None else text_or_bytes(found.correlation_data),
        headers=dict(found.user),
        user_properties=found.user,
    )


def _of_sqs(record: Stored, key: bytes | None, own: dict[str, bytes | None]) -> MessageProperties:
    details = cloud.details_of(record.headers)
    is_stored = record.offset >= 0  # a scheduled or prepared record has no position to derive an ID from
    position = record.topic, record.offset, record.timestamp_ms
    return MessageProperties(
        protocol="sqs",
        message_id=cloud.message_id_of(details, *position) if is_stored else details.message_id,
        group_id=cloud.text_of(key),
        deduplication_id=details.deduplication_id,
        sender=details.sender or None,
        priority=details.priority if PRIORITY_HEADER in own else None,
        trace_header=details.trace_header,
        headers={one.name: _attribute_value(one) for one in details.attributes},
        attribute_types={one.name: one.data_type for one in details.attributes},
    )


def _attribute_value(attribute: MessageAttribute) -> str | bytes | int | Decimal:
    """A `Number` that is none, which only another protocol can have written, stays text."""
    base = attribute.data_type.partition(".")[0]
    if base == "Binary":
        return attribute.value
    text = attribute.value.decode()
    if base == "Number" and _DECIMAL.fullmatch(text):
        return int(text) if _INTEGER.fullmatch(text) else Decimal(text)
    return text


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="backslashreplace")
