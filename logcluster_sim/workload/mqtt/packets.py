"""The client's side of MQTT 3.1.1 and 5. It shares no code with the listener, so their faults cannot cancel out."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from logcluster_sim.check.mqtt_book import Content

SESSION_EXPIRY: Final = 0x11
WILL_DELAY: Final = 0x18
RECEIVE_MAXIMUM: Final = 0x21
SUBSCRIPTION_ID: Final = 0x0B
USER_PROPERTY: Final = 0x26
FAILURE: Final = 0x80
"""The lowest reason code that is an error."""
NUMBER_PROPERTY: Final = "number"

_INTEGER_SIZES: Final = {
    **dict.fromkeys((0x01, 0x24, 0x25, 0x28, 0x29, 0x2A), 1),
    **dict.fromkeys((0x13, RECEIVE_MAXIMUM, 0x22, 0x23), 2),
    **dict.fromkeys((0x02, SESSION_EXPIRY, WILL_DELAY, 0x27), 4),
}


class Kind(IntEnum):
    """The type of a packet."""

    CONNECT = 1
    CONNACK = 2
    PUBLISH = 3
    PUBACK = 4
    PUBREC = 5
    PUBREL = 6
    PUBCOMP = 7
    SUBSCRIBE = 8
    SUBACK = 9
    UNSUBSCRIBE = 10
    UNSUBACK = 11
    PINGREQ = 12
    PINGRESP = 13
    DISCONNECT = 14


class Packet(NamedTuple):
    """A packet from a broker.

    Attributes:
        flags: those of the fixed header, or the acknowledge flags of CONNACK.
        integers: the properties that are numbers, with their identifiers.
    """

    kind: Kind
    flags: int = 0
    packet_id: int = 0
    reason: int = 0
    integers: tuple[tuple[int, int], ...] = ()
    topic: bytes = b""
    payload: bytes = b""

    @property
    def qos(self) -> int:
        return self.flags >> 1 & 3

    def values(self, identifier: int) -> tuple[int, ...]:
        return tuple(value for one, value in self.integers if one == identifier)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data


def _frame(kind: Kind, flags: int, body: bytes) -> bytes:
    return bytes([kind << 4 | flags]) + _varint(len(body)) + body


class _Reader:
    def __init__(self, data: bytes | bytearray) -> None:
        self.data = data
        self.position = 0

    @property
    def left(self) -> int:
        return len(self.data) - self.position

    def take(self, size: int) -> bytes:
        if size > self.left:
            raise ValueError("the packet ends too early")
        self.position += size
        return bytes(self.data[self.position - size : self.position])

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size))

    def sized(self) -> bytes:
        return self.take(self.integer(2))

    def varint(self) -> int:
        first = self.integer(1)
        return first if first < 0x80 else first & 0x7F | self.varint() << 7

    def integers(self) -> tuple[tuple[int, int], ...]:
        inner, found = _Reader(self.take(self.varint())), []
        while inner.left:
            identifier = inner.integer(1)
            if identifier == SUBSCRIPTION_ID:
                found.append((identifier, inner.varint()))
            elif identifier in _INTEGER_SIZES:
                found.append((identifier, inner.integer(_INTEGER_SIZES[identifier])))
            else:
                for _ in range(2 if identifier == USER_PROPERTY else 1):
                    inner.sized()
        return tuple(found)


class Codec(NamedTuple):
    """Encodes and decodes the packets of one protocol version."""

    is_v5: bool

    def _properties(self, integers: dict[int, int], rest: bytes = b"") -> bytes:
        encoded = b"".join(bytes([one]) + value.to_bytes(_INTEGER_SIZES[one]) for one, value in integers.items()) + rest
        return _varint(len(encoded)) + encoded if self.is_v5 else b""

    def connect(
        self,
        client_id: str,
        *,
        is_clean: bool,
        keep_alive_s: int,
        properties: dict[int, int],
        will: Content | None,
        will_delay_s: int,
    ) -> bytes:
        flags, payload = is_clean << 1, _sized(client_id.encode())
        if will is not None:
            flags |= 4 | will.qos << 3 | will.retain << 5
            payload += self._properties({WILL_DELAY: will_delay_s}) + _sized(will.topic) + _sized(will.payload)
        head = _sized(b"MQTT") + bytes([5 if self.is_v5 else 4, flags]) + keep_alive_s.to_bytes(2)
        return _frame(Kind.CONNECT, 0, head + self._properties(properties) + payload)

    def publish(self, content: Content, packet_id: int, *, is_repeat: bool) -> bytes:
        number = bytes([USER_PROPERTY]) + _sized(NUMBER_PROPERTY.encode()) + _sized(b"%d" % content.number)
        head = _sized(content.topic) + (packet_id.to_bytes(2) if content.qos else b"") + self._properties({}, number)
        return _frame(Kind.PUBLISH, is_repeat << 3 | content.qos << 1 | content.retain, head + content.payload)

    def acknowledgement(self, kind: Kind, packet_id: int) -> bytes:
        return _frame(kind, 2 if kind is Kind.PUBREL else 0, packet_id.to_bytes(2))

    def subscribe(self, packet_id: int, topic_filter: bytes, qos: int, identifier: int) -> bytes:
        properties = self._properties({}, bytes([SUBSCRIPTION_ID]) + _varint(identifier))
        return _frame(Kind.SUBSCRIBE, 2, packet_id.to_bytes(2) + properties + _sized(topic_filter) + bytes([qos]))

    def unsubscribe(self, packet_id: int, topic_filter: bytes) -> bytes:
        return _frame(Kind.UNSUBSCRIBE, 2, packet_id.to_bytes(2) + self._properties({}) + _sized(topic_filter))

    def ping(self) -> bytes:
        return _frame(Kind.PINGREQ, 0, b"")

    def disconnect(self, *, ends_session: bool) -> bytes:
        body = b"\0" + self._properties({SESSION_EXPIRY: 0}) if ends_session and self.is_v5 else b""
        return _frame(Kind.DISCONNECT, 0, body)

    def take(self, received: bytearray) -> Packet | None:
        """Remove the first packet from `received`, if it is complete.

        Raises:
            ValueError: it is malformed.
        """
        reader = _Reader(received)
        try:
            first, body = reader.integer(1), reader.take(reader.varint())
        except ValueError:
            return None
        del received[: reader.position]
        return self._decode(Kind(first >> 4), first & 15, _Reader(body))

    def _decode(self, kind: Kind, flags: int, body: _Reader) -> Packet:
        def integers() -> tuple[tuple[int, int], ...]:
            return body.integers() if self.is_v5 else ()

        def reason() -> int:
            return body.integer(1) if body.left else 0

        if kind is Kind.PUBLISH:
            topic, packet_id = body.sized(), body.integer(2) if flags & 6 else 0
            return Packet(kind, flags, packet_id, 0, integers(), topic, body.take(body.left))
        if kind is Kind.CONNACK:
            return Packet(kind, body.integer(1), 0, body.integer(1), integers() if body.left else ())
        if kind in (Kind.PINGRESP, Kind.DISCONNECT):
            return Packet(kind, reason=reason())
        packet_id = body.integer(2)
        if kind in (Kind.SUBACK, Kind.UNSUBACK):
            integers()
        return Packet(kind, flags, packet_id, reason())
