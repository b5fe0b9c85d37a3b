"""Converts between AMQP messages and records.

The body is the record's value and the routing key is its key. The exchange and the encoded properties are headers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.properties import Properties, join_properties, split_properties, string_of
from logcluster.core.amqp.tables import (
    SHORT_STRING_BYTES_MAX,
    VALUES_MAX,
    MalformedData,
    decode_value,
    encode_value,
    short_string,
    text_or_bytes,
)
from logcluster.model.errors import PreconditionFailed
from logcluster.model.header_names import EXPIRES_AT_HEADER, OTHER_HEADERS, PRIORITY_HEADER
from logcluster.model.routing.entries import FieldValue, Table
from logcluster.model.routing.messages import Message
from logcluster.model.routing.table_json import table_to_json
from logcluster.record.expiry import expiry_header
from logcluster.record.priority import priority_of

EXCHANGE_HEADER: Final = "amqp.exchange"
"""Absent for the default exchange. Without a value, the queue's name also replaces the routing key."""
PROPERTIES_HEADER: Final = "amqp.properties"
BCC_HEADER: Final = "amqp.bcc"
"""The encoded `BCC` header. Consumers do not receive it, but dead letters are routed by it."""
KEY_HEADER: Final = b"logcluster.key"
"""The AMQP header that carries the key of a record from another protocol."""
ENCODING_HEADER: Final = b"logcluster.encoding"
"""The AMQP header that says that the body is a whole record in JSON."""

EXPIRATION_MS_MAX: Final = 315_360_000_000
"""Ten years, as in RabbitMQ."""
COPIES_MAX: Final = 1_000
"""The number of routing keys that the `CC` and `BCC` headers may each have."""
FOREIGN_HEADERS_BYTES_MAX: Final = 100_000
"""A content header must fit in one frame, so a record from another protocol with more is delivered in the body."""
HISTORY_HEADERS: Final = frozenset(
    [b"x-death", b"x-delivery-count"]
    + [b"x-%b-death-%b" % (which, name) for which in (b"first", b"last") for name in (b"queue", b"reason", b"exchange")]
)
"""The application headers that brokers add to a message."""
_PROPERTIES_BYTES_MAX: Final = 128 * 1024 - 20
"""The largest frame, less its own fields and those of a content header."""
_PERSISTENT: Final = b"\x02"
_OWN_PREFIXES: Final = ("amqp.", "logcluster.")


class Publication:
    """A message as a client published it.

    Args:
        properties: the encoded flags and property list.
        now_ms: the wall clock, from which `expiration` counts.

    Attributes:
        routing_keys: the routing key, followed by those of the `CC` and `BCC` headers.

    Raises:
        MalformedData: the properties cannot be decoded.
        PreconditionFailed: `expiration`, `CC` or `BCC` is invalid.
    """

    __slots__ = ("_properties", "message", "reply_to", "routing_keys", "user_id")

    def __init__(self, exchange: str, routing_key: str, properties: bytes, body: bytes, now_ms: int) -> None:
        self._properties = found = split_properties(properties, VALUES_MAX)
        self.routing_keys = [routing_key]
        self.user_id = found[fields.USER_ID][1:].decode(errors="replace") if fields.USER_ID in found else None
        self.reply_to = found[fields.REPLY_TO][1:].decode(errors="replace") if fields.REPLY_TO in found else None
        blind_copies = None
        if b"CC" in found.get(fields.HEADERS, b""):
            application = fields.raw_headers_of(found)
            self.routing_keys += copy_keys(application, b"CC") + copy_keys(application, b"BCC")
            if (blind_copies := application.pop(b"BCC", None)) is not None:
                self._properties = fields.with_raw_headers(found, application)
                properties = join_properties(self._properties)
        headers = record_headers(exchange, properties, found)
        if blind_copies is not None:
            headers.append((BCC_HEADER, blind_copies))
        if fields.EXPIRATION in found:
            headers.append(expiry_header(now_ms + expiration_ms(found[fields.EXPIRATION][1:])))
        self.message = tuple.__new__(Message, (routing_key.encode(), body, headers))

    def headers(self) -> Table:
        """Decode the application's headers."""
        return fields.headers_of(self._properties)

    def properties(self) -> Table:
        """Return the properties that an exchange can route by."""
        return fields.hashable_of(self._properties)

    def restart_expiration(self, now_ms: int) -> None:
        """Count the `expiration` property from this time."""
        if (text := string_of(self._properties, fields.EXPIRATION)) is not None:
            self._set_header(*expiry_header(now_ms + expiration_ms(text)))

    def set_reply_to(self, address: str) -> None:
        """Replace the `reply_to` property, for direct reply-to."""
        self.reply_to = address
        self._properties[fields.REPLY_TO] = short_string(address.encode())
        self._set_header(PROPERTIES_HEADER, join_properties(self._properties))

    def _set_header(self, name: str, value: bytes) -> None:
        headers = [(name, value) if header[0] == name else header for header in self.message.headers]
        self.message = self.message._replace(headers=headers)


def has_expiration(properties: bytes) -> bool:
    """Whether a `Publication` with these encoded properties needs the time."""
    return int.from_bytes(properties[:2]) & fields.EXPIRATION != 0


def record_headers(exchange: str, encoded: bytes, properties: Properties) -> list[tuple[str, bytes | None]]:
    """Return the record headers of a message, except its expiry time."""
    headers: list[tuple[str, bytes | None]] = [(PROPERTIES_HEADER, encoded)]
    if exchange:
        headers.append((EXCHANGE_HEADER, exchange.encode()))
    if (priority := properties.get(fields.PRIORITY)) is not None and priority[0]:
        headers.append((PRIORITY_HEADER, b"%d" % priority[0]))
    return headers


def copy_keys(headers: dict[bytes, bytes], name: bytes) -> list[str]:
    """Return the routing keys in the `CC` or `BCC` header.

    Raises:
        PreconditionFailed: the header is not an array, or is too long.
    """
    if name not in headers:
        return []
    keys = decode_value(headers[name])
    if not isinstance(keys, list) or len(keys) > COPIES_MAX:
        raise PreconditionFailed(
            f"invalid message: the {name.decode()} header must be an array of up to {COPIES_MAX} routing keys", hint=""
        )
    return [key for key in keys if isinstance(key, str) and len(key.encode()) <= SHORT_STRING_BYTES_MAX]


def expiration_ms(text: bytes) -> int:
    """Parse the `expiration` property. Raises `PreconditionFailed`."""
    if not text.isdigit() or int(text) > EXPIRATION_MS_MAX:
        raise PreconditionFailed(
            f"invalid expiration {text.decode(errors='replace')!r}: "
            f"it must be a number of milliseconds from 0 to {EXPIRATION_MS_MAX}",
            hint="",
        )
    return int(text)


class Content(NamedTuple):
    """A message as a consumer receives it. `properties` are encoded."""

    exchange: str
    routing_key: str
    properties: bytes
    body: bytes


def to_delivery(message: Message, queue_name: str) -> Content:
    """Return the AMQP form of any record.

    A record without valid AMQP headers appears as a persistent message from the default exchange.
    """
    key, body, headers = message
    exchange = b""
    properties, has_added = None, False
    for name, value in headers:
        if name == PROPERTIES_HEADER:
            properties = value
        elif name == EXCHANGE_HEADER:
            exchange = value or b""
            key = queue_name.encode() if value is None else message.key
        elif not name.startswith(_OWN_PREFIXES):
            has_added = True
    key = key or b""
    # Any producer can write these headers, and a consumer that cannot decode a message would fail on it forever.
    if properties is not None and len(key) <= SHORT_STRING_BYTES_MAX and len(exchange) <= SHORT_STRING_BYTES_MAX:
        try:
            found = split_properties(properties, VALUES_MAX)
            if has_added:
                properties = _with_added(found, message)
            return tuple.__new__(Content, (exchange.decode(), key.decode(), properties, body))
        except MalformedData, UnicodeDecodeError:
            pass
    return _foreign_content(message, queue_name)


def _with_added(properties: Properties, message: Message) -> bytes:
    """Deliver the headers that another protocol's producer has added to its copy of an AMQP message."""
    added = [header for header in message.headers if not header[0].startswith(_OWN_PREFIXES)]
    return join_properties(fields.with_raw_headers(properties, _table_of(added, fields.raw_headers_of(properties))))


def _foreign_content(message: Message, queue_name: str) -> Content:
    properties: Properties = {fields.DELIVERY_MODE: _PERSISTENT}
    if priority := priority_of(message.headers):
        properties[fields.PRIORITY] = priority.to_bytes()
    named = [] if message.key is None else [(KEY_HEADER.decode(), message.key)]
    headers = [one for one in (*named, *message.headers) if one[0] not in (PRIORITY_HEADER, EXPIRES_AT_HEADER)]
    match [value for name, value in headers if name == "content-type"]:
        case [bytes(value)] if 0 < len(value) <= SHORT_STRING_BYTES_MAX and value.isascii():
            properties[fields.CONTENT_TYPE] = short_string(value)
            headers.remove(("content-type", value))
    table, body = _table_of(headers, {}), message.value
    if sum(1 + len(name) + len(value) for name, value in table.items()) > FOREIGN_HEADERS_BYTES_MAX:
        properties[fields.CONTENT_TYPE] = short_string(b"application/json")
        table = {ENCODING_HEADER: encode_value("record")}
        record = {"key": _field(message.key), "value": _field(body), "headers": _pairs(message.headers)}
        body = table_to_json(record).encode()
    return Content(
        "", queue_name, join_properties(fields.with_raw_headers(properties, table) if table else properties), body
    )


def _table_of(headers: Sequence[tuple[str, bytes | None]], table: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Add record headers to an encoded table. The values of a repeated name become an array."""
    by_name: dict[bytes, list[FieldValue]] = {}
    others = []
    for name, value in headers:
        encoded = name.encode(errors="replace")
        if len(encoded) > SHORT_STRING_BYTES_MAX or encoded in table or name == OTHER_HEADERS:
            others.append((name, value))
        else:
            by_name.setdefault(encoded, []).append(_field(value))
    table |= {name: encode_value(values if len(values) > 1 else values[0]) for name, values in by_name.items()}
    if others:
        earlier = table.get(OTHER_HEADERS.encode())
        kept: list[FieldValue] = [] if earlier is None else [[OTHER_HEADERS, earlier]]
        table[OTHER_HEADERS.encode()] = encode_value(kept + _pairs(others))
    return table


def _field(value: bytes | None) -> FieldValue:
    return None if value is None else text_or_bytes(value)


def _pairs(headers: Sequence[tuple[str, bytes | None]]) -> list[FieldValue]:
    return [[name, _field(value)] for name, value in headers]


def with_delivery_count(properties: bytes, count: int) -> bytes:
    """Add `x-delivery-count`, the number of earlier deliveries, as RabbitMQ's quorum queues do."""
    found = split_properties(properties)
    headers = fields.raw_headers_of(found) | {b"x-delivery-count": encode_value(count)}
    return join_properties(fields.with_raw_headers(found, headers))


def for_consumer(message: Message, queue_name: str, *, earlier_count: int = 0) -> Content:
    """As `to_delivery`, but the properties fit in a frame. A strict client would fail on a larger one forever.

    Args:
        earlier_count: the value of `x-delivery-count`, or 0 for none.
    """
    content = to_delivery(message, queue_name)
    if earlier_count:
        content = content._replace(properties=with_delivery_count(content.properties, earlier_count))
    if len(content.properties) <= _PROPERTIES_BYTES_MAX:
        return content
    # What an AMQP client has published fits without the headers that brokers add.
    found = split_properties(content.properties)
    own = {name: value for name, value in fields.raw_headers_of(found).items() if name not in HISTORY_HEADERS}
    if len(properties := join_properties(fields.with_raw_headers(found, own))) <= _PROPERTIES_BYTES_MAX:
        return content._replace(properties=properties)
    return _foreign_content(message, queue_name)
