"""Users, certificates, ACLs, quotas and audit events on the MQTT port, with paho."""

from __future__ import annotations

import asyncio
import itertools
import queue
import time
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion

import logcluster.sync
from logcluster import Acl, AclOperation, QuotaKey, ResourceType
from logcluster.model.errors import InvalidConfig
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.tls import client_context
from logcluster.testing import Cluster, InProcessCluster
from tests.support.cluster.certificate_files import Files

pytestmark = pytest.mark.cluster

PASSWORD = "correct horse battery"
PATIENCE_S = 60
BAD_PASSWORD, NOT_AUTHORIZED = 0x86, 0x87
READ, WRITE, ALL, MQTT = AclOperation.READ, AclOperation.WRITE, AclOperation.ALL, ResourceType.MQTT_TOPIC
numbers = itertools.count()


class Device:
    """A paho client whose calls return the broker's reason codes."""

    def __init__(self, url, user=None, *, password=PASSWORD, client_id="", will="", tls=None):
        self._codes, self._messages = codes, messages = queue.SimpleQueue(), queue.SimpleQueue()
        self._paho = paho = Client(
            CallbackAPIVersion.VERSION2, client_id=client_id, protocol=MQTTv5, reconnect_on_failure=False
        )
        paho.on_connect = paho.on_publish = lambda _paho, _data, _what, reason, _rest: codes.put(reason.value)
        paho.on_subscribe = lambda _paho, _data, _id, reasons, _rest: codes.put(reasons[0].value)
        paho.on_message = lambda _paho, _data, message: messages.put(message.topic)
        if user is not None:
            paho.username_pw_set(user, password)
        if will:
            paho.will_set(will, b"gone")
        if tls is not None:
            paho.tls_set_context(client_context(tls))
        paho.connect(urlsplit(url).hostname, urlsplit(url).port)
        paho.loop_start()
        self.connect_code = codes.get(timeout=PATIENCE_S)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._paho.disconnect()
        self._paho.loop_stop()

    def publish(self, topic, payload=b"x", *, retain=False):
        self._paho.publish(topic, payload, qos=1, retain=retain)
        return self._codes.get(timeout=PATIENCE_S)

    def subscribe(self, topic_filter):
        self._paho.subscribe(topic_filter, qos=1)
        return self._codes.get(timeout=PATIENCE_S)

    def next_topic(self):
        return self._messages.get(timeout=PATIENCE_S)


class Secured:
    """A cluster with the super user root, and with ann, whose permissions each test sets."""

    def __init__(self, cluster, admin, stack):
        self.cluster, self.admin, self._stack = cluster, admin, stack

    def settle(self):
        """Wait until every broker has applied all changes."""
        marker = Acl.allow("User:marker", READ, MQTT, str(next(numbers)))
        self.admin.create_acls([marker])
        deadline_s = time.monotonic() + PATIENCE_S
        while not all(marker in node.context.image().rights.acls for node in self.cluster._brokers.nodes):
            assert time.monotonic() < deadline_s
            time.sleep(0.01)

    def allow(self, operation, name, kind=MQTT):
        self.admin.create_acls([Acl.allow("User:ann", operation, kind, name)])
        self.settle()

    def device(self, user="ann", **options):
        url = self.cluster.mqtt_urls[0 if user == "root" else 1]
        return self._stack.enter_context(Device(url, user, **options))


@pytest.fixture(scope="module")
def administered(tmp_path_factory):
    make_secret_file(secret := tmp_path_factory.mktemp("secured") / "secret")
    settings = {"security": {"secret_file": secret}, "mqtt": {"partitions": 1}}
    with InProcessCluster(mqtt=True, settings=settings) as cluster:
        with logcluster.sync.connect(cluster.bootstrap) as client:
            client.admin.create_user("root", PASSWORD)
        with logcluster.sync.connect(cluster.bootstrap, user="root", password=PASSWORD) as client:
            client.admin.create_user("ann", PASSWORD)
            yield cluster, client.admin


@pytest.fixture
def secured(administered):
    with ExitStack() as stack:
        found = Secured(*administered, stack)
        found.admin.delete_acls(principal="User:ann")
        found.settle()
        yield found


def test_a_device_needs_a_password_and_cannot_take_another_users_session(secured):
    assert secured.device(None).connect_code == NOT_AUTHORIZED
    assert secured.device(password="wrong").connect_code == BAD_PASSWORD
    assert secured.device("root", client_id="roots-own").connect_code == 0
    assert secured.device(client_id="roots-own").connect_code == NOT_AUTHORIZED
    (denial,) = [line for line in secured.cluster.logs().splitlines() if "take_mqtt_session" in line]
    assert all(word in denial for word in ("access_refused", "ann", "roots-own"))


def test_placeholders_confine_a_device_and_denials_are_audited(secured):
    secured.allow(ALL, "d/${user}/${client_id}/#")
    lamp = secured.device(client_id="lamp")
    assert [lamp.subscribe(one) for one in ("d/ann/lamp/#", "d/ann/+/x", "#")] == [1, NOT_AUTHORIZED, NOT_AUTHORIZED]
    assert [lamp.publish(one) for one in ("d/bob/lamp/x", "d/ann/lamp/x")] == [NOT_AUTHORIZED, 0]
    assert lamp.next_topic() == "d/ann/lamp/x"
    assert secured.device(client_id="+").subscribe("d/ann/+/x") == NOT_AUTHORIZED
    assert secured.device(client_id="door", will="d/ann/lamp/x").connect_code == NOT_AUTHORIZED
    denials = [line for line in secured.cluster.logs().splitlines() if "access_refused" in line and "ann" in line]
    assert all(any(name in line for line in denials) for name in ("publish_mqtt", "subscribe_mqtt"))


def test_a_deny_or_a_revocation_applies_to_a_connected_subscriber(secured):
    secured.allow(ALL, "r/#")
    secured.allow(READ, "other")
    secured.admin.create_acls([Acl.deny("User:ann", READ, MQTT, "r/secret/#")])
    secured.settle()
    root, ann = secured.device("root"), secured.device()
    assert root.publish("r/secret/kept", retain=True) == 0
    assert (ann.subscribe("r/#"), ann.subscribe("other")) == (1, 1)
    # The log has one partition, so a denied message would arrive before the next one.
    assert (root.publish("r/secret/x"), root.publish("r/open")) == (0, 0)
    assert ann.next_topic() == "r/open"
    secured.admin.delete_acls(principal="User:ann", resource_name="r/#")
    secured.settle()
    assert (ann.publish("r/open"), root.publish("r/open"), root.publish("other")) == (NOT_AUTHORIZED, 0, 0)
    assert ann.next_topic() == "other"


def test_a_shared_subscription_needs_its_group_too(secured):
    secured.allow(READ, "jobs/#")
    root, ann = secured.device("root"), secured.device()
    assert ann.subscribe("$share/crew/jobs/shared") == NOT_AUTHORIZED
    secured.allow(READ, "crew", ResourceType.GROUP)
    assert [ann.subscribe(one) for one in ("$share/crew/else", "$share/crew/jobs/shared")] == [NOT_AUTHORIZED, 1]
    assert (root.publish("jobs/shared"), ann.next_topic()) == (0, "jobs/shared")
    assert root.subscribe("$share/crew/jobs/shared") == 1
    secured.admin.delete_acls(principal="User:ann", resource_type=ResourceType.GROUP)
    secured.settle()
    for _ in range(4):  # a member that has lost the permission takes nothing from the others
        assert (root.publish("jobs/shared"), root.next_topic()) == (0, "jobs/shared")


@pytest.mark.long
@pytest.mark.parametrize("quota", ["producer_byte_rate", "consumer_byte_rate"])
def test_byte_rates_delay_mqtt_messages(secured, quota):
    secured.admin.set_quotas({QuotaKey(user="ann"): {quota: 100_000}})
    try:
        secured.allow(ALL, quota)
        ann, began_s = secured.device(), time.monotonic()
        assert ann.subscribe(quota) == 1
        for _ in range(5):
            assert (ann.publish(quota, bytes(100_000)), ann.next_topic()) == (0, quota)
        assert time.monotonic() - began_s > 2
    finally:
        secured.admin.set_quotas({QuotaKey(user="ann"): {quota: None}})


@pytest.mark.parametrize("quota", ["producer_byte_rate", "consumer_byte_rate"])
def test_reconnecting_does_not_escape_a_byte_rate(secured, quota):
    secured.admin.set_quotas({QuotaKey(user="ann"): {quota: 100_000}})
    try:
        secured.allow(ALL, quota)
        began_s = time.monotonic()
        for size_bytes in (300_000, 1):
            with Device(secured.cluster.mqtt_urls[1], "ann") as ann:
                assert ann.subscribe(quota) == 1
                assert (ann.publish(quota, bytes(size_bytes)), ann.next_topic()) == (0, quota)
        assert time.monotonic() - began_s > 1.9
    finally:
        secured.admin.set_quotas({QuotaKey(user="ann"): {quota: None}})


def knows_root(url, files):
    with Device(url, "root", tls=files.tls("hub")) as root, Device(url, tls=files.tls("lamp")) as lamp:
        return root.connect_code == 0 and lamp.publish("d/hub/state") == NOT_AUTHORIZED


def use_certificates_and_passwords(urls, files):
    deadline_s = time.monotonic() + PATIENCE_S
    while not all(knows_root(url, files) for url in urls):  # a broker that has no user yet allows everything
        assert time.monotonic() < deadline_s
        time.sleep(0.05)
    with Device(urls[0], tls=files.tls("lamp")) as lamp, Device(urls[-1], "root", tls=files.tls("hub")) as root:
        assert (lamp.connect_code, root.connect_code, root.subscribe("d/#")) == (0, 0, 1)
        assert (lamp.publish("d/hub/state"), lamp.publish("d/lamp/state")) == (NOT_AUTHORIZED, 0)
        assert root.next_topic() == "d/lamp/state"
    with Device(urls[0], "root", password="wrong", tls=files.tls("lamp")) as guessing:
        assert guessing.connect_code == BAD_PASSWORD


@pytest.mark.long
async def test_a_certificate_names_the_user_of_the_placeholder(tmp_path):
    files = Files(tmp_path / "tls")
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    paths = {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}
    make_secret_file(tmp_path / "secret")
    settings = {
        "tls": {**paths, "client_auth": "required"},
        "security": {"secret_file": str(tmp_path / "secret"), "principal_rules": ["CN=([^,]+),.*/$1"]},
    }
    async with Cluster(brokers=3, settings=settings, tls=files.tls("tester")) as cluster:
        async with cluster.client() as client:
            await client.admin.create_acls([Acl.allow("User:*", WRITE, MQTT, "d/${user}/#")])
            await client.admin.create_user("root", PASSWORD)
        assert cluster.mqtt_urls[0].startswith("mqtts://")
        await asyncio.to_thread(use_certificates_and_passwords, cluster.mqtt_urls, files)


def test_a_change_of_the_mapping_finds_pending_records_in_a_cluster_with_users(secured):
    secured.device("root")
    with logcluster.sync.connect(secured.cluster.bootstrap, user="root", password=PASSWORD) as client:
        client.admin.schedules.create("yearly", cron="@yearly", topic="mqtt", key=b"recurring", value=b"")
        with client.producer(transactional_id="p") as producer, producer.transaction(prepare=True) as txn:
            txn.send("mqtt", b"", key=b"prepared")
            txn.prepare("shop")
    for key in ("recurring", "prepared"):
        with pytest.raises(InvalidConfig, match=key):
            secured.admin.alter_settings({"mqtt.topics": f"{key}=other"})
