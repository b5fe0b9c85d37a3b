"""A real mosquitto, bridged to a cluster with users. An echo would arrive before a later message on its topic."""

from __future__ import annotations

import getpass
import re
import time
import uuid
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import logcluster.sync
from logcluster import Acl, AclOperation, ResourceType
from logcluster.core.mqtt.codec import packets as p
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing import InProcessCluster
from tests.support.mosquitto import mosquitto
from tests.support.mqtt_socket import mqtt_socket

pytestmark = pytest.mark.cluster

PASSWORD = "correct-horse-battery"
RIGHTS = [("bridge", "#"), ("bridge", "$SYS/broker/connection/${client_id}/state"), ("stateless", "#")]
each_protocol = pytest.mark.parametrize("protocol", ["mqttv31", "mqttv311", "mqttv50"])


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    make_secret_file(secret := tmp_path_factory.mktemp("bridged") / "secret")
    settings = {"security": {"secret_file": secret}, "mqtt": {"partitions": 1}}
    with InProcessCluster(mqtt=True, settings=settings) as cluster:
        with logcluster.sync.connect(cluster.bootstrap) as client:
            client.admin.create_user("root", PASSWORD)
        with logcluster.sync.connect(cluster.bootstrap, user="root", password=PASSWORD) as client:
            client.admin.create_acls(
                [Acl.allow(f"User:{user}", AclOperation.ALL, ResourceType.MQTT_TOPIC, name) for user, name in RIGHTS]
            )
            for user in dict(RIGHTS):
                client.admin.create_user(user, PASSWORD)
        while "stateless" not in cluster._brokers.nodes[0].context.image().rights.users:
            time.sleep(0.01)
        yield urlsplit(cluster.mqtt_urls[0]).port


class Site:
    def __init__(self, port, stack):
        self.name = uuid.uuid4().hex[:12]
        self.topic = self.name.encode()
        self.port, self._stack = port, stack

    def mosquitto(self, protocol, qos, user="bridge", settings=()):
        return mosquitto(
            *settings,
            "set_tcp_nodelay true",
            "connection logcluster",
            f"address 127.0.0.1:{self.port}",
            f"topic # both {qos}",
            f"bridge_protocol_version {protocol}",
            f"remote_clientid {self.name}",
            f"remote_username {user}",
            f"remote_password {PASSWORD}",
        )

    def client(self, port=None, topic=None):
        client = self._stack.enter_context(mqtt_socket(port or self.port))
        client.connect(user_name="root", password=PASSWORD.encode())
        if topic is not None:
            assert client.subscribe(topic, 1, retain_as_published=True) == 1
        return client

    def wait_for_bridge(self, port):
        self.client().publish(self.topic + b"/ready", b"1", retain=True)
        self.client(port, self.topic + b"/ready").message()

    def retained(self, port):
        subscriber = self.client(port, self.topic + b"/#")
        self.client(port).publish(self.topic + b"/end", end := uuid.uuid4().bytes)
        found = {}
        while (message := subscriber.message()).payload != end:
            found[message.topic] = message.payload
        return found.get(self.topic)


@pytest.fixture
def site(port):
    with ExitStack() as stack:
        yield Site(port, stack)


@each_protocol
@pytest.mark.parametrize("qos", [0, 1, 2])
def test_messages_retained_ones_and_deletions_cross_once_in_each_direction(site, port, protocol, qos):
    with site.mosquitto(protocol, qos) as local:
        site.wait_for_bridge(local)
        subscribers = [site.client(one, site.topic) for one in (port, local)]
        for source, target in [(local, port), (port, local)]:
            for payload, retain in [(b"live", False), (b"kept", True), (b"", True), (b"last", False)]:
                site.client(source).publish(site.topic, payload, 2, retain=retain)
                for subscriber in subscribers:
                    message = subscriber.message()
                    assert (message.payload, message.retain) == (payload, retain)
                if retain:
                    assert site.retained(target) == (payload or None)


@each_protocol
def test_the_state_is_published_and_messages_wait_while_the_bridge_is_away(site, protocol):
    state = site.client(topic=b"$SYS/+/connection/%b/#" % site.topic)
    with site.mosquitto(protocol, 2) as local:
        assert state.message().payload == b"1"
        site.wait_for_bridge(local)
    assert state.message().payload == b"0"
    site.client().publish(site.topic, b"meanwhile", 2)
    with mqtt_socket(site.port, p.V3) as resumed:
        resumed.connect(site.name, clean_start=False, user_name="bridge", password=PASSWORD.encode())
        assert resumed.connack.is_present
        while getattr(packet := resumed.receive(), "topic", None) != site.topic:
            pass
        assert (packet.payload, packet.qos) == (b"meanwhile", 2)


@each_protocol
def test_bursts_with_qos_2_arrive_in_order_also_without_the_right_to_the_state_topic(site, port, protocol):
    payloads = [b"%d" % number for number in range(100)]
    with site.mosquitto(protocol, 2, user="stateless") as local:
        site.wait_for_bridge(local)
        subscriber = site.client(local, site.topic)
        site.client().send(*(p.Publish(site.topic, one, 2, int(one) + 1) for one in payloads))
        assert [subscriber.message().payload for _ in payloads] == payloads
        subscriber, publisher = site.client(port, site.topic), site.client(local)
        for payload in payloads:
            publisher.publish(site.topic, payload, 2)
        assert [subscriber.message().payload for _ in payloads] == payloads
        site.topic = b"$SYS/broker/connection/%b/state" % site.topic
        state = site.client(port, site.topic)
        site.client().publish(site.topic, b"first")
        assert state.message().payload == b"first"


@pytest.mark.parametrize("qos", [1, 2])
def test_the_bridge_of_the_guide_continues_after_refused_messages(site, port, qos):
    guide = (Path(__file__).parents[3] / "docs/mosquitto.md").read_text()
    config = re.search(r"```ini\n(.*?)```", guide, re.DOTALL)[1].replace("PASSWORD", PASSWORD)
    config = re.sub(r"address .*", f"address 127.0.0.1:{port}", config).replace("site-1", site.name)
    with mosquitto(config) as local:
        site.wait_for_bridge(local)
        subscriber, publisher = site.client(port, site.topic), site.client(local)
        for _ in range(25):
            publisher.publish(b"too/deep/" * 40, qos=qos)
        publisher.publish(site.topic, bytes(2 << 20), qos)
        publisher.publish(site.topic, b"next", qos)
        assert subscriber.message().payload == b"next"


@pytest.mark.parametrize(("protocol", "qos"), [("mqttv311", 0), ("mqttv50", 2)])
def test_each_side_keeps_the_retained_messages_that_it_changed_during_an_outage(site, port, tmp_path, protocol, qos):
    settings = f"user {getpass.getuser()}", "persistence true", f"persistence_location {tmp_path}/"
    ours, deleted, theirs, same = topics = [site.topic + b"/%d" % number for number in range(4)]
    with site.mosquitto(protocol, qos, settings=settings) as local:
        site.wait_for_bridge(local)
        subscriber = site.client(port, site.topic + b"/+")
        for topic in topics:
            site.client(local).publish(topic, b"old", 2, retain=True)
            while subscriber.message().topic != topic:
                pass
        site.topic += b"/acknowledged"  # a round trip, so that mosquitto has nothing to resend
        site.wait_for_bridge(local)
    with mosquitto(*settings) as local:
        site.client(local).publish(theirs, b"new", retain=True)
    site.client().publish(ours, b"new", retain=True)
    site.client().publish(deleted, b"", retain=True)
    with site.mosquitto(protocol, qos, settings=settings) as local:
        site.topic += b"/again"
        site.wait_for_bridge(local)
        for topic in topics:
            site.client(local).publish(topic, b"end")
        received = []
        while sum(payload == b"end" for _, payload in received) < len(topics):
            received.append(subscriber.message()[:2])
        assert (same, b"old") not in received
        for site.topic, value in zip(topics, [b"new", None, b"new", b"old"], strict=True):
            assert site.retained(port) == site.retained(local) == value
