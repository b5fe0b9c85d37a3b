"""The state that came with feature level 4, which `stored_protocols.py` adds to its cluster.

Most of it belongs to a user without `alter` on the cluster, because only such a user is stored as an owner or author.
"""

from __future__ import annotations

from typing import Any

from compatibility import protocol_clients as clients
from compatibility.protocol_clients import LONG_S, SOON_S, Device, wait_until
from pika import BasicProperties

import logcluster.sync
from logcluster.testing import SyncCluster

TENANT = {"user": "tenant", "password": "the password of tenant"}
HOST = "plant"
TOPIC_DEFAULTS = {"log.retention.ms": "2592000000"}
TOPIC_CONFIG = {"partitioner": "crc32", "segment.jitter.ms": "7"}
RETRY_COUNT = 1_100
"""A queue parks its retries when there are more than 1,000."""
FLEET = [f"truck-{number}" for number in range(16)]
"""One of the two shards has at least the eight sessions that share a payload."""
FIRMWARE = "firmware " * 1_000
HASHED_KEYS = [f"customer-{number}" for number in range(8)]


def fill(cluster: SyncCluster, client: Any, connected: list[Any]) -> dict[str, Any]:
    """Add the state, and return what the tests cannot know in advance. `connected` gets the clients that must stay."""
    admin = client.admin
    admin.alter_settings(set=TOPIC_DEFAULTS)
    admin.create_user(TENANT["user"], TENANT["password"])
    admin.create_acls(
        [
            logcluster.Acl.allow("User:tenant", logcluster.AclOperation.ALL, resource_type, name)
            for resource_type, name in (
                (logcluster.ResourceType.TOPIC, "*"),
                (logcluster.ResourceType.GROUP, "*"),
                (logcluster.ResourceType.MQTT_TOPIC, "#"),
            )
        ]
    )
    admin.routing.create_virtual_host(HOST)
    with logcluster.sync.connect(cluster.bootstrap, **TENANT) as tenant:
        fill_parked(tenant)
        fill_denied_schedule(tenant, admin)
    with clients.amqp(cluster, HOST, TENANT) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        fill_policies(channel, admin)
        fill_delayed_exchange(channel)
        facts = {"hashed": fill_hash_exchange(channel)}
    fill_shared_payload(cluster, admin)
    fill_bridge(cluster)
    connected.append(leave_handshake_open(cluster, admin))
    return facts


def fill_parked(tenant: Any) -> None:
    """A topic and a group with an owner. All jobs have failed once; the even ones are retried soon."""
    tenant.admin.create_topic("retries", partitions=1, replication_factor=1, config=TOPIC_CONFIG)
    tenant.admin.create_topic("given-up", partitions=1, replication_factor=1)
    tenant.admin.alter_group_config("retriers", set={"queue.dead.letter.topic": "given-up"})
    with tenant.producer() as producer:
        producer.send_many("retries", [b"%d" % number for number in range(RETRY_COUNT)])
    with tenant.queue("retries", group="retriers") as queue:
        failed_count = 0
        while failed_count < RETRY_COUNT:
            for job in queue.read(500, timeout_ms=20_000):
                job.nack(delay_ms=(LONG_S if job.offset % 2 else SOON_S) * 1_000, reason="no connection")
                failed_count += 1


def fill_denied_schedule(tenant: Any, admin: Any) -> None:
    """A scheduled record whose author has since lost the permission to write it."""
    admin.create_topic("revoked", partitions=1, replication_factor=1)
    with tenant.producer() as producer:
        producer.send("revoked", b"denied", delay_ms=SOON_S * 1_000)
    write, topic = logcluster.AclOperation.WRITE, logcluster.ResourceType.TOPIC
    admin.create_acls([logcluster.Acl.deny("User:tenant", write, topic, "revoked")])


def fill_policies(channel: Any, admin: Any) -> None:
    """A policy and an operator policy, and a message from before the time to live that they set."""
    channel.queue_declare("overflow", durable=True)
    channel.queue_declare("limited", durable=True, arguments={"x-consumer-timeout": 600_000})
    channel.basic_publish("", "limited", b"before the policy")
    route = {"dead-letter-exchange": "", "dead-letter-routing-key": "overflow"}
    for name, definition, is_operator in (
        ("limits", {"max-length": 100, "message-ttl": 60_000, **route}, False),
        ("cap", {"max-length": 2}, True),
    ):
        admin.routing.set_policy(
            logcluster.Policy(
                virtual_host=HOST,
                name=name,
                pattern="^limited$",
                apply_to="queues",
                definition=definition,
                is_operator=is_operator,
            )
        )


def fill_delayed_exchange(channel: Any) -> None:
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    channel.queue_declare("due", durable=True)
    channel.queue_bind("due", "later", "due")
    for body, delay_s in ((b"soon", SOON_S), (b"tonight", LONG_S)):
        channel.basic_publish("later", "due", body, BasicProperties(headers={"x-delay": delay_s * 1_000}))


def fill_hash_exchange(channel: Any) -> dict[str, list[str]]:
    """One message for each key; returns the keys that each queue has received."""
    channel.exchange_declare("spread", "x-consistent-hash", durable=True)
    for name, weight in (("left", "1"), ("right", "2")):
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, "spread", weight)
    for key in HASHED_KEYS:
        channel.basic_publish("spread", key, key.encode())
    hashed = {}
    for name in ("left", "right"):
        count = channel.queue_declare(name, passive=True).method.message_count
        hashed[name] = [clients.take(channel, name)[2].decode() for _ in range(count)]
    assert all(hashed.values())
    assert sum(map(len, hashed.values())) == len(HASHED_KEYS)
    return hashed


def fill_shared_payload(cluster: SyncCluster, admin: Any) -> None:
    """A large retained message that waits for many sessions."""
    for name in FLEET:
        with Device(cluster, name) as device:
            device.subscribe("fleet/#", 1)
    with Device(cluster, "", login=TENANT) as publisher:
        publisher.publish("fleet/firmware", FIRMWARE, retain=True)
    wait_until(lambda: all(admin.mqtt.describe_session(name).queued_count for name in FLEET))


def fill_bridge(cluster: SyncCluster) -> None:
    with Device(cluster, "bridge", version=4, is_bridge=True) as bridge:
        bridge.subscribe("site/#", 0)


def leave_handshake_open(cluster: SyncCluster, admin: Any) -> Device:
    """A message with QoS 2 whose publisher never reads the PUBREC; returns that publisher, which has a will."""
    with Device(cluster, "auditor") as auditor:
        auditor.subscribe("payments/#", 1)
    till = Device(cluster, "till", login=TENANT, will_delay_s=LONG_S)
    till.paho.publish("payments/1", "once", qos=2)
    wait_until(lambda: admin.mqtt.describe_session("auditor").queued_count)
    return till
