"""The packet types, their contents, and the reason codes that each may carry."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple, TypeAlias

from logcluster.core.mqtt.requests import Subscription

V31: Final = 3
"""The protocol level of MQTT 3.1. It has the packets of 3.1.1, with fewer rules."""
V3: Final = 4
"""The protocol level of MQTT 3.1.1."""
V5: Final = 5
PROTOCOL_NAMES: Final = {V31: b"MQIsdp", V3: b"MQTT", V5: b"MQTT"}
BRIDGE_FLAG: Final = 0x80
"""In the protocol level. It is an extension by which mosquitto and other brokers identify their bridges."""

CONNECT: Final = 1
CONNACK: Final = 2
PUBLISH: Final = 3
PUBACK: Final = 4
PUBREC: Final = 5
PUBREL: Final = 6
PUBCOMP: Final = 7
SUBSCRIBE: Final = 8
SUBACK: Final = 9
UNSUBSCRIBE: Final = 10
UNSUBACK: Final = 11
PINGREQ: Final = 12
PINGRESP: Final = 13
DISCONNECT: Final = 14
AUTH: Final = 15

FIRST_BYTES: Final = tuple(kind << 4 | (2 if kind in (PUBREL, SUBSCRIBE, UNSUBSCRIBE) else 0) for kind in range(16))
"""By packet type. Only PUBLISH has flags that vary."""

FAILURE: Final = 0x80
"""Reason codes from this one upward are errors."""
_PUBLISH_REASONS: Final = frozenset(b"\x00\x10\x80\x83\x87\x90\x91\x97\x99")
REASONS: Final[Mapping[int, frozenset[int]]] = {
    CONNACK: frozenset((0, *range(0x80, 0x8B), *b"\x8c\x90\x95\x97\x99\x9a\x9b\x9c\x9d\x9f")),
    PUBACK: _PUBLISH_REASONS,
    PUBREC: _PUBLISH_REASONS,
    PUBREL: frozenset(b"\x00\x92"),
    PUBCOMP: frozenset(b"\x00\x92"),
    SUBACK: frozenset(b"\x00\x01\x02\x80\x83\x87\x8f\x91\x97\x9e\xa1\xa2"),
    UNSUBACK: frozenset(b"\x00\x11\x80\x83\x87\x8f\x91"),
    DISCONNECT: frozenset((*b"\x00\x04\x80\x81\x82\x83\x87\x89", *range(0x8B, 0x91), *range(0x93, 0xA3))),
    AUTH: frozenset(b"\x00\x18\x19"),
}
V3_CODES: Final[Mapping[int, frozenset[int]]] = {CONNACK: frozenset(range(6)), SUBACK: frozenset(b"\x00\x01\x02\x80")}

PropertyMap: TypeAlias = Mapping[int, Any]
"""By identifier. User properties and subscription identifiers are lists."""
NO_PROPERTIES: Final[PropertyMap] = MappingProxyType({})


class Publish(NamedTuple):
    """PUBLISH, or the will in CONNECT. The topic is empty if an alias stands for it."""

    topic: bytes
    payload: bytes = b""
    qos: int = 0
    packet_id: int = 0
    retain: bool = False
    dup: bool = False
    properties: PropertyMap = NO_PROPERTIES


class Connect(NamedTuple):
    """CONNECT."""

    client_id: str = ""
    clean_start: bool = True
    keep_alive_s: int = 0
    user_name: str | None = None
    password: bytes | None = None
    will: Publish | None = None
    properties: PropertyMap = NO_PROPERTIES
    has_bridge_flag: bool = False


class ConnAck(NamedTuple):
    """CONNACK. In MQTT 3.1.1, the reason is a return code."""

    is_present: bool = False
    reason: int = 0
    properties: PropertyMap = NO_PROPERTIES


class Ack(NamedTuple):
    """PUBACK, PUBREC, PUBREL or PUBCOMP."""

    kind: int
    packet_id: int
    reason: int = 0
    properties: PropertyMap = NO_PROPERTIES


class Subscribe(NamedTuple):
    """SUBSCRIBE. The subscription identifier is both in the properties and, after decoding, in each subscription."""

    packet_id: int
    subscriptions: tuple[Subscription, ...]
    properties: PropertyMap = NO_PROPERTIES


class Unsubscribe(NamedTuple):
    """UNSUBSCRIBE."""

    packet_id: int
    topic_filters: tuple[bytes, ...]
    properties: PropertyMap = NO_PROPERTIES


class FilterAck(NamedTuple):
    """SUBACK or UNSUBACK. In MQTT 3.1.1, UNSUBACK has no reasons."""

    kind: int
    packet_id: int
    reasons: tuple[int, ...]
    properties: PropertyMap = NO_PROPERTIES


class Notice(NamedTuple):
    """PINGREQ, PINGRESP, DISCONNECT or AUTH."""

    kind: int
    reason: int = 0
    properties: PropertyMap = NO_PROPERTIES


Packet: TypeAlias = Connect | ConnAck | Publish | Ack | Subscribe | Unsubscribe | FilterAck | Notice
