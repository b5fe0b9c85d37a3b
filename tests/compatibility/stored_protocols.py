"""The state of AMQP, MQTT, SQS, schemas, tiered storage, a backup and a standby (release 0.13.0 and later).

Run as a program, it writes the following with the installed version of the package, for `scripts/record-release`.
`tests/e2e/test_released_protocols.py` opens them with the current version, and continues the unfinished work.

| Folder | Contents |
|---|---|
| `primary` | The data directory of a broker, whose clients were still connected when it ended |
| `store` | Its object store, which the standby also uses |
| `backup` | A backup of it |
| `standby` | The data directory of its standby |

From release 0.14.0 on, they also hold the state of `level_4.py`.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from compatibility import endings, level_4, protocol_clients as clients
from compatibility.commands import ADMIN, run_command, start_command
from compatibility.protocol_clients import DEVICE, LONG_S, SOON_S, Device, wait_until
from mns.queue import Message, QueueMeta
from pika import BasicProperties

import logcluster.sync
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.testing import Cluster, SyncCluster

SECRET = "the-secret-that-encrypts-the-recorded-access-keys"
TIERED = [b"%04d" % number * 1_000 for number in range(20)]
CUSTOMER = '{"type":"record","name":"Customer","fields":[{"name":"name","type":"string"}]}'
ORDER = '{"type":"record","name":"Order","fields":[{"name":"customer","type":"Customer"}%s]}'


def cluster_in(directory: Path, name: str, ending: str = "stopped") -> SyncCluster:
    """A cluster of one broker on `directory / name`, with its secret and its object store."""
    (directory / "cluster.secret").touch(0o600)
    (directory / "cluster.secret").write_text(SECRET)
    (directory / "store").mkdir(exist_ok=True)
    (directory / name / "node-0").mkdir(parents=True, exist_ok=True)
    (directory / name / "node-0" / "store").symlink_to(directory / "store")
    settings = {
        "node": {"machine": name},
        "security": {"secret_file": str(directory / "cluster.secret")},
        # The data directory keeps this URL, which is valid wherever the archive is unpacked.
        "tiering": {"url": "file:///proc/self/cwd/store"},
        # Without a checkpoint, the journal keeps all of its entries.
        "data": {"segment_bytes_max": 16_384, "checkpoint_interval_ms": 3_600_000 if ending == "unplugged" else 5_000},
        "broker": {"retention_check_interval_ms": 200},
        **{section: {"partitions": 2} for section in ("groups", "transactions", "queues", "schedules", "mqtt")},
    }
    cluster = Cluster(brokers=1, directory=directory / name, settings=endings.settings_for(ending, settings))
    cluster.cluster_id = f"stored-{name}"
    return SyncCluster(cluster)


def write(directory: Path, ending: str) -> dict[str, Any]:
    """Fill the folders below `directory`, and return what the tests cannot know in advance."""
    directory.mkdir(parents=True)
    with cluster_in(directory, "primary", ending) as primary, cluster_in(directory, "standby", ending) as standby:
        for cluster in (primary, standby):
            with logcluster.sync.connect(cluster.bootstrap) as anonymous:
                anonymous.admin.create_user(ADMIN["user"], ADMIN["password"])
        with logcluster.sync.connect(primary.bootstrap, **ADMIN) as client:
            key = fill_rights_and_settings(client)
            facts = {"key": key, "local_start_offset": fill_tiered(client), "schemas": fill_schemas(primary)}
            started_s = time.time()
            facts["lease_receipt"] = fill_native(client)
            facts["next_occurrence_ms"] = fill_schedules(client)
            facts["sqs"] = fill_sqs(primary, key)
            fill_mns(primary, key)
            connected = [fill_amqp(primary, client), fill_mqtt(primary, client)]
            if FEATURE_LEVEL_MAX >= 4:
                facts["level_4"] = level_4.fill(primary, client, connected)
            asyncio.run(endings.prepare(ending, primary.bootstrap, **ADMIN))
            facts["backup_id"] = run_command(directory, primary, "backup", "create", "backup")["backup_id"]
        follow(directory, primary, standby, is_killed=endings.is_kill(ending))
        for cluster in (standby, primary):
            cluster.kill(0) if endings.is_kill(ending) else cluster.stop(0)
        del connected  # held until here, so that their messages stay unacknowledged
    assert time.time() < started_s + SOON_S, "too slow: leases and wills may have ended"
    return {**facts, "ended_ms": time.time_ns() // 1_000_000}


def follow(directory: Path, primary: SyncCluster, standby: SyncCluster, *, is_killed: bool) -> None:
    """Copy everything to the standby. The follower ends as the brokers will."""
    run_command(directory, primary, "profile", "create", "primary")
    arguments = ("standby", "follow", "--source-profile", "primary")
    run_command(directory, standby, *arguments, "--once")
    if not is_killed:
        return
    started_ms = time.time() * 1_000
    with start_command(directory, standby, *arguments) as follower:
        try:
            wait_until(lambda: run_command(directory, standby, "standby", "status")["cut_time_ms"] > started_ms)
        finally:
            follower.kill()


def fill_rights_and_settings(client: Any) -> list[str]:
    """An access key, an ACL on MQTT topics, and dynamic settings; returns the key's ID and secret."""
    admin, operation = client.admin, logcluster.AclOperation
    admin.create_user(DEVICE["user"], DEVICE["password"])
    admin.create_acls(
        [logcluster.Acl.allow("User:device", operation.READ, logcluster.ResourceType.MQTT_TOPIC, "devices/${user}/#")]
    )
    admin.alter_settings(set={"mqtt.topics": "sensors/#=telemetry", "amqp.channels_max": "99"})
    admin.alter_settings(set={"scrub.bytes_per_second_max": "100000"}, broker_id=0)
    # Not a key of the administrator, whom a restore and a standby leave as they are.
    admin.create_user("shop", "the password of shop", superuser=True)
    key = admin.create_access_key("shop")
    return [key.key_id, key.secret]


def local_start_offset(client: Any) -> int:
    (replica,) = client.admin.describe_replicas(["tiered"])
    return replica.remote.local_start_offset if replica.remote else 0


def fill_tiered(client: Any) -> int:
    """A topic whose older records are only in the store; returns the first offset on the disk."""
    config = {"remote.storage.enable": "true", "local.retention.bytes": "0", "retention.ms": "-1"}
    client.admin.create_topic("tiered", partitions=1, replication_factor=1, config=config)
    with client.producer(compression="none") as producer:
        for value in TIERED:
            producer.send("tiered", value)
    wait_until(lambda: local_start_offset(client) >= len(TIERED) - 4)
    return local_start_offset(client)


def fill_schemas(cluster: SyncCluster) -> dict[str, Any]:
    """Schemas of each type, a reference, a deleted version, a rule and a mode; returns the responses."""
    references = [{"name": "Customer", "subject": "customer", "version": 1}]
    with clients.registry(cluster) as registry:
        for subject, schema in (
            ("customer", {"schema": CUSTOMER}),
            ("orders-value", {"schema": ORDER % "", "references": references}),
            (
                "orders-value",
                {"schema": ORDER % ',{"name":"cents","type":"long","default":0}', "references": references},
            ),
            ("json-value", {"schemaType": "JSON", "schema": '{"type":"object"}'}),
            ("proto-value", {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message Ping { int32 id = 1; }'}),
        ):
            registry.post(f"/subjects/{subject}/versions", json=schema).raise_for_status()
        registry.delete("/subjects/orders-value/versions/1").raise_for_status()
        registry.put("/config/orders-value", json={"compatibility": "FULL"}).raise_for_status()
        registry.put("/mode/json-value", json={"mode": "READONLY"}).raise_for_status()
        paths = (
            "/schemas?deleted=true",
            "/subjects/orders-value/versions",
            "/subjects/customer/versions/1/referencedby",
            "/config/orders-value",
            "/mode/json-value",
        )
        return {path: registry.get(path).raise_for_status().json() for path in paths}


def fill_native(client: Any) -> str:
    """A queue with priorities, a lease and a message ID; returns the receipt of the lease."""
    config = {"message.deduplication.ms": str(LONG_S * 1_000)}
    client.admin.create_topic("tasks", partitions=1, replication_factor=1, config=config)
    client.admin.alter_group_config("workers", set={"queue.priority.max": "5"})
    with client.producer() as producer:
        producer.send("tasks", b"leased", message_id="first")
        (leased,) = client.leases("tasks", group="workers").receive(
            1, visibility_timeout_ms=LONG_S * 1_000, wait_ms=20_000
        )
        for value, priority in ((b"low", 1), (b"high", 5), (b"middle", 3)):
            producer.send("tasks", value, priority=priority)
    return leased.receipt


def fill_schedules(client: Any) -> int:
    """A recurring schedule that is due within `SOON_S`, a yearly one and a deleted one; returns when it is due."""
    client.admin.create_topic("ticks", partitions=1, replication_factor=1)
    schedules = client.admin.schedules
    due = time.gmtime(time.time() + SOON_S)
    cron = f"{due.tm_sec} {due.tm_min} {due.tm_hour} * * *"
    schedules.create("daily", cron=cron, topic="ticks", key=b"key", value=b"tick", headers=[("from", b"cron")])
    schedules.create("deleted", cron=cron, topic="ticks", value=b"deleted")
    schedules.delete("deleted")
    month = (due.tm_mon + 5) % 12 + 1
    schedules.create("yearly", cron=f"30 2 1 {month} *", topic="ticks", timezone="Europe/Berlin", missed="skip")
    return schedules.describe_recurring("daily").next_times_ms[0]


def fill_sqs(cluster: SyncCluster, key: list[str]) -> dict[str, str]:
    """Standard and FIFO queues with messages in every state; returns the receipt handles of the long leases."""
    with clients.sqs(cluster, key) as sqs:

        def lease(queue: str, body: str, timeout_s: int, **fields: Any) -> str:
            sqs.send_message(QueueUrl=queue, MessageBody=body, **fields)
            (message,) = sqs.receive_message(QueueUrl=queue, VisibilityTimeout=timeout_s, WaitTimeSeconds=20)[
                "Messages"
            ]
            assert message["Body"] == body
            return message["ReceiptHandle"]

        sqs.create_queue(QueueName="dead")
        policy = {"deadLetterTargetArn": "arn:aws:sqs:us-east-1:123456789012:dead", "maxReceiveCount": 3}
        attributes = {"VisibilityTimeout": "77", "RedrivePolicy": json.dumps(policy)}
        sqs.create_queue(QueueName="orders", Attributes=attributes, tags={"team": "shop"})
        sqs.delete_message(QueueUrl="orders", ReceiptHandle=lease("orders", "deleted", SOON_S))
        receipts = {"orders": lease("orders", "hidden", LONG_S)}
        lease("orders", "lease ends", SOON_S)
        sqs.send_message(QueueUrl="orders", MessageBody="delayed", DelaySeconds=900)
        count = {"count": {"DataType": "Number", "StringValue": "7"}}
        sqs.send_message(QueueUrl="orders", MessageBody="waiting", MessageAttributes=count)

        sqs.create_queue(QueueName="steps.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"})
        receipts["steps.fifo"] = lease("steps.fifo", "a1", LONG_S, MessageGroupId="a")
        for body in ("a2", "b1", "b2"):
            sqs.send_message(QueueUrl="steps.fifo", MessageBody=body, MessageGroupId=body[0])
    return receipts


def fill_mns(cluster: SyncCluster, key: list[str]) -> None:
    """A queue whose later message has the higher priority."""
    with clients.mns_queue(cluster, key, "notices") as queue:
        queue.create(QueueMeta(vis_timeout=55))
        for body, priority in (("routine", 16), ("urgent", 1)):
            queue.send_message(Message(body, priority=priority))


def fill_amqp(cluster: SyncCluster, client: Any) -> Any:
    """Exchanges, bindings and a half-consumed queue; returns the connection, which holds one of its messages."""
    client.admin.routing.create_virtual_host("shop")
    connection = clients.amqp(cluster)
    channel = connection.channel()
    channel.confirm_delivery()
    for name, kind in (("events", "topic"), ("by-region", "headers"), ("rejects", "fanout")):
        channel.exchange_declare(name, kind, durable=True)
    channel.exchange_bind("by-region", "events", "order.#")
    for name, exchange, key, binding_arguments, arguments in (
        ("invoices", "events", "order.*", None, {"x-dead-letter-exchange": "rejects"}),
        ("europe", "by-region", "", {"x-match": "all", "region": "eu"}, {"x-max-priority": 5}),
        ("rejected", "rejects", "", None, {"x-max-length": 10}),
        ("deleted", "events", "#", None, None),
    ):
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, exchange, key, binding_arguments)
    channel.queue_delete("deleted")
    for number in range(6):
        headers = {"region": "eu" if number % 2 else "us", "number": number}
        properties = BasicProperties(content_type="text/plain", priority=number, headers=headers)
        channel.basic_publish("events", "order.paid", b"order %d" % number, properties)
    tags = [clients.take(channel, "invoices")[0].delivery_tag for _ in range(4)]
    channel.basic_ack(tags[0])
    channel.basic_reject(tags[1], requeue=False)
    channel.basic_ack(tags[3])  # order 2 stays unacknowledged
    wait_until(lambda: channel.queue_declare("rejected", passive=True).method.message_count)
    wait_until(lambda: client.admin.queues.describe("amqp-shop.invoices").partitions[0].depth == 3)
    return connection


def fill_mqtt(cluster: SyncCluster, client: Any) -> Device:
    """Sessions with waiting messages, a will and retained messages; returns a device that holds a message."""
    for name, version, topic_filter in (("sleeper", 4, "sensors/#"), ("member", 5, "$share/crew/jobs/#")):
        with Device(cluster, name, version=version) as device:
            device.subscribe(topic_filter, 1)
    meter = Device(cluster, "meter", login=DEVICE)
    meter.subscribe("devices/device/#", 2)
    with Device(cluster, "") as publisher:
        for payload in ("20", "21", "22"):
            publisher.publish("sensors/1", payload)
        publisher.publish("jobs/1", "job")
        for topic, payload in (("lamps/1", "off"), ("lamps/1", "on"), ("lamps/2", "on"), ("lamps/2", "")):
            publisher.publish(topic, payload, retain=True)
        for payload in ("acknowledged", "in flight"):
            publisher.publish("devices/device/command", payload)
    acknowledged, _ = meter.take(2)
    meter.paho.ack(acknowledged.mid, acknowledged.qos)
    meter.subscribe("devices/device/alarms", 2)  # its response shows that the acknowledgement has arrived
    Device(cluster, "dying", will_delay_s=SOON_S).paho.socket().close()
    mqtt = client.admin.mqtt
    wait_until(lambda: mqtt.describe_session("dying").state == "disconnected")
    wait_until(lambda: [mqtt.describe_session(name).queued_count for name in ("sleeper", "meter")] == [3, 1])
    wait_until(lambda: [one.payload for one in mqtt.retained("lamps/#").messages] == [b"on"])
    return meter


if __name__ == "__main__":
    print(json.dumps(write(Path(sys.argv[1]), sys.argv[2]), indent=1))
