"""The properties of MQTT 5 (section 2.2.2): their types, their ranges, and the packets that may carry them."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final, NamedTuple

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import Cursor, malformed, sized, violation
from logcluster.core.mqtt.codec.packets import NO_PROPERTIES, PropertyMap
from logcluster.core.mqtt.messages import USER_PROPERTIES_MAX, Entry, Properties
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.record.varint import encode_varint

WILL: Final = 0
"""Stands for a packet type where the properties of a will are meant."""


class Property(IntEnum):
    """The identifiers."""

    PAYLOAD_FORMAT = 0x01
    MESSAGE_EXPIRY = 0x02
    CONTENT_TYPE = 0x03
    RESPONSE_TOPIC = 0x08
    CORRELATION_DATA = 0x09
    SUBSCRIPTION_IDENTIFIER = 0x0B
    SESSION_EXPIRY = 0x11
    ASSIGNED_CLIENT_IDENTIFIER = 0x12
    SERVER_KEEP_ALIVE = 0x13
    AUTHENTICATION_METHOD = 0x15
    AUTHENTICATION_DATA = 0x16
    REQUEST_PROBLEM_INFORMATION = 0x17
    WILL_DELAY = 0x18
    REQUEST_RESPONSE_INFORMATION = 0x19
    RESPONSE_INFORMATION = 0x1A
    SERVER_REFERENCE = 0x1C
    REASON_STRING = 0x1F
    RECEIVE_MAXIMUM = 0x21
    TOPIC_ALIAS_MAXIMUM = 0x22
    TOPIC_ALIAS = 0x23
    MAXIMUM_QOS = 0x24
    RETAIN_AVAILABLE = 0x25
    USER_PROPERTY = 0x26
    MAXIMUM_PACKET_SIZE = 0x27
    WILDCARDS_AVAILABLE = 0x28
    SUBSCRIPTION_IDENTIFIERS_AVAILABLE = 0x29
    SHARED_SUBSCRIPTIONS_AVAILABLE = 0x2A


class ValueType(NamedTuple):
    """How a value is read and written, and which values are allowed."""

    read: Callable[[Cursor], Any]
    write: Callable[[Any], bytes]
    is_valid: Callable[[Any], bool] | None = None


FLAG: Final = ValueType(Cursor.byte, lambda value: bytes((value,)), lambda value: value <= 1)
TWO_BYTES: Final = ValueType(Cursor.two_bytes, lambda value: value.to_bytes(2))
FOUR_BYTES: Final = ValueType(Cursor.four_bytes, lambda value: value.to_bytes(4))
IDENTIFIER: Final = ValueType(Cursor.variable, encode_varint, bool)
TEXT: Final = ValueType(Cursor.text, sized)
TOPIC: Final = ValueType(Cursor.text, sized, lambda value: bool(value) and "#" not in value and "+" not in value)
BINARY: Final = ValueType(Cursor.binary, sized)
PAIR: Final = ValueType(Cursor.pair, lambda value: sized(value[0]) + sized(value[1]))

_MESSAGES: Final = (p.PUBLISH, WILL)
_HANDSHAKE: Final = (p.CONNECT, p.CONNACK)
DEFINITIONS: Final[dict[int, tuple[ValueType, tuple[int, ...]]]] = {
    Property.PAYLOAD_FORMAT: (FLAG, _MESSAGES),
    Property.MESSAGE_EXPIRY: (FOUR_BYTES, _MESSAGES),
    Property.CONTENT_TYPE: (TEXT, _MESSAGES),
    Property.RESPONSE_TOPIC: (TOPIC, _MESSAGES),
    Property.CORRELATION_DATA: (BINARY, _MESSAGES),
    Property.SUBSCRIPTION_IDENTIFIER: (IDENTIFIER, (p.PUBLISH, p.SUBSCRIBE)),
    Property.SESSION_EXPIRY: (FOUR_BYTES, (*_HANDSHAKE, p.DISCONNECT)),
    Property.ASSIGNED_CLIENT_IDENTIFIER: (TEXT, (p.CONNACK,)),
    Property.SERVER_KEEP_ALIVE: (TWO_BYTES, (p.CONNACK,)),
    Property.AUTHENTICATION_METHOD: (TEXT, (*_HANDSHAKE, p.AUTH)),
    Property.AUTHENTICATION_DATA: (BINARY, (*_HANDSHAKE, p.AUTH)),
    Property.REQUEST_PROBLEM_INFORMATION: (FLAG, (p.CONNECT,)),
    Property.WILL_DELAY: (FOUR_BYTES, (WILL,)),
    Property.REQUEST_RESPONSE_INFORMATION: (FLAG, (p.CONNECT,)),
    Property.RESPONSE_INFORMATION: (TEXT, (p.CONNACK,)),
    Property.SERVER_REFERENCE: (TEXT, (p.CONNACK, p.DISCONNECT)),
    Property.REASON_STRING: (TEXT, tuple(p.REASONS)),
    Property.RECEIVE_MAXIMUM: (TWO_BYTES._replace(is_valid=bool), _HANDSHAKE),
    Property.TOPIC_ALIAS_MAXIMUM: (TWO_BYTES, _HANDSHAKE),
    Property.TOPIC_ALIAS: (TWO_BYTES, (p.PUBLISH,)),
    Property.MAXIMUM_QOS: (FLAG, (p.CONNACK,)),
    Property.RETAIN_AVAILABLE: (FLAG, (p.CONNACK,)),
    Property.USER_PROPERTY: (PAIR, (*p.REASONS, *_MESSAGES, p.CONNECT, p.SUBSCRIBE, p.UNSUBSCRIBE)),
    Property.MAXIMUM_PACKET_SIZE: (FOUR_BYTES._replace(is_valid=bool), _HANDSHAKE),
    Property.WILDCARDS_AVAILABLE: (FLAG, (p.CONNACK,)),
    Property.SUBSCRIPTION_IDENTIFIERS_AVAILABLE: (FLAG, (p.CONNACK,)),
    Property.SHARED_SUBSCRIPTIONS_AVAILABLE: (FLAG, (p.CONNACK,)),
}
"""The type of each property, and the packet types that may carry it."""
LISTS: Final = frozenset((Property.USER_PROPERTY, Property.SUBSCRIPTION_IDENTIFIER))


def read_properties(cursor: Cursor, kind: int) -> PropertyMap:
    """Read the property length and the properties of a packet of type `kind`."""
    size = cursor.variable()
    if not size:
        return NO_PROPERTIES
    part = cursor.part(size)
    found: dict[int, Any] = {}
    while part.has_more:
        identifier = part.byte()
        definition = DEFINITIONS.get(identifier)
        if definition is None or kind not in definition[1]:
            raise malformed(f"property 0x{identifier:02X} does not belong in this packet")
        read, _, is_valid = definition[0]
        value = read(part)
        if is_valid is not None and not is_valid(value):
            raise violation(f"the value of property {Property(identifier).name} is not allowed")
        if identifier not in found:
            found[identifier] = [value] if identifier in LISTS else value
        elif identifier not in LISTS or (kind == p.SUBSCRIBE and identifier != Property.USER_PROPERTY):
            raise violation(f"property {Property(identifier).name} occurs twice")
        elif len(found[identifier]) < USER_PROPERTIES_MAX:
            found[identifier].append(value)
        else:
            name = Property(identifier).name
            raise MqttError(
                Reason.QUOTA_EXCEEDED,
                f"property {name} occurs more than {USER_PROPERTIES_MAX} times",
                "mqtt_user_properties",
            )
    return found


def write_properties(properties: PropertyMap) -> bytes:
    """Encode properties, with their length."""
    encoded = b"".join(
        bytes((identifier,)) + DEFINITIONS[identifier][0].write(one)
        for identifier, value in properties.items()
        for one in (value if identifier in LISTS else (value,))
    )
    return encode_varint(len(encoded)) + encoded


def message_properties(found: PropertyMap) -> Properties | None:
    """Return the properties that travel with a message, or None if there are none."""
    get = found.get
    properties = Properties(
        get(Property.PAYLOAD_FORMAT),
        get(Property.MESSAGE_EXPIRY),
        get(Property.CONTENT_TYPE),
        get(Property.RESPONSE_TOPIC),
        get(Property.CORRELATION_DATA),
        tuple(get(Property.USER_PROPERTY, ())),
    )
    return None if properties == _NONE else properties


def entry_properties(entry: Entry) -> Properties | None:
    """Decode the properties of a stored message. They do not include its expiry interval."""
    encoded = encode_varint(len(entry.properties)) + entry.properties
    return message_properties(read_properties(Cursor(encoded, 0, len(encoded)), p.PUBLISH))


_NONE: Final = Properties()
