"""The AMQP, MQTT, SQS, schema and tiered state of a release is whole, and its unfinished work continues.

The same checks run on the release's broker, on a restore of its backup, and on its promoted standby
(`tests/compatibility/stored_protocols.py`). Leases, sessions and messages expire, so the wall clock is set to two
minutes after the recording, whatever today's date is.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import botocore.auth
import mns.mns_client
import pytest
from compatibility import level_4, protocol_clients as clients
from compatibility.commands import ADMIN, run_command
from compatibility.protocol_clients import DEVICE, SOON_S, Device, wait_until
from compatibility.stored_protocols import ORDER, TIERED, cluster_in
from pika import BasicProperties
from support.released_data import ARCHIVES, Archive, machine_after

import logcluster.sync
from logcluster.model.errors import LimitExceeded
from logcluster.runtime.clock import set_wall_offset
from logcluster.testing import SyncCluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated:DeprecationWarning"),
    pytest.mark.filterwarnings("ignore:Call to deprecated:DeprecationWarning"),  # inside the MNS SDK
]

COPIES = {"stopped": ("restored", "switched-over"), "killed": ("failed-over",)}
"""The clusters that also come from the backup and the standby in an archive with this ending."""
SMALL = {"0.13.0-killed", "0.13.0-restored", "0.13.0-failed-over", "0.14.0-unplugged", "0.14.0-restored"}
CASES = [
    pytest.param(archive, origin, id=name, marks=[pytest.mark.small] * (name in SMALL))
    for archive in ARCHIVES
    if archive.kind == "protocols"
    for origin in (archive.ending, *COPIES.get(archive.ending, ()))
    for name in [f"{archive.release}-{origin}"]
]
NOT_AUTHORIZED = 0x87


class Opened(NamedTuple):
    origin: str
    directory: Path
    cluster: SyncCluster
    client: Any
    facts: dict[str, Any]

    @property
    def is_copy(self) -> bool:
        """A backup and a standby have no receipts and no settings of single brokers."""
        return any(self.origin in origins for origins in COPIES.values())


@contextmanager
def clock_moved_by(offset_s: int) -> Iterator[None]:
    """Move the wall clock of this process's clients, and of their signatures."""
    real_datetime = botocore.auth.get_current_datetime
    moved_time = SimpleNamespace(**{**vars(time), "gmtime": lambda: time.gmtime(time.time() + offset_s)})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(botocore.auth, "get_current_datetime", lambda: real_datetime() + timedelta(seconds=offset_s))
        patch.setattr(mns.mns_client, "time", moved_time)
        set_wall_offset(offset_s * 1_000)
        try:
            yield
        finally:
            set_wall_offset(0)


@pytest.fixture
def opened(archive: Archive, origin: str, tmp_path: Path) -> Iterator[Opened]:
    directory, facts = tmp_path, archive.facts
    archive.unpack(directory)
    offset_s = facts["ended_ms"] // 1_000 + SOON_S + 30 - int(time.time())
    with ExitStack() as stack:
        stack.enter_context(machine_after(archive, directory, wall_offset_ms=offset_s * 1_000))
        stack.enter_context(clock_moved_by(offset_s))
        name = {"restored": "restored", "switched-over": "standby", "failed-over": "standby"}.get(origin, "primary")
        cluster = stack.enter_context(cluster_in(directory, name))
        if origin == "restored":
            restore(directory, cluster, facts)
        elif origin == "switched-over":
            switch_over(directory, cluster)
        elif origin == "failed-over":
            assert not run_command(directory, cluster, "standby", "promote", "--force", "--yes")["is_planned"]
        client = stack.enter_context(logcluster.sync.connect(cluster.bootstrap, **ADMIN))
        yield Opened(origin, directory, cluster, client, facts)


@pytest.mark.parametrize(("archive", "origin"), CASES)
def test_the_state_of_a_release_continues(archive: Archive, opened: Opened) -> None:
    check_dynamic_settings_apply(opened)
    check_tiered_records_are_read_and_more_are_uploaded(opened)
    check_schemas_keep_their_ids_and_rules(opened)
    check_a_queue_keeps_its_lease_priorities_and_message_ids(opened)
    check_a_recurring_schedule_fires_once(opened)
    check_amqp_queues_continue_and_bindings_route(opened)
    check_mqtt_sessions_resume(opened)
    check_mqtt_retained_messages_and_wills_are_delivered(opened)
    check_a_standard_sqs_queue_keeps_its_leases(opened)
    check_a_fifo_queue_keeps_its_order(opened)
    check_an_mns_queue_keeps_its_priorities(opened)
    if archive.release.feature_level >= 4:
        check_topic_defaults_and_settings_apply(opened)
        check_parked_retries_return_when_they_are_due(opened)
        check_policies_apply(opened)
        check_a_delayed_exchange_delivers_what_is_due(opened)
        check_a_hash_exchange_keeps_its_keys_in_their_queues(opened)
        check_every_session_gets_the_shared_payload(opened)
        check_a_bridge_gets_the_retained_messages_that_it_has_missed(opened)
        check_a_repeated_qos_2_message_arrives_once(opened)
        if not opened.is_copy:
            check_a_scheduled_record_waits_for_its_authors_permission(opened)
            check_topics_and_queues_count_towards_their_owner(opened)


def restore(directory: Path, cluster: SyncCluster, facts: dict[str, Any]) -> None:
    with logcluster.sync.connect(cluster.bootstrap) as anonymous:
        anonymous.admin.create_user(ADMIN["user"], ADMIN["password"])
    restored = run_command(directory, cluster, "backup", "restore", "backup")
    assert restored["backup"]["backup_id"] == facts["backup_id"]


def switch_over(directory: Path, standby: SyncCluster) -> None:
    """The standby continues to follow, without copying anything again, and then takes over."""
    with cluster_in(directory, "primary") as primary, logcluster.sync.connect(primary.bootstrap, **ADMIN) as client:
        with client.producer() as producer:
            producer.send("tiered", b"after the upgrade")
        profile = {"bootstrap": primary.bootstrap, "user": ADMIN["user"], "password_file": "admin.password"}
        lines = [f"{name} = {json.dumps(value)}" for name, value in profile.items()]
        (directory / "profiles.toml").write_text("\n".join(["[profiles.primary]", *lines]))
        run_command(directory, standby, "standby", "follow", "--source-profile", "primary", "--once")
        assert run_command(directory, standby, "standby", "promote", "--yes")["is_planned"]


def records(client: Any, topic: str) -> list[Any]:
    with client.consumer(topic, start="earliest", until="end") as consumer:
        return list(consumer)


def check_dynamic_settings_apply(opened: Opened) -> None:
    settings = opened.client.admin.describe_settings()

    topic_defaults = level_4.TOPIC_DEFAULTS if "level_4" in opened.facts else {}
    assert settings.cluster == {"mqtt.topics": "sensors/#=telemetry", "amqp.channels_max": "99", **topic_defaults}
    if not opened.is_copy:
        assert settings.overrides == {0: {"scrub.bytes_per_second_max": "100000"}}
    with clients.amqp(opened.cluster) as connection:
        assert connection._impl.params.channel_max == 99


def check_tiered_records_are_read_and_more_are_uploaded(opened: Opened) -> None:
    client = opened.client

    def local_start_offset() -> int:
        (replica,) = client.admin.describe_replicas(["tiered"])
        return replica.remote.local_start_offset if replica.remote else 0

    if not opened.is_copy:
        assert local_start_offset() >= opened.facts["local_start_offset"] > 0, "the older records are only in the store"
    stored = [*TIERED, b"after the upgrade"] if opened.origin == "switched-over" else TIERED
    assert [record.value for record in records(client, "tiered")] == stored
    with client.producer(compression="none") as producer:
        for value in TIERED[:8]:
            producer.send("tiered", value)
    wait_until(lambda: local_start_offset() >= len(stored))
    assert [(one.offset, one.value) for one in records(client, "tiered")] == list(enumerate([*stored, *TIERED[:8]]))


def check_schemas_keep_their_ids_and_rules(opened: Opened) -> None:
    recorded = opened.facts["schemas"]
    references = [{"name": "Customer", "subject": "customer", "version": 1}]
    with clients.registry(opened.cluster) as registry:
        assert {path: registry.get(path).json() for path in recorded} == recorded

        def register(field: str) -> Any:
            schema = {"schema": ORDER % f",{field}", "references": references}
            return registry.post("/subjects/orders-value/versions", json=schema)

        assert register('{"name":"note","type":"string"}').status_code == 409
        assert register('{"name":"note","type":"string","default":""}').json()["id"] > 5


def check_a_queue_keeps_its_lease_priorities_and_message_ids(opened: Opened) -> None:
    leases = opened.client.leases("tasks", group="workers")
    if not opened.is_copy:
        with opened.client.producer() as producer:
            assert producer.send("tasks", b"duplicate", message_id="first").offset == 0

    def receive() -> bytes:
        (record,) = leases.receive(1, wait_ms=20_000)
        return record.value

    assert [receive() for _ in range(3)] == [b"high", b"middle", b"low"]
    assert leases.receive(1, wait_ms=0) == []
    assert opened.client.admin.queues.describe("workers").partitions[0].depth == 4
    if not opened.is_copy:
        leases.change_visibility(opened.facts["lease_receipt"], 0)
        assert receive() == b"leased"


def check_a_recurring_schedule_fires_once(opened: Opened) -> None:
    schedules, due_ms = opened.client.admin.schedules, opened.facts["next_occurrence_ms"]
    wait_until(lambda: records(opened.client, "ticks") and schedules.describe_recurring("daily").fired_count)

    (record,) = records(opened.client, "ticks")
    assert (record.key, record.value) == (b"key", b"tick")
    assert dict(record.headers).items() >= {("from", b"cron"), ("logcluster.occurrence_ms", b"%d" % due_ms)}
    assert schedules.describe_recurring("daily").next_times_ms[0] == due_ms + 86_400_000
    listed = {one.name: (one.timezone, one.missed) for one in schedules.list_recurring()}
    assert listed == {"daily": ("UTC", "latest"), "yearly": ("Europe/Berlin", "skip")}


def drain(channel: Any, queue: str, count: int) -> list[tuple[Any, Any, bytes]]:
    """Acknowledge the messages of an AMQP queue, which has exactly that many."""
    messages = [clients.take(channel, queue) for _ in range(count)]
    channel.basic_ack(0, multiple=True)
    assert channel.basic_get(queue)[0] is None
    return messages


def check_amqp_queues_continue_and_bindings_route(opened: Opened) -> None:
    definitions = opened.client.admin.routing.definitions("shop")
    assert {queue.name: queue.arguments for queue in definitions.queues} == {
        "invoices": {"x-dead-letter-exchange": "rejects"},
        "europe": {"x-max-priority": 5},
        "rejected": {"x-max-length": 10},
    }
    with clients.amqp(opened.cluster) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        invoices = drain(channel, "invoices", 3)
        assert [body for _, _, body in invoices] == [b"order 2", b"order 4", b"order 5"]
        method, properties, _ = invoices[0]
        assert (method.exchange, method.routing_key, method.redelivered) == ("events", "order.paid", True)
        assert (properties.content_type, properties.headers["number"]) == ("text/plain", 2)
        assert [body for _, _, body in drain(channel, "europe", 3)] == [b"order 5", b"order 3", b"order 1"]
        ((_, properties, body),) = drain(channel, "rejected", 1)
        assert (body, properties.headers["x-death"][0]["reason"]) == (b"order 1", "rejected")

        channel.basic_publish("events", "order.sent", b"new", BasicProperties(headers={"region": "eu"}))
        channel.basic_reject(clients.take(channel, "invoices")[0].delivery_tag, requeue=False)
        assert [drain(channel, queue, 1)[0][2] for queue in ("europe", "rejected")] == [b"new", b"new"]


def check_mqtt_sessions_resume(opened: Opened) -> None:
    cluster = opened.cluster
    with (
        Device(cluster, "sleeper", version=4) as sleeper,
        Device(cluster, "member") as member,
        Device(cluster, "meter", login=DEVICE) as meter,
        Device(cluster, "") as publisher,
    ):
        for device, topic, waiting in (
            (sleeper, "sensors/1", [b"20", b"21", b"22"]),
            (member, "jobs/1", [b"job"]),
            (meter, "devices/device/command", [b"in flight"]),
        ):
            assert device.is_session_present
            publisher.publish(topic, "new")
            assert [(one.topic, one.payload) for one in device.take(len(waiting) + 1)] == [
                (topic, payload) for payload in (*waiting, b"new")
            ]
        assert meter.subscribe("devices/device/more", 1) == 1
        assert meter.subscribe("devices/another/#", 1) == NOT_AUTHORIZED
    assert [record.value for record in records(opened.client, "telemetry")] == [b"20", b"21", b"22", b"new"]


def check_mqtt_retained_messages_and_wills_are_delivered(opened: Opened) -> None:
    with Device(opened.cluster, "") as device:
        device.subscribe("lamps/#", 1)
        assert [(one.topic, one.payload, one.retain) for one in device.take(1)] == [("lamps/1", b"on", True)]
        assert [one.topic for one in opened.client.admin.mqtt.retained("lamps/#").messages] == ["lamps/1"]
        # A copy discards the wills that were not yet due.
        if opened.origin not in {"restored", "failed-over"}:
            device.subscribe("wills/#", 1)
            assert [(one.topic, one.payload) for one in device.take(1)] == [("wills/dying", b"gone")]


def receive_all(sqs: Any, queue: str, count: int) -> dict[str, Any]:
    """The visible messages of an SQS queue by body. It has exactly that many."""
    messages: list[Any] = []

    def receive(wait_s: int) -> list[Any]:
        names = {"MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"]}
        response = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=wait_s, **names)
        return response.get("Messages", [])

    while len(messages) < count:
        received = receive(20)
        assert received, f"{queue} has only {messages}"
        messages += received
    assert len(messages + receive(0)) == count
    return {message["Body"]: message for message in messages}


def check_a_standard_sqs_queue_keeps_its_leases(opened: Opened) -> None:
    with clients.sqs(opened.cluster, opened.facts["key"]) as sqs:
        messages = receive_all(sqs, "orders", 2)
        counts = {body: message["Attributes"]["ApproximateReceiveCount"] for body, message in messages.items()}
        assert counts == {"lease ends": "2", "waiting": "1"}
        assert messages["waiting"]["MessageAttributes"] == {"count": {"DataType": "Number", "StringValue": "7"}}
        attributes = sqs.get_queue_attributes(QueueUrl="orders", AttributeNames=["All"])["Attributes"]
        assert attributes["ApproximateNumberOfMessagesNotVisible"] == "3", "one was hidden already"
        assert (attributes["ApproximateNumberOfMessagesDelayed"], attributes["VisibilityTimeout"]) == ("1", "77")
        assert json.loads(attributes["RedrivePolicy"])["maxReceiveCount"] == 3
        assert sqs.list_queue_tags(QueueUrl="orders")["Tags"] == {"team": "shop"}
        if not opened.is_copy:
            handle = opened.facts["sqs"]["orders"]
            sqs.change_message_visibility(QueueUrl="orders", ReceiptHandle=handle, VisibilityTimeout=0)
            assert list(receive_all(sqs, "orders", 1)) == ["hidden"]


def check_a_fifo_queue_keeps_its_order(opened: Opened) -> None:
    with clients.sqs(opened.cluster, opened.facts["key"]) as sqs:
        sqs.send_message(QueueUrl="steps.fifo", MessageBody="b2", MessageGroupId="b")  # a duplicate
        assert list(receive_all(sqs, "steps.fifo", 2)) == ["b1", "b2"], "a2 waits for the lease of a1"
        if not opened.is_copy:
            sqs.delete_message(QueueUrl="steps.fifo", ReceiptHandle=opened.facts["sqs"]["steps.fifo"])
            assert list(receive_all(sqs, "steps.fifo", 1)) == ["a2"]


def check_an_mns_queue_keeps_its_priorities(opened: Opened) -> None:
    with clients.mns_queue(opened.cluster, opened.facts["key"], "notices") as queue:
        assert queue.get_attributes().visibility_timeout == 55
        assert [queue.receive_message_with_str_body(20).message_body for _ in range(2)] == ["urgent", "routine"]


def check_topic_defaults_and_settings_apply(opened: Opened) -> None:
    config = opened.client.admin.describe_config("retries")

    assert config["retention.ms"].value == level_4.TOPIC_DEFAULTS["log.retention.ms"]
    assert {key: config[key].value for key in level_4.TOPIC_CONFIG} == level_4.TOPIC_CONFIG


def check_topics_and_queues_count_towards_their_owner(opened: Opened) -> None:
    """The tenant has two topics. For a new queue, its five queues and its delayed exchange count too."""
    with logcluster.sync.connect(opened.cluster.bootstrap, **level_4.TENANT) as tenant:
        for count, create in (
            (2, lambda name: tenant.admin.create_topic(name, partitions=1, replication_factor=1)),
            (3 + 6, lambda name: tenant.admin.routing.declare_queue(logcluster.NamedQueue(name=name))),
        ):
            opened.client.admin.alter_settings(set={"broker.replicas_per_user_max": str(count + 1)})
            create("last")
            with pytest.raises(LimitExceeded):
                create("too-many")


def check_parked_retries_return_when_they_are_due(opened: Opened) -> None:
    due = range(0, level_4.RETRY_COUNT, 2)
    jobs: list[Any] = []
    with opened.client.queue("retries", group="retriers") as queue:
        while len(jobs) < len(due):
            read = queue.read(500, timeout_ms=20_000)
            assert read, f"only {len(jobs)} jobs were delivered"
            queue.ack(read)
            jobs += read

    assert sorted((job.offset, job.value) for job in jobs) == [(offset, b"%d" % offset) for offset in due]
    assert {(job.failure_count, job.last_reason) for job in jobs} == {(1, "no connection")}
    (partition,) = opened.client.admin.queues.describe("retriers").partitions
    assert partition.depth == partition.delayed_count == level_4.RETRY_COUNT - len(due)


def check_a_scheduled_record_waits_for_its_authors_permission(opened: Opened) -> None:
    client = opened.client
    with client.producer() as producer:
        producer.send("revoked", b"due later", delay_ms=1)
    wait_until(lambda: records(client, "revoked"))
    assert [record.value for record in records(client, "revoked")] == [b"due later"]

    client.admin.delete_acls(resource_name="revoked")
    wait_until(lambda: [record.value for record in records(client, "revoked")] == [b"due later", b"denied"])


def check_policies_apply(opened: Opened) -> None:
    (queue,) = (one for one in opened.client.admin.routing.definitions(level_4.HOST).queues if one.name == "limited")
    assert (queue.policy.name, queue.policy.operator_name) == ("limits", "cap")
    assert queue.arguments == {"x-consumer-timeout": 600_000}
    with clients.amqp(opened.cluster, level_4.HOST, level_4.TENANT) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for body in (b"second", b"third"):
            channel.basic_publish("", "limited", body)

        ((_, properties, body),) = drain(channel, "overflow", 1)
        assert (body, properties.headers["x-death"][0]["reason"]) == (b"before the policy", "maxlen"), "not expired"
        assert [body for _, _, body in drain(channel, "limited", 2)] == [b"second", b"third"]


def check_a_delayed_exchange_delivers_what_is_due(opened: Opened) -> None:
    with clients.amqp(opened.cluster, level_4.HOST, level_4.TENANT) as connection:
        ((method, properties, body),) = drain(connection.channel(), "due", 1)

    assert (method.exchange, properties.headers["x-delay"], body) == ("later", -SOON_S * 1_000, b"soon")
    assert len(list(opened.client.admin.schedules.list("amqp-plant.later.__logcluster_delayed"))) == 1


def check_a_hash_exchange_keeps_its_keys_in_their_queues(opened: Opened) -> None:
    with clients.amqp(opened.cluster, level_4.HOST, level_4.TENANT) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for key in level_4.HASHED_KEYS:
            channel.basic_publish("spread", key, key.encode())

        for queue, keys in opened.facts["level_4"]["hashed"].items():
            assert [body.decode() for _, _, body in drain(channel, queue, 2 * len(keys))] == 2 * keys


def check_every_session_gets_the_shared_payload(opened: Opened) -> None:
    expected = [("fleet/firmware", level_4.FIRMWARE)]
    for name in level_4.FLEET:
        with Device(opened.cluster, name) as device:
            assert [(one.topic, one.payload.decode()) for one in device.take(1)] == expected
    with Device(opened.cluster, "") as device:
        device.subscribe("fleet/#", 1)
        assert [(one.topic, one.payload.decode()) for one in device.take(1)] == expected, "it is also retained"


def check_a_bridge_gets_the_retained_messages_that_it_has_missed(opened: Opened) -> None:
    """Any other subscription with QoS 0 would queue nothing."""
    with Device(opened.cluster, "") as publisher:
        publisher.publish("site/mode", "night", retain=True)
    wait_until(lambda: opened.client.admin.mqtt.describe_session("bridge").queued_count)
    with Device(opened.cluster, "bridge", version=4, is_bridge=True) as bridge:
        assert [(one.payload, one.qos, one.retain) for one in bridge.take(1)] == [(b"night", 1, True)]


def check_a_repeated_qos_2_message_arrives_once(opened: Opened) -> None:
    with Device(opened.cluster, "till", login=level_4.TENANT) as till, Device(opened.cluster, "auditor") as auditor:
        assert till.is_session_present
        if not opened.is_copy:  # a copy may deliver it twice
            till.publish("payments/1", "once", qos=2)  # a new client starts with the same packet ID
        till.publish("payments/1", "next", qos=2)

        assert [one.payload for one in auditor.take(2)] == [b"once", b"next"]
