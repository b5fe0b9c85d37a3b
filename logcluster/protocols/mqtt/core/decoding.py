"""Decodes packets. Each function takes a packet's first byte, and the bounds of its body from `fields.locate`."""

from __future__ import annotations

import re
from typing import Final

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import Cursor, malformed, violation
from logcluster.core.mqtt.codec.packets import NO_PROPERTIES, V5, V31, PropertyMap
from logcluster.core.mqtt.codec.properties import WILL, Property, message_properties, read_properties
from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import SEND_NEVER, Subscription
from logcluster.core.mqtt.topics import SHARE_PREFIX, has_wildcard

FILTERS_MAX: Final = 10_000
"""In one SUBSCRIBE or UNSUBSCRIBE packet. It bounds the time for decoding."""

_is_plain_topic: Final = re.compile(rb"[^\x00-\x1f\x7f-\xff#+]+").fullmatch
_new: Final = tuple.__new__


def protocol_version(data: bytes, start: int, end: int) -> int:
    """Return `V31`, `V3` or `V5` for the body of a CONNECT packet, of which only the beginning is needed.

    Raises:
        MqttError: `UNSUPPORTED_PROTOCOL_VERSION` for another version of MQTT.
    """
    return _version(Cursor(data, start, min(end, len(data))))[0]


def _version(cursor: Cursor) -> tuple[int, bool]:
    """Also return whether the bridge flag is set."""
    name, level = cursor.binary(), cursor.byte()
    if name not in p.PROTOCOL_NAMES.values():
        raise malformed("the protocol name is not MQTT")
    if name != p.PROTOCOL_NAMES.get(version := level & ~p.BRIDGE_FLAG):
        raise MqttError(
            Reason.UNSUPPORTED_PROTOCOL_VERSION, f"protocol level {level} is not supported; use MQTT 3.1.1 or 5"
        )
    return version, version != level


def decode_publication(first: int, data: bytes, start: int, end: int, version: int) -> tuple[Publication, int, int]:
    """Decode a client's PUBLISH. Return the message, the packet ID and the topic alias; 0 means none."""
    if end - start > 2:
        # The fast path, for an ASCII topic without properties. It leaves all errors to the general one.
        qos = first >> 1 & 3
        topic_end = start + 2 + (data[start] << 8 | data[start + 1])
        position = (topic_end + 2 if qos else topic_end) + (version == V5)
        if position <= end and (version != V5 or not data[position - 1]):
            topic = data[start + 2 : topic_end]
            packet_id = data[topic_end] << 8 | data[topic_end + 1] if qos else 0
            if (packet_id and qos < 3 if qos else not first & 8) and _is_plain_topic(topic):
                return _new(Publication, (topic, data[position:end], qos, first & 1 == 1, None)), packet_id, 0
    packet = _publish(first, Cursor(data, start, end), version)
    if Property.SUBSCRIPTION_IDENTIFIER in packet.properties:
        raise violation("a client must not publish with a subscription identifier")
    return publication_of(packet), packet.packet_id, packet.properties.get(Property.TOPIC_ALIAS, 0)


def publication_of(packet: p.Publish) -> Publication:
    properties = message_properties(packet.properties) if packet.properties else None
    return Publication(packet.topic, packet.payload, packet.qos, packet.retain, properties)


def decode_ack(first: int, data: bytes, start: int, end: int, version: int) -> tuple[int, int]:
    """Return the packet ID and the reason code of PUBACK, PUBREC, PUBREL or PUBCOMP."""
    if end - start == 2 and first == p.FIRST_BYTES[first >> 4] and (packet_id := data[start] << 8 | data[start + 1]):
        return packet_id, 0
    packet = decode(first, data, start, end, version)
    assert isinstance(packet, p.Ack), "the caller has checked the packet type"
    return packet.packet_id, packet.reason


def decode(first: int, data: bytes, start: int, end: int, version: int) -> p.Packet:
    """Decode any packet. CONNECT states its own version."""
    kind, cursor = first >> 4, Cursor(data, start, end)
    if kind == p.PUBLISH:
        return _publish(first, cursor, version)
    if not kind or (kind == p.AUTH and version != V5):
        raise malformed(f"packet type {kind} is reserved")
    if first != p.FIRST_BYTES[kind] and version != V31:  # MQTT 3.1 sets DUP on any packet that it repeats
        raise malformed(f"packet type {kind} has the wrong flags")
    packet: p.Packet
    if kind == p.CONNECT:
        packet = _connect(cursor)
    elif kind == p.CONNACK:
        packet = _connack(cursor, version)
    elif kind <= p.PUBCOMP:
        packet = p.Ack(kind, _packet_id(cursor), *_optional_reason(cursor, kind, version))
    elif kind in (p.SUBSCRIBE, p.UNSUBSCRIBE):
        packet = _filters(cursor, kind, version)
    elif kind in (p.SUBACK, p.UNSUBACK):
        packet = _filter_ack(cursor, kind, version)
    elif kind in (p.PINGREQ, p.PINGRESP):
        packet = p.Notice(kind)
    else:
        packet = p.Notice(kind, *_optional_reason(cursor, kind, version))
    cursor.finish()
    return packet


def _properties(cursor: Cursor, kind: int, version: int) -> PropertyMap:
    return read_properties(cursor, kind) if version == V5 else NO_PROPERTIES


def _packet_id(cursor: Cursor) -> int:
    if packet_id := cursor.two_bytes():
        return packet_id
    raise violation("the packet identifier is 0")


def _reason(code: int, kind: int, version: int) -> int:
    if code not in (p.REASONS if version == V5 else p.V3_CODES).get(kind, ()):
        raise violation(f"reason code 0x{code:02X} does not belong in packet type {kind}")
    return code


def _optional_reason(cursor: Cursor, kind: int, version: int) -> tuple[int, PropertyMap]:
    if version != V5 or not cursor.has_more:
        return 0, NO_PROPERTIES
    reason = _reason(cursor.byte(), kind, version)
    return reason, read_properties(cursor, kind) if cursor.has_more else NO_PROPERTIES


def _topic_name(cursor: Cursor) -> bytes:
    topic = cursor.encoded_text()
    if has_wildcard(topic):
        raise MqttError(Reason.TOPIC_NAME_INVALID, "the topic name contains a wildcard")
    return topic


def _publish(first: int, cursor: Cursor, version: int) -> p.Publish:
    qos, dup = first >> 1 & 3, bool(first & 8)
    if qos == 3:
        raise malformed("the QoS is 3")
    if dup and not qos and version != V31:
        raise malformed("a message with QoS 0 has the DUP flag")
    topic = _topic_name(cursor)
    packet_id = _packet_id(cursor) if qos else 0
    properties = _properties(cursor, p.PUBLISH, version)
    alias = properties.get(Property.TOPIC_ALIAS)
    if alias == 0:
        raise MqttError(Reason.TOPIC_ALIAS_INVALID, "the topic alias is 0")
    if not topic and alias is None:
        raise violation("the topic name is empty")
    return p.Publish(topic, cursor.rest(), qos, packet_id, bool(first & 1), dup, properties)


def _connect(cursor: Cursor) -> p.Connect:
    (version, has_bridge_flag), flags, keep_alive_s = _version(cursor), cursor.byte(), cursor.two_bytes()
    has_will, will_qos = flags & 0x04, flags >> 3 & 3
    if flags & 0x01:
        raise malformed("the reserved flag of CONNECT is set")
    if will_qos == 3 or (flags & 0x38 and not has_will and version != V31):
        raise malformed("the will flags are not valid")
    if version != V5 and flags & 0xC0 == 0x40:
        raise malformed("there is a password without a user name")
    properties = _properties(cursor, p.CONNECT, version)
    if Property.AUTHENTICATION_DATA in properties and Property.AUTHENTICATION_METHOD not in properties:
        raise violation("there is authentication data without a method")
    client_id, will = cursor.text(), None
    if has_will:
        will_properties = _properties(cursor, WILL, version)
        if not (topic := _topic_name(cursor)):
            raise MqttError(Reason.TOPIC_NAME_INVALID, "the will topic is empty")
        will = p.Publish(topic, cursor.binary(), will_qos, retain=bool(flags & 0x20), properties=will_properties)
    # MQTT 3.1 allows these flags without their fields.
    user_name = cursor.text() if flags & 0x80 and (cursor.has_more or version != V31) else None
    password = cursor.binary() if flags & 0x40 and (cursor.has_more or version != V31) else None
    return p.Connect(
        client_id, bool(flags & 0x02), keep_alive_s, user_name, password, will, properties, has_bridge_flag
    )


def _connack(cursor: Cursor, version: int) -> p.ConnAck:
    flags, reason = cursor.byte(), _reason(cursor.byte(), p.CONNACK, version)
    if flags > 1 or (flags and reason):
        raise malformed("the flags of CONNACK are not valid")
    return p.ConnAck(bool(flags), reason, _properties(cursor, p.CONNACK, version))


def _filters(cursor: Cursor, kind: int, version: int) -> p.Subscribe | p.Unsubscribe:
    packet_id, properties = _packet_id(cursor), _properties(cursor, kind, version)
    (identifier,) = properties.get(Property.SUBSCRIPTION_IDENTIFIER, (0,))
    filters: list[bytes] = []
    subscriptions = []
    while cursor.has_more:
        if len(filters) == FILTERS_MAX:
            raise MqttError(
                Reason.QUOTA_EXCEEDED,
                f"the packet has more than {FILTERS_MAX} topic filters",
                "mqtt_filters_per_packet",
            )
        filters.append(cursor.encoded_text())
        if kind == p.SUBSCRIBE:
            subscriptions.append(_subscription(filters[-1], cursor.byte(), identifier, version))
    if not filters:
        raise violation("the packet has no topic filter")
    if kind == p.SUBSCRIBE:
        return p.Subscribe(packet_id, tuple(subscriptions), properties)
    return p.Unsubscribe(packet_id, tuple(filters), properties)


def _subscription(topic_filter: bytes, options: int, identifier: int, version: int) -> Subscription:
    if options & (0xC0 if version == V5 else 0xFC):
        raise malformed("reserved bits of the subscription options are set")
    qos, no_local, retain_handling = options & 3, bool(options & 4), options >> 4
    if qos == 3 or retain_handling > SEND_NEVER:
        raise violation("the QoS or the retain handling of a subscription is 3")
    if no_local and topic_filter.startswith(SHARE_PREFIX):
        raise violation("a shared subscription has the No Local option")
    return Subscription(topic_filter, qos, no_local, bool(options & 8), retain_handling, identifier)


def _filter_ack(cursor: Cursor, kind: int, version: int) -> p.FilterAck:
    packet_id, properties = _packet_id(cursor), _properties(cursor, kind, version)
    reasons = tuple(_reason(code, kind, version) for code in cursor.rest())
    if not reasons and (version == V5 or kind == p.SUBACK):
        raise violation("the packet has no reason code")
    return p.FilterAck(kind, packet_id, reasons, properties)
