"""MQTT: single packets, and whole connections over TCP and WebSocket."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from chaos.fuzz.mqtt_rig import FORBIDDEN, decode_all, mqtt_rig
from chaos.fuzz.target import CHUNK_SIZES_BYTES, Target, in_loop
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.messages import make_entry, read_record, record_headers
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import Subscription
from logcluster.protocols.mqtt.core.decoding import decode, decode_publication, protocol_version, publication_of
from logcluster.protocols.mqtt.core.encoding import encode, encode_entry

UPGRADE: Final = (
    b"GET /mqtt HTTP/1.1\r\nHost: broker:1883\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
)
BYTEWISE_BYTES_MAX: Final = 2_048
MESSAGE_PROPERTIES: Final[p.PropertyMap] = {
    Property.PAYLOAD_FORMAT: 1,
    Property.MESSAGE_EXPIRY: 60,
    Property.CONTENT_TYPE: "text/plain",
    Property.RESPONSE_TOPIC: "replies",
    Property.CORRELATION_DATA: b"\xff",
    Property.USER_PROPERTY: [("a", "b"), ("mqtt.qos", "ü")],
}
TALK: Final[tuple[p.Packet, ...]] = (
    p.Connect("id", False, 60, "ann", b"secret", p.Publish(b"gone", b"!", 1), {Property.SESSION_EXPIRY: 9}),
    p.Subscribe(1, (Subscription(b"a/#", 1), Subscription(b"#/a", 2)), {Property.SUBSCRIPTION_IDENTIFIER: [300]}),
    p.Publish(b"a/b", b"one", 1, 2, properties={**MESSAGE_PROPERTIES, Property.TOPIC_ALIAS: 1}),
    p.Publish(b"a", b"two", 2, 3, retain=True),
    p.Ack(p.PUBREL, 3),
    p.Publish(FORBIDDEN, b"three"),
    p.Ack(p.PUBACK, 1),
    p.Ack(p.PUBREC, 2, 0x10, {Property.REASON_STRING: "why"}),
    p.Ack(p.PUBCOMP, 2),
    p.Notice(p.PINGREQ),
    p.Unsubscribe(4, (b"a/#",)),
    p.Notice(p.DISCONNECT, Reason.DISCONNECT_WITH_WILL, {Property.SESSION_EXPIRY: 1}),
)


def client_frame(payload: bytes, first: int = 0x82) -> bytes:
    """Return a WebSocket frame with a mask of zeros. By default it is a whole binary message."""
    size = bytes((0x80 | len(payload),)) if len(payload) < 126 else b"\xfe" + len(payload).to_bytes(2)
    return bytes((first,)) + size + bytes(4) + payload


def _unless_refused[Result](work: Callable[[], Result]) -> Result | None:
    try:
        return work()
    except MqttError:
        return None


def read_packet(data: bytes) -> None:
    """The first byte chooses the version. What is accepted survives encoding, and a message can be delivered."""
    if len(data) < 3:
        return
    version, first = (p.V3, p.V5)[data[0] & 1], data[1]
    bounds = _unless_refused(lambda: locate(data, 1))
    if bounds is None or bounds[1] > len(data):
        return
    packet = _unless_refused(lambda: decode(first, data, *bounds, version))
    if packet is not None:
        own_version = protocol_version(data, *bounds) if isinstance(packet, p.Connect) else version
        assert decode_all(encode(packet, own_version), own_version) == [packet]
    if first >> 4 != p.PUBLISH:
        return
    fast = _unless_refused(lambda: decode_publication(first, data, *bounds, version))
    if not isinstance(packet, p.Publish) or Property.SUBSCRIPTION_IDENTIFIER in packet.properties:
        assert fast is None, "the fast path accepts what the general one refuses"
        return
    message = publication_of(packet)
    assert fast == (message, packet.packet_id, packet.properties.get(Property.TOPIC_ALIAS, 0))
    body = read_record(message.topic or b"alias", message.payload, record_headers(message, b"id"), 0).body
    entry = make_entry(body, message.qos, retain=message.retain)
    (delivered,) = decode_all(encode_entry(entry, 1, False, p.V5, 0), p.V5)
    assert publication_of(delivered)[1:] == message[1:]


def packet_seeds() -> Iterator[bytes]:
    """Packets of every type, in both versions."""
    responses = (p.ConnAck(True), p.FilterAck(p.SUBACK, 1, (1, 0x80)), p.FilterAck(p.UNSUBACK, 1, (0,)))
    for number, version in enumerate((p.V3, p.V5)):
        for packet in (*TALK, *responses, p.Notice(p.PINGRESP), p.Notice(p.AUTH, 0x18)):
            yield bytes((number,)) + encode(packet, version)


async def _converse(options: int, data: bytes) -> None:
    async with mqtt_rig(packet_bytes_max=65_536, receive_max=2) as rig:
        if len(data) <= BYTEWISE_BYTES_MAX:
            rig.chunk_bytes = CHUNK_SIZES_BYTES[options % len(CHUNK_SIZES_BYTES)]
        error = (None, None, MqttError(Reason.QUOTA_EXCEEDED, "full"), MqttError(Reason.SERVER_UNAVAILABLE, "away"))
        wire = rig.wire()
        wire.put(data, then_eof=True)
        await rig.settle()
        while rig.sessions.outcomes:
            rig.sessions.finish(error=error[options >> 3 & 3])
            await rig.settle()
        assert wire.is_closed, "the connection outlives its client"
        assert not list(rig.listener), "the connection keeps its place"
        if not data.startswith(b"G") and wire.output:
            responses = decode_all(bytes(wire.output), wire.connection._terms.version)
            assert isinstance(responses[0], p.ConnAck), "the first response is not CONNACK"


def converse(data: bytes) -> None:
    """The first byte says how the rest is split, and whether messages are stored. Then the client leaves."""
    if data:
        in_loop(_converse(data[0], data[1:]))


def connection_seeds() -> Iterator[bytes]:
    """A conversation in each version, also over WebSocket, and with refusals."""
    for version in (p.V3, p.V5):
        packets = [encode(packet, version) for packet in TALK]
        for options in (2, 7, 0x17, 0x1F):
            yield bytes((options,)) + b"".join(packets)
        yield b"\x03" + UPGRADE + client_frame(b"", 0x89) + b"".join(map(client_frame, packets))


TARGETS: Final = (
    Target("mqtt-packets", "an MQTT packet, and the way of a message to a subscriber", read_packet, packet_seeds),
    Target("mqtt-connection", "everything that an MQTT client sends on a connection", converse, connection_seeds),
)
