"""The MQTT codec: round trips, agreement with the mqtt5 package, and what it refuses."""

from __future__ import annotations

from typing import Any

import mqtt5
import pytest
from hypothesis import given, strategies as st

from chaos.fuzz.mqtt_rig import decode_all
from chaos.fuzz.targets.mqtt import packet_seeds, read_packet
from logcluster.core.mqtt.codec import packets as p, properties as types
from logcluster.core.mqtt.codec.fields import framed, locate
from logcluster.core.mqtt.codec.packets import V3, V5
from logcluster.core.mqtt.codec.properties import DEFINITIONS, WILL, Property
from logcluster.core.mqtt.messages import (
    DISALLOWED,
    USER_PROPERTIES_MAX,
    make_entry,
    read_record,
    record_headers,
)
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.requests import Subscription
from logcluster.protocols.mqtt.core.decoding import FILTERS_MAX, decode_ack, decode_publication, publication_of
from logcluster.protocols.mqtt.core.encoding import encode, encode_entry
from logcluster.record.varint import encode_varint

TEXTS = st.text(max_size=6).map(lambda text: DISALLOWED.sub("", text)) | st.just("mqtt.qos")
NAMES = TEXTS.map(lambda text: text.replace("#", "").replace("+", "") or "a")
TOPICS = NAMES.map(str.encode)
PAYLOADS = st.binary(max_size=8) | st.sampled_from((120, 16_375)).flatmap(lambda n: st.integers(n, n + 9)).map(bytes)
IDS = st.integers(1, 65_535)
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    types.FLAG.write: st.integers(0, 1),
    types.TWO_BYTES.write: IDS,
    types.FOUR_BYTES.write: st.integers(1, 2**32 - 1),
    types.IDENTIFIER.write: st.lists(st.integers(1, 2**28 - 1), min_size=1, max_size=1),
    types.PAIR.write: st.lists(st.tuples(TEXTS, TEXTS), min_size=1, max_size=3),
}


def properties_of(kind: int, version: int, *, without: tuple[int, ...] = ()) -> st.SearchStrategy[p.PropertyMap]:
    optional = {
        identifier: st.binary(max_size=4) if value is types.BINARY else VALUES.get(value.write, NAMES)
        for identifier, (value, kinds) in DEFINITIONS.items()
        if kind in kinds and identifier not in without and version == V5
    }
    # Authentication data needs a method.
    method = optional.pop(Property.AUTHENTICATION_METHOD, None)
    return st.fixed_dictionaries({} if method is None else {Property.AUTHENTICATION_METHOD: method}, optional=optional)


def reasons_of(kind: int, version: int) -> st.SearchStrategy[int]:
    return st.sampled_from(sorted(p.REASONS[kind] if version == V5 else p.V3_CODES.get(kind, (0,))))


def messages(version: int, without: tuple[int, ...] = ()) -> st.SearchStrategy[p.Publish]:
    properties = properties_of(p.PUBLISH, version, without=without)
    drawn = st.builds(p.Publish, TOPICS, PAYLOADS, st.integers(0, 2), IDS, st.booleans(), st.booleans(), properties)
    return drawn.map(lambda one: one if one.qos else one._replace(packet_id=0, dup=False))


def subscribes(version: int) -> st.SearchStrategy[p.Subscribe]:
    def identified(packet: p.Subscribe) -> p.Subscribe:
        (number,) = packet.properties.get(Property.SUBSCRIPTION_IDENTIFIER, (0,))
        return packet._replace(subscriptions=tuple(one._replace(identifier=number) for one in packet.subscriptions))

    options = (st.booleans(), st.booleans(), st.integers(0, 2)) if version == V5 else ()
    one = st.tuples(TOPICS, st.integers(0, 2), *options).map(lambda fields: Subscription(*fields))
    several = st.lists(one, min_size=1, max_size=3)
    return st.builds(p.Subscribe, IDS, several, properties_of(p.SUBSCRIBE, version)).map(identified)


def packets(version: int) -> st.SearchStrategy[Any]:
    def of(kind: int) -> st.SearchStrategy[p.PropertyMap]:
        return properties_of(kind, version)

    will = st.tuples(TOPICS, st.binary(max_size=4), st.integers(0, 2), st.booleans(), of(WILL)).map(
        lambda one: p.Publish(*one[:3], retain=one[3], properties=one[4])
    )
    user_name = st.none() | TEXTS if version == V5 else TEXTS
    password = st.none() | st.binary(max_size=4)
    filter_acks = (p.SUBACK, p.UNSUBACK) if version == V5 else (p.SUBACK,)
    notices = (p.DISCONNECT, p.AUTH) if version == V5 else (p.DISCONNECT,)
    return st.one_of(
        messages(version),
        subscribes(version),
        st.builds(
            p.Connect,
            TEXTS,
            st.booleans(),
            IDS,
            user_name,
            password,
            st.none() | will,
            of(p.CONNECT),
            st.just(False) if version == V5 else st.booleans(),
        ),
        st.builds(p.ConnAck, st.just(False), reasons_of(p.CONNACK, version), of(p.CONNACK)),
        st.builds(p.Unsubscribe, IDS, st.tuples(TOPICS, TOPICS), of(p.UNSUBSCRIBE)),
        st.sampled_from((p.Notice(p.PINGREQ), p.Notice(p.PINGRESP), p.ConnAck(True))),
        *(st.builds(p.Ack, st.just(kind), IDS, reasons_of(kind, version), of(kind)) for kind in range(4, 8)),
        *(st.builds(p.Notice, st.just(kind), reasons_of(kind, version), of(kind)) for kind in notices),
        *(
            st.builds(p.FilterAck, st.just(kind), IDS, st.tuples(reasons_of(kind, version)), of(kind))
            for kind in filter_acks
        ),
    )


PACKETS = {version: packets(version) for version in (V3, V5)}
VERSIONED = st.one_of(st.tuples(st.just(version), drawn) for version, drawn in PACKETS.items())


@given(VERSIONED)
def test_every_packet_survives_encoding_and_no_prefix_looks_complete(drawn: tuple[int, Any]) -> None:
    version, packet = drawn
    data = encode(packet, version)
    assert decode_all(data * 2, version) == [packet] * 2
    for size in range(min(len(data), 6)):
        assert size < locate(data[:size], 0)[1] <= len(data)
    if isinstance(packet, p.Ack):
        assert decode_ack(data[0], data, *locate(data, 0), version) == (packet.packet_id, packet.reason)


@given(VERSIONED, st.lists(st.tuples(st.integers(0, 40), st.integers(0, 255)), max_size=2))
def test_a_damaged_packet_is_refused_or_decoded_alike_by_both_paths(
    drawn: tuple[int, Any], changes: list[tuple[int, int]]
) -> None:
    data = bytearray(encode(drawn[1], drawn[0]))
    for position, byte in changes:
        data[position % len(data)] = byte
    read_packet(bytes((drawn[0] == V5,)) + data)


def test_the_seeds_of_the_packet_fuzzer_pass() -> None:
    for seed in packet_seeds():
        read_packet(seed)


@given(PACKETS[V5])
def test_mqtt5_reads_what_we_write_and_we_read_what_it_writes(packet: Any) -> None:
    if isinstance(packet, p.Notice) and packet.reason == 0x8C:  # an erratum of the specification, which mqtt5 lacks
        return
    data = encode(packet, V5)
    theirs, size = mqtt5.read(memoryview(data))
    (back,) = decode_all(theirs.write(), V5)
    assert size == len(data)
    assert mqtt5.read(memoryview(encode(back, V5)))[0] == theirs
    assert _plain(back) == _plain(packet)


def _plain(packet: Any) -> Any:
    """Leave out the properties that may have their default value, as mqtt5 does."""
    kept = {key: value for key, value in packet.properties.items() if value not in (0, 1, 65_535)}
    if isinstance(packet, p.Connect) and packet.will is not None:
        packet = packet._replace(will=_plain(packet.will))
    return packet._replace(properties=kept)


@given(messages(V5, (Property.TOPIC_ALIAS, Property.SUBSCRIPTION_IDENTIFIER)), st.lists(IDS, max_size=2), IDS)
def test_a_message_reaches_subscribers_of_both_versions_unchanged(
    sent: p.Publish, identifiers: list[int], timestamp_ms: int
) -> None:
    data = encode(sent, V5)
    publication, packet_id, _ = decode_publication(data[0], data, *locate(data, 0), V5)
    assert (publication, packet_id) == (publication_of(sent), sent.packet_id)
    stored = read_record(sent.topic, sent.payload, record_headers(publication, b"id"), timestamp_ms)
    assert (stored.qos, stored.retain, stored.client_id) == (sent.qos, sent.retain, b"id")
    entry = make_entry(stored.body, sent.qos, retain=sent.retain, subscription_ids=identifiers)
    expected = {**sent.properties, **({Property.SUBSCRIPTION_IDENTIFIER: identifiers} if identifiers else {})}
    if Property.MESSAGE_EXPIRY in expected:
        expected[Property.MESSAGE_EXPIRY] -= 1
    for version, properties in ((V3, {}), (V5, expected)):
        delivered = encode_entry(entry, packet_id, sent.dup, version, timestamp_ms + 1_000)
        assert decode_all(delivered, version) == [sent._replace(properties=properties)]


def publish(properties: bytes, topic: bytes = b"a") -> bytes:
    return framed(0x30, len(topic).to_bytes(2) + topic + encode_varint(len(properties)) + properties)


def connect(flags: int, level: int = V5, properties: bytes = b"\0", rest: bytes = b"") -> bytes:
    return framed(0x10, b"\0\4MQTT" + bytes((level, flags, 0, 0)) + properties + b"\0\0" + rest)


REFUSED = {
    "five length bytes": (V5, b"\x30\xff\xff\xff\xff\x01", 0x81),
    "QoS 3": (V3, b"\x36\x05\0\1a\0\1", 0x81),
    "DUP with QoS 0": (V3, b"\x38\x03\0\1a", 0x81),
    "packet ID 0": (V3, b"\x32\x05\0\1a\0\0", 0x82),
    "no packet ID": (V3, b"\x32\x04\0\1a\1", 0x81),
    "topic beyond the packet": (V3, b"\x30\x03\0\2a", 0x81),
    "no property length": (V5, b"\x30\x03\0\1a", 0x81),
    "empty topic": (V5, publish(b"", b""), 0x82),
    "wildcard": (V5, publish(b"", b"a/+"), 0x90),
    "NUL": (V5, publish(b"", b"a\0"), 0x81),
    "line feed": (V5, publish(b"", b"a\n"), 0x81),
    "noncharacter": (V5, publish(b"", "\U0001ffff".encode()), 0x81),
    "surrogate": (V5, publish(b"", b"\xed\xa0\x80"), 0x81),
    "overlong UTF-8": (V5, publish(b"", b"\xc0\xaf"), 0x81),
    "overlong integer": (V5, b"\x30\x05\0\1a\x80\0", 0x81),
    "unknown property": (V5, publish(b"\x7f\0"), 0x81),
    "foreign property": (V5, publish(b"\x11\0\0\0\0"), 0x81),
    "cut property": (V5, publish(b"\x02\0\0"), 0x81),
    "repeated property": (V5, publish(b"\x01\0\x01\0"), 0x82),
    "format 2": (V5, publish(b"\x01\x02"), 0x82),
    "alias 0": (V5, publish(b"\x23\0\0"), 0x94),
    "response wildcard": (V5, publish(b"\x08\0\1#"), 0x82),
    "identifier from a client": (V5, publish(b"\x0b\x01"), 0x82),
    "many user properties": (V5, publish(b"\x26\0\0\0\0" * (USER_PROPERTIES_MAX + 1)), 0x97),
    "will QoS without a will": (V5, connect(0x08), 0x81),
    "will retain without a will": (V5, connect(0x20), 0x81),
    "will QoS 3": (V5, connect(0x1C, rest=b"\0\0\1a\0\0"), 0x81),
    "empty will topic": (V5, connect(0x04, rest=b"\0\0\0\0\0"), 0x90),
    "password alone": (V3, connect(0x40, V3, b"", b"\0\0"), 0x81),
    "missing user name": (V5, connect(0x80), 0x81),
    "unannounced user name": (V5, connect(0, rest=b"\0\1a"), 0x81),
    "receive maximum 0": (V5, connect(0, properties=b"\3\x21\0\0"), 0x82),
    "data without a method": (V5, connect(0, properties=b"\3\x16\0\0"), 0x82),
    "PUBACK flags": (V3, b"\x42\2\0\1", 0x81),
    "PUBREL flags": (V3, b"\x60\2\0\1", 0x81),
    "ack of ID 0": (V3, b"\x40\2\0\0", 0x82),
    "long ack": (V3, b"\x40\3\0\1\0", 0x81),
    "foreign reason": (V5, b"\x40\3\0\1\x92", 0x82),
    "SUBSCRIBE flags": (V3, b"\x80\6\0\1\0\1a\0", 0x81),
    "no filter": (V3, b"\x82\2\0\1", 0x82),
    "options in 3.1.1": (V3, b"\x82\6\0\1\0\1a\4", 0x81),
    "subscription QoS 3": (V3, b"\x82\6\0\1\0\1a\3", 0x82),
    "retain handling 3": (V5, b"\x82\7\0\1\0\0\1a\x30", 0x82),
    "identifier 0": (V5, b"\x82\x09\0\1\2\x0b\0\0\1a\0", 0x82),
    "two identifiers": (V5, b"\x82\x0b\0\1\4\x0b\1\x0b\2\0\1a\0", 0x82),
    "shared and no local": (V5, encode(p.Subscribe(1, (Subscription(b"$share/g/a", 0, True),)), V5), 0x82),
    "many filters": (V3, encode(p.Unsubscribe(1, (b"a",) * (FILTERS_MAX + 1)), V3), 0x97),
    "AUTH in 3.1.1": (V3, b"\xf0\0", 0x81),
    "long DISCONNECT": (V3, b"\xe0\1\0", 0x81),
}


def read_as_the_listener(data: bytes, version: int) -> object:
    if p.PUBLISH <= data[0] >> 4 <= p.PUBCOMP:
        read = decode_publication if data[0] >> 4 == p.PUBLISH else decode_ack
        return read(data[0], data + b"\0" * 9, *locate(data, 0), version)
    return decode_all(data, version)


@pytest.mark.parametrize("name", REFUSED)
def test_a_packet_that_breaks_a_rule_is_refused_with_its_reason(name: str) -> None:
    version, data, reason = REFUSED[name]
    with pytest.raises(MqttError) as raised:
        read_as_the_listener(data, version)
    assert raised.value.reason == reason
