"""Encodes packets. For MQTT 3.1.1, whatever only MQTT 5 has is left out."""

from __future__ import annotations

import struct
from typing import Final

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import framed, sized
from logcluster.core.mqtt.codec.packets import V5, PropertyMap
from logcluster.core.mqtt.codec.properties import write_properties
from logcluster.core.mqtt.messages import open_entry, remaining_s
from logcluster.record.varint import encode_varint

SHORT_ACK: Final = struct.Struct(">BBH")
"""A successful acknowledgement in both versions: the first byte, the number 2, and the packet ID."""
PINGRESP_PACKET: Final = bytes((p.FIRST_BYTES[p.PINGRESP], 0))

_SHORT_HEAD: Final = struct.Struct(">BBH").pack
_MEDIUM_HEAD: Final = struct.Struct(">BBBH").pack


def encode_ack(kind: int, packet_id: int) -> bytes:
    """Encode a successful PUBACK, PUBREC, PUBREL or PUBCOMP."""
    return SHORT_ACK.pack(p.FIRST_BYTES[kind], 2, packet_id)


def encode_entry(entry: bytes, packet_id: int, dup: bool, version: int, wall_ms: int) -> bytes:
    """Encode the PUBLISH packet that delivers an entry."""
    qos, retain, expires_at_ms, topic, properties, payload = open_entry(entry)
    middle = packet_id.to_bytes(2) if qos else b""
    if version == V5:
        if expires_at_ms:
            properties = b"\x02" + remaining_s(expires_at_ms, wall_ms).to_bytes(4) + properties
        middle += encode_varint(len(properties)) + properties if properties else b"\0"
    first = (0x38 if dup and qos else 0x30) | qos << 1 | retain
    size = 2 + len(topic) + len(middle) + len(payload)
    if size < 0x80:
        head = _SHORT_HEAD(first, size, len(topic))
    elif size < 0x4000:
        head = _MEDIUM_HEAD(first, size & 0x7F | 0x80, size >> 7, len(topic))
    else:
        head = bytes((first,)) + encode_varint(size) + len(topic).to_bytes(2)
    return b"".join((head, topic, middle, payload))


def encode(packet: p.Packet, version: int) -> bytes:
    """Encode any packet, without validating it."""
    properties = _properties(packet.properties, version)
    if isinstance(packet, p.Publish):
        first = p.PUBLISH << 4 | packet.dup << 3 | packet.qos << 1 | packet.retain
        packet_id = packet.packet_id.to_bytes(2) if packet.qos else b""
        return framed(first, sized(packet.topic) + packet_id + properties + packet.payload)
    if isinstance(packet, p.Connect):
        kind, body = p.CONNECT, _connect(packet, version)
    elif isinstance(packet, p.ConnAck):
        kind, body = p.CONNACK, bytes((packet.is_present, packet.reason)) + properties
    elif isinstance(packet, p.Ack):
        kind, body = packet.kind, packet.packet_id.to_bytes(2) + _optional_reason(packet, version)
    elif isinstance(packet, p.Notice):
        kind, body = packet.kind, _optional_reason(packet, version)
    elif isinstance(packet, p.Subscribe):
        kind, body = p.SUBSCRIBE, packet.packet_id.to_bytes(2) + properties + _subscriptions(packet, version)
    elif isinstance(packet, p.Unsubscribe):
        filters = b"".join(map(sized, packet.topic_filters))
        kind, body = p.UNSUBSCRIBE, packet.packet_id.to_bytes(2) + properties + filters
    else:
        reasons = bytes(packet.reasons) if version == V5 or packet.kind == p.SUBACK else b""
        kind, body = packet.kind, packet.packet_id.to_bytes(2) + properties + reasons
    return framed(p.FIRST_BYTES[kind], body)


def _properties(properties: PropertyMap, version: int) -> bytes:
    return write_properties(properties) if version == V5 else b""


def _optional_reason(packet: p.Ack | p.Notice, version: int) -> bytes:
    if version != V5 or not (packet.reason or packet.properties):
        return b""
    return bytes((packet.reason,)) + (write_properties(packet.properties) if packet.properties else b"")


def _subscriptions(packet: p.Subscribe, version: int) -> bytes:
    parts = []
    for one in packet.subscriptions:
        options = one.no_local << 2 | one.retain_as_published << 3 | one.retain_handling << 4 if version == V5 else 0
        parts.append(sized(one.topic_filter) + bytes((options | one.qos,)))
    return b"".join(parts)


def _connect(packet: p.Connect, version: int) -> bytes:
    flags, payload = packet.clean_start << 1, sized(packet.client_id)
    if (will := packet.will) is not None:
        flags |= 0x04 | will.qos << 3 | will.retain << 5
        payload += _properties(will.properties, version) + sized(will.topic) + sized(will.payload)
    for flag, field in ((0x80, packet.user_name), (0x40, packet.password)):
        if field is not None:
            flags |= flag
            payload += sized(field)
    level = version | p.BRIDGE_FLAG if packet.has_bridge_flag else version
    head = sized(p.PROTOCOL_NAMES[version]) + bytes((level, flags)) + packet.keep_alive_s.to_bytes(2)
    return head + _properties(packet.properties, version) + payload
