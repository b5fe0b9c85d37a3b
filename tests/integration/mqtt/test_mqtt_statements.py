"""The numbered statements of the MQTT 5.0 specification, with the two parties on different brokers.

A test is named after its statements: `test_3_1_2_4` checks [MQTT-3.1.2-4]. Where MQTT 3.1.1 has the same rule, under
whatever number, it runs with both versions. The long form also runs against mosquitto, to check the tests themselves.
That nothing arrives is shown by a later message on the same topic, which must be the next to arrive.
"""

from __future__ import annotations

import socket
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any
from urllib.parse import urlsplit

import pytest

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.packets import V3, V5
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.requests import SEND_IF_NEW, SEND_NEVER, Subscription
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.testing import InProcessCluster
from tests.support.mosquitto import mosquitto
from tests.support.mqtt_socket import MqttSocket, mqtt_socket

pytestmark = pytest.mark.small

PING, PONG = p.Notice(p.PINGREQ), p.Notice(p.PINGRESP)
MOSQUITTO_DIFFERS = {
    "3_1_0_2_second_connect": "it closes the connection without publishing the will",
    "3_3_1_2_dup_with_qos_0": "it accepts the packet",
    "3_3_2_14_response_wildcard": "it accepts the packet",
    "3_3_4_6_identifier": "it accepts the packet",
    "3_8_3_4_shared_no_local": "it accepts the packet",
    "a_bad_filter_gets_its_code": "it disconnects with 0x81, and accepts any share name",
    "closes_the_old_connection[mosquitto-v5]": "it sends no DISCONNECT",
    "due_when_the_session_ends": "a clean start does not publish the delayed will of the old session",
    "pubrel_is_completed[mosquitto-v5]": "it answers with 0x00",
    "test_3_3_4_9_": "it exceeds the client's receive maximum",
    "test_3_1_2_24_": "with a receive maximum of 1, the message after a skipped one does not arrive",
    "gets_no_retained_message": "it sends retained messages",
}
"""By a part of the test's name. Seen with mosquitto 2.0.11; docs/reference/mqtt-compatibility.md lists them too."""

both_versions = pytest.mark.parametrize("version", [V3, V5], ids=["v3", "v5"])


@pytest.fixture(scope="module", params=["logcluster", pytest.param("mosquitto", marks=pytest.mark.long)])
def ports(request: pytest.FixtureRequest) -> Iterator[list[int]]:
    if request.param == "logcluster":
        with InProcessCluster(mqtt=True) as cluster:
            yield [urlsplit(url).port or 0 for url in cluster.mqtt_urls]
        return
    with mosquitto() as port:
        yield [port]


class Scene:
    """Opens each connection at the next broker. `name` and `topic` belong to one test."""

    def __init__(self, ports: list[int], stack: ExitStack) -> None:
        self.name = uuid.uuid4().hex[:12]
        self.topic = self.name.encode()
        self._ports, self._stack, self._count = ports, stack, 0

    def socket(self, version: int = V5) -> MqttSocket:
        self._count += 1
        return self._stack.enter_context(mqtt_socket(self._ports[self._count % len(self._ports)], version))

    def client(self, version: int = V5, **fields: Any) -> MqttSocket:
        return self.socket(version).connect(**fields)

    def device(self, version: int = V5, expiry_s: int = 600, **fields: Any) -> MqttSocket:
        """Connect to the test's persistent session."""
        properties = {Property.SESSION_EXPIRY: expiry_s, **fields.pop("properties", {})}
        return self.client(version, client_id=self.name, clean_start=False, properties=properties, **fields)

    def subscriber(self, version: int = V5, qos: int = 1, **options: Any) -> MqttSocket:
        client = self.client(version)
        assert client.subscribe(self.topic, qos, **options) == qos
        return client

    def publish(self, *payloads: bytes, topic: bytes = b"", qos: int = 1, **fields: Any) -> None:
        publisher = self.client()
        for payload in payloads:
            publisher.publish(topic or self.topic, payload, qos, **fields)
        publisher.disconnect()

    def rest_of(self, subscriber: MqttSocket, topic: bytes = b"") -> list[p.Publish]:
        """Return the messages that precede one that is published now."""
        self.publish(b"end", topic=topic)
        return list(iter(lambda: None if (one := subscriber.message()).payload == b"end" else one, None))


@pytest.fixture
def scene(request: pytest.FixtureRequest, ports: list[int]) -> Iterator[Scene]:
    for part, reason in MOSQUITTO_DIFFERS.items():
        if "[mosquitto" in request.node.name and part in request.node.name:
            pytest.xfail(reason)
    with ExitStack() as stack:
        yield Scene(ports, stack)


def payloads(messages: list[p.Publish]) -> list[bytes]:
    return [message.payload for message in messages]


# Bad input

VIOLATIONS = {
    "1_5_4_1_surrogate": b"\x30\x06\0\3\xed\xa0\x80\0",
    "1_5_4_2_nul": b"\x30\x05\0\2a\0\0",
    "1_5_5_1_five_length_bytes": b"\x30\xff\xff\xff\xff\x7f",
    "2_2_1_3_packet_id_0": p.Publish(b"a", b"", 1, 0),
    "3_1_0_2_second_connect": p.Connect("again"),
    "3_3_1_2_dup_with_qos_0": p.Publish(b"a", dup=True),
    "3_3_1_4_qos_3": p.Publish(b"a", b"", 3, 1),
    "3_3_2_2_wildcard": p.Publish(b"a/#"),
    "3_6_1_1_pubrel_flags": b"\x60\2\0\1",
    "3_8_1_1_subscribe_flags": b"\x80\7\0\1\0\0\1a\0",
    "3_8_3_2_no_filter": p.Subscribe(1, ()),
    "3_8_3_5_reserved_options": p.Subscribe(1, (Subscription(b"a", 0x40),)),
    "3_10_3_2_no_filter": p.Unsubscribe(1, ()),
    "3_14_1_1_disconnect_flags": b"\xe1\0",
    "4_7_3_1_empty_topic": p.Publish(b""),
}
VIOLATIONS_OF_5 = {
    "3_3_2_8_alias_0": p.Publish(b"a", properties={Property.TOPIC_ALIAS: 0}),
    "3_3_2_9_alias_too_high": p.Publish(b"a", properties={Property.TOPIC_ALIAS: 65_535}),
    "3_3_2_14_response_wildcard": p.Publish(b"a", properties={Property.RESPONSE_TOPIC: "#"}),
    "3_3_4_6_identifier": p.Publish(b"a", properties={Property.SUBSCRIPTION_IDENTIFIER: [1]}),
    "3_8_3_4_shared_no_local": p.Subscribe(1, (Subscription(b"$share/g/a", 0, no_local=True),)),
}


@pytest.mark.parametrize(
    ("version", "name"),
    [(V3, name) for name in VIOLATIONS] + [(V5, name) for name in VIOLATIONS | VIOLATIONS_OF_5],
)
def test_4_13_1_1_closes(scene: Scene, version: int, name: str) -> None:
    watcher = scene.subscriber()
    client = scene.client(version, will=p.Publish(scene.topic, b"will"))
    client.send((VIOLATIONS | VIOLATIONS_OF_5)[name], PING)
    assert all(packet[0] == p.DISCONNECT and packet.reason >= p.FAILURE for packet in client.rest())
    assert watcher.message().payload == b"will"


@both_versions
def test_3_1_0_1_and_3_1_4_6_nothing_counts_without_an_accepted_connect(scene: Scene, version: int) -> None:
    watcher, connect = scene.subscriber(), encode(p.Connect(scene.name), version)
    for first in (b"", connect[:9] + b"\3" + connect[10:], connect[:8] + b"\x09" + connect[9:]):
        client = scene.socket(version)
        client.send(first, p.Publish(scene.topic, b"early"), connect)
        with suppress(ConnectionResetError):
            while client.socket.recv(100):
                pass
    assert not scene.rest_of(watcher)


def test_4_12_0_1_an_unknown_authentication_method_is_refused(scene: Scene) -> None:
    assert scene.socket().call(p.Connect(properties={Property.AUTHENTICATION_METHOD: "x"})).reason == 0x8C


@pytest.mark.parametrize("text", [b"a/#/b", b"a+", b"", b"$share//a", b"$share/g", b"$share/+/a"])
def test_4_7_1_and_4_8_2_a_bad_filter_gets_its_code(scene: Scene, text: bytes) -> None:
    assert scene.client().subscribe(text) == 0x8F


# Sessions


@both_versions
def test_3_1_2_4_to_6_and_4_5_0_1_a_session_is_resumed_until_a_clean_start(scene: Scene, version: int) -> None:
    device = scene.device(version)
    assert (device.connack.is_present, device.subscribe(scene.topic, 1)) == (False, 1)
    device.disconnect()
    scene.publish(b"1", b"2")
    device = scene.device(version)
    assert (device.connack.is_present, payloads(scene.rest_of(device))) == (True, [b"1", b"2"])
    device.disconnect()
    scene.publish(b"3")
    device = scene.client(version, client_id=scene.name)
    scene.publish(b"4")
    assert (device.connack.is_present, device.subscribe(scene.topic, 1), scene.rest_of(device)) == (False, 1, [])
    device.disconnect()
    assert not scene.device(version).connack.is_present


def test_3_1_2_23_disconnect_may_end_the_session(scene: Scene) -> None:
    scene.device().disconnect(0, {Property.SESSION_EXPIRY: 0})
    assert not scene.device().connack.is_present


@pytest.mark.long
def test_4_1_0_2_a_session_expires(scene: Scene) -> None:
    scene.device(expiry_s=1).disconnect()
    time.sleep(4)
    assert not scene.device().connack.is_present


def test_3_1_3_6_and_3_2_2_16_an_empty_id_gets_a_session_of_its_own(scene: Scene) -> None:
    first, second = (scene.client(properties={Property.SESSION_EXPIRY: 60}) for _ in range(2))
    ids = [client.connack.properties[Property.ASSIGNED_CLIENT_IDENTIFIER] for client in (first, second)]
    assert ids[0] != ids[1]
    first.disconnect()
    assert scene.client(client_id=ids[0], clean_start=False).connack.is_present
    assert scene.socket(V3).call(p.Connect("", clean_start=False)).reason == 2


@both_versions
def test_3_1_4_3_a_takeover_closes_the_old_connection(scene: Scene, version: int) -> None:
    old = scene.device(version)
    old.subscribe(scene.topic, 1)
    new = scene.device(version)
    assert [packet[:2] for packet in old.rest()] == ([(p.DISCONNECT, 0x8E)] if version == V5 else [])
    assert not scene.rest_of(new)


@both_versions
def test_3_1_4_packets_may_follow_connect_at_once(scene: Scene, version: int) -> None:
    watcher, client = scene.subscriber(), scene.socket(version)
    client.send(p.Connect(), p.Publish(scene.topic, b"once"), p.Notice(p.DISCONNECT))
    client.socket.shutdown(socket.SHUT_WR)
    assert watcher.message().payload == b"once"


# Wills


@both_versions
def test_3_1_2_8_and_15_a_lost_connection_publishes_its_will(scene: Scene, version: int) -> None:
    watcher = scene.subscriber()
    scene.client(version, will=p.Publish(scene.topic, b"will", 1, retain=True)).socket.close()
    assert watcher.message()[1:3] == (b"will", 1)
    assert [(one.payload, one.retain) for one in scene.rest_of(scene.subscriber())] == [(b"will", True)]


def test_3_14_4_3_and_3_1_3_10_only_a_normal_disconnect_discards_the_will(scene: Scene) -> None:
    watcher, properties = scene.subscriber(), {Property.USER_PROPERTY: [("b", "1"), ("a", "2")]}
    for version, reason in ((V3, 0), (V5, 0), (V5, 4)):
        will = p.Publish(scene.topic, b"%d" % reason, 1, properties=properties)
        scene.client(version, client_id=scene.name, will=will).disconnect(reason)
    will = watcher.message()
    assert (will.payload, will.properties, scene.rest_of(watcher)) == (b"4", properties, [])


def test_3_1_3_9_a_delayed_will_is_cancelled_by_a_reconnect_and_due_when_the_session_ends(scene: Scene) -> None:
    watcher = scene.subscriber()
    for payload in (b"cancelled", b"due"):
        device = scene.device(will=p.Publish(scene.topic, payload, 1, properties={Property.WILL_DELAY: 300}))
        device.disconnect(4)
    assert not scene.rest_of(watcher)
    scene.client(client_id=scene.name)
    assert watcher.message().payload == b"due"


@pytest.mark.long
def test_3_1_2_22_silence_closes_the_connection_and_the_will_follows_its_delay(scene: Scene) -> None:
    watcher, began_s = scene.subscriber(), time.monotonic()
    scene.device(keep_alive_s=1, will=p.Publish(scene.topic, b"will", properties={Property.WILL_DELAY: 1})).rest()
    assert watcher.message().payload == b"will"
    assert time.monotonic() - began_s >= 2.5


# Publishing


@both_versions
def test_3_8_4_8_a_message_has_the_lower_qos_and_3_3_1_3_no_dup_flag(scene: Scene, version: int) -> None:
    subscribers, publisher = [scene.subscriber(version, qos) for qos in range(3)], scene.client(version)
    for qos in range(3):
        publisher.publish(scene.topic, b"x", qos, dup=qos == 1)
        received = [subscriber.message() for subscriber in subscribers]
        assert [(one.qos, one.dup) for one in received] == [(min(qos, granted), False) for granted in range(3)]


@both_versions
def test_4_6_0_5_messages_and_their_acks_keep_their_order(scene: Scene, version: int) -> None:
    subscriber, publisher, numbers = scene.subscriber(version), scene.client(version), range(1, 20)
    topics = [scene.topic if number % 2 else scene.topic + b"/%d" % number for number in numbers]
    publisher.send(*(p.Publish(topics[number - 1], b"%d" % number, 1, number) for number in numbers))
    assert [publisher.receive().packet_id for _ in numbers] == list(numbers)
    assert payloads(scene.rest_of(subscriber)) == [b"%d" % number for number in numbers[::2]]


@both_versions
def test_4_3_3_10_and_12_a_qos_2_message_counts_once_until_it_is_released(scene: Scene, version: int) -> None:
    watcher, first = scene.subscriber(), p.Publish(scene.topic, b"1", 2, 7)
    device = scene.device(version)
    assert device.call(first)[:3] == (p.PUBREC, 7, 0)
    device.socket.close()
    device = scene.device(version)
    assert device.call(first._replace(dup=True))[:3] == (p.PUBREC, 7, 0)
    assert device.call(p.Ack(p.PUBREL, 7))[:3] == (p.PUBCOMP, 7, 0)
    assert device.call(first._replace(payload=b"2"))[:3] == (p.PUBREC, 7, 0)
    assert device.call(p.Ack(p.PUBREL, 7))[:3] == (p.PUBCOMP, 7, 0)
    assert payloads(scene.rest_of(watcher)) == [b"1", b"2"]


@both_versions
def test_4_3_3_11_an_unknown_pubrel_is_completed(scene: Scene, version: int) -> None:
    assert scene.client(version).call(p.Ack(p.PUBREL, 9))[:3] == (p.PUBCOMP, 9, 0x92 if version == V5 else 0)


@both_versions
def test_4_4_0_1_and_3_3_1_1_unacknowledged_packets_are_resent_on_reconnect(scene: Scene, version: int) -> None:
    device = scene.device(version)
    device.subscribe(scene.topic, 2)
    scene.publish(b"1", b"2", qos=2)
    scene.publish(b"3")
    released, *sent = (device.receive() for _ in range(3))
    assert device.call(p.Ack(p.PUBREC, released.packet_id))[:2] == (p.PUBREL, released.packet_id)
    device.socket.close()
    device = scene.device(version)
    assert device.receive()[:2] == (p.PUBREL, released.packet_id)
    assert [device.receive() for _ in sent] == [one._replace(dup=True) for one in sent]


def test_4_4_0_2_a_refused_message_is_not_resent(scene: Scene) -> None:
    device = scene.device()
    device.subscribe(scene.topic, 2)
    scene.publish(b"1", qos=2)
    scene.publish(b"2")
    device.send(*(p.Ack(kind, device.receive().packet_id, 0x80) for kind in (p.PUBREC, p.PUBACK)))
    assert not device.disconnect()
    assert not scene.rest_of(scene.device())


def test_3_3_4_9_the_receive_maximum_holds_messages_but_not_pings(scene: Scene) -> None:
    client, witness = scene.client(properties={Property.RECEIVE_MAXIMUM: 2}), scene.subscriber()
    client.subscribe(scene.topic, 1)
    scene.publish(b"1", b"2", b"3", b"4")
    scene.rest_of(witness)
    first, _ = client.receive(), client.receive()
    assert client.call(PING) == PONG
    assert client.call(p.Ack(p.PUBACK, first.packet_id)).payload == b"3"
    assert client.call(PING) == PONG


def test_3_1_2_24_and_25_a_message_above_the_clients_maximum_is_skipped(scene: Scene) -> None:
    client = scene.client(properties={Property.MAXIMUM_PACKET_SIZE: 100, Property.RECEIVE_MAXIMUM: 1})
    client.subscribe(scene.topic, 1)
    scene.publish(bytes(100), b"small")
    assert payloads(scene.rest_of(client)) == [b"small"]


def test_3_3_2_4_to_20_properties_are_passed_on_and_1_5_4_3_a_bom_is_kept(scene: Scene) -> None:
    properties = {
        Property.PAYLOAD_FORMAT: 1,
        Property.CONTENT_TYPE: "\ufefftext/plain",
        Property.RESPONSE_TOPIC: "replies/ü",
        Property.CORRELATION_DATA: b"\0\xff",
        Property.USER_PROPERTY: [("b", "1"), ("a", ""), ("b", "1"), ("mqtt.retain", "1")],
    }
    new, old = scene.subscriber(), scene.subscriber(V3)
    scene.publish(b"text", properties=properties)
    assert (new.message().properties, old.message().payload) == (properties, b"text")


def test_3_3_2_7_and_12_aliases_last_for_one_connection(scene: Scene) -> None:
    subscriber, device = scene.subscriber(), scene.device()
    alias = {Property.TOPIC_ALIAS: device.connack.properties[Property.TOPIC_ALIAS_MAXIMUM]}
    for topic in (scene.topic, b""):
        device.publish(topic, b"x", properties=alias)
    assert [(one.topic, one.properties) for one in scene.rest_of(subscriber)] == [(scene.topic, {})] * 2
    assert scene.device().call(p.Publish(b"", properties=alias))[:2] == (p.DISCONNECT, 0x82)


@pytest.mark.long
def test_3_3_2_5_and_6_waiting_and_retained_messages_expire(scene: Scene) -> None:
    device = scene.device()
    device.subscribe(scene.topic, 1)
    device.disconnect()
    scene.publish(b"brief", retain=True, properties={Property.MESSAGE_EXPIRY: 1})
    scene.publish(b"lasting", properties={Property.MESSAGE_EXPIRY: 600})
    time.sleep(3)
    (lasting,) = scene.rest_of(scene.device())
    assert 0 < lasting.properties[Property.MESSAGE_EXPIRY] <= 598
    assert not scene.rest_of(scene.subscriber())


# Retained messages


@both_versions
def test_3_3_1_5_to_8_the_last_retained_message_is_kept_until_an_empty_one(scene: Scene, version: int) -> None:
    live = scene.subscriber(version)
    scene.publish(b"old", b"new", retain=True)
    scene.publish(b"passing")
    assert [(one.payload, one.retain) for one in scene.rest_of(scene.subscriber(version))] == [(b"new", True)]
    scene.publish(b"", retain=True)
    seen = [live.message() for _ in range(5)]
    assert (payloads(seen), {one.retain for one in seen}) == ([b"old", b"new", b"passing", b"end", b""], {False})
    assert not scene.rest_of(scene.subscriber(version))


def test_3_3_1_9_to_11_and_3_8_4_4_retain_handling(scene: Scene) -> None:
    scene.publish(b"kept", retain=True)
    for handling, counts in ((0, [1, 1]), (SEND_IF_NEW, [1, 0]), (SEND_NEVER, [0, 0])):
        client = scene.client()
        for count in counts:
            client.subscribe(scene.topic, 1, retain_handling=handling)
            assert len(scene.rest_of(client)) == count


def test_3_3_1_12_and_13_retain_as_published(scene: Scene) -> None:
    subscribers = [scene.subscriber(retain_as_published=keeps) for keeps in (False, True)]
    scene.publish(b"x", retain=True)
    assert [subscriber.message().retain for subscriber in subscribers] == [False, True]


# Subscriptions


@both_versions
@pytest.mark.parametrize(
    ("topic_filter", "matching", "others"),
    [
        (b"T/a/#", [b"T/a", b"T/a/", b"T/a/b/c"], [b"T/ab", b"T/A", b"T"]),
        (b"T/+", [b"T/", b"T/a b"], [b"T", b"T/a/", b"/T/a"]),
        (b"+/+/T", [b"//T", b"a/$/T"], [b"$a/b/T", b"/T"]),
        (b"$T/#", [b"$T/a"], [b"T/a"]),
    ],
    ids=["hash", "plus", "leading", "dollar"],
)
def test_4_7_2_1_and_4_7_3_4_wildcards(
    scene: Scene, version: int, topic_filter: bytes, matching: list[bytes], others: list[bytes]
) -> None:
    topic_filter = topic_filter.replace(b"T", scene.topic)
    live, late, publisher = scene.client(version), scene.client(version), scene.client(version)
    live.subscribe(topic_filter, 1)
    for topic in others + matching:
        publisher.publish(topic.replace(b"T", scene.topic), topic, retain=True)
    late.subscribe(topic_filter, 1)
    for client in (live, late):
        assert sorted(client.message().payload for _ in matching) == sorted(matching)
    assert not scene.rest_of(late, matching[0].replace(b"T", scene.topic))


@both_versions
def test_3_8_4_3_and_3_9_3_1_subscriptions_are_answered_in_order_and_replaced(scene: Scene, version: int) -> None:
    client = scene.client(version)
    wanted = (Subscription(scene.topic, 2), Subscription(scene.topic + b"/a", 1), Subscription(scene.topic, 0))
    assert client.call(p.Subscribe(77, wanted))[:3] == (p.SUBACK, 77, (2, 1, 0))
    scene.publish(b"x")
    assert [one.qos for one in scene.rest_of(client)] == [0]


def test_3_3_4_2_to_5_overlapping_subscriptions_give_the_highest_qos_and_all_identifiers(scene: Scene) -> None:
    client = scene.client()
    client.subscribe(scene.topic, 0, {Property.SUBSCRIPTION_IDENTIFIER: [1]})
    client.subscribe(scene.topic + b"/#", 1, {Property.SUBSCRIPTION_IDENTIFIER: [2**28 - 1]})
    scene.publish(b"x")
    copies = scene.rest_of(client)
    assert max(one.qos for one in copies) == 1
    assert sorted(n for one in copies for n in one.properties[Property.SUBSCRIPTION_IDENTIFIER]) == [1, 2**28 - 1]


def test_3_8_3_3_no_local(scene: Scene) -> None:
    client = scene.subscriber(no_local=True)
    client.publish(scene.topic, b"own")
    assert not scene.rest_of(client)


@both_versions
def test_3_10_4_1_to_5_unsubscribe_removes_exactly_its_filter(scene: Scene, version: int) -> None:
    client = scene.subscriber(version)
    response = client.call(p.Unsubscribe(5, (scene.topic + b"/#", scene.topic)))
    assert response[:3] == (p.UNSUBACK, 5, (0x11, 0) if version == V5 else ())
    scene.publish(b"missed")
    client.subscribe(scene.topic, 1)
    assert not scene.rest_of(client)


@both_versions
def test_4_8_2_each_share_gets_a_message_once(scene: Scene, version: int) -> None:
    members = [scene.client(version) for _ in range(3)]
    for member, name in zip(members, (b"one", b"one", b"two"), strict=True):
        assert member.subscribe(b"$share/%s/%s" % (name, scene.topic), 1) == 1
    sent = [b"%d" % number for number in range(6)]
    scene.publish(*sent)
    assert [members[2].message().payload for _ in sent] == sent
    received: list[bytes] = []
    while len(received) < len(sent):
        for member in members[:2]:
            member.send(PING)
            received += [packet.payload for packet in iter(member.receive, PONG)]
    assert sorted(received) == sent


def test_4_8_2_a_shared_subscription_gets_no_retained_message(scene: Scene) -> None:
    scene.publish(b"kept", retain=True)
    member = scene.client()
    member.subscribe(b"$share/g/" + scene.topic, 1)
    assert not scene.rest_of(member)
