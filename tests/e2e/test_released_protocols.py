"""The AMQP, MQTT, SQS, schema and tiered state of a release is whole, and its unfinished work continues.

The same checks run on the release's broker, on a restore of its backup, and on its promoted standby
(`tests/compatibility/stored_protocols.py`). Leases, sessions and messages expire, so the wall clock is set to two
minutes after the recording, whatever today's date is.
"""

from __future__ import annotations

import json
import os
import tarfile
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
from compatibility import protocol_clients as clients
from compatibility.protocol_clients import ADMIN, DEVICE, Device
from compatibility.recorded_releases import RELEASES, Release
from compatibility.stored_protocols import ORDER, SOON_S, TIERED, cluster_in, run_command, wait_until
from pika import BasicProperties

import logcluster.sync
from chaos.releases import unpack
from logcluster.runtime.clock import set_wall_offset
from logcluster.testing import SyncCluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.small,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated:DeprecationWarning"),
    pytest.mark.filterwarnings("ignore:Call to deprecated:DeprecationWarning"),  # inside the MNS SDK
]

ORIGINS = {
    # How the cluster under test comes about, and from which archive.
    "stopped": "stopped",
    "killed": "killed",
    "restored": "stopped",
    "switched-over": "stopped",
    "failed-over": "killed",
}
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
        return self.origin not in {"stopped", "killed"}


@contextmanager
def clock_at(time_ms: int, directory: Path) -> Iterator[None]:
    """Move the wall clock of this process's clients, of their signatures, and of the processes that it starts."""
    offset_s = (time_ms - time.time_ns() // 1_000_000) // 1_000
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(
        f"from logcluster.runtime.clock import set_wall_offset\nset_wall_offset({offset_s * 1_000})\n"
    )
    paths = [directory, Path(logcluster.__file__).parents[1], os.environ.get("PYTHONPATH")]
    real_datetime = botocore.auth.get_current_datetime
    moved_time = SimpleNamespace(**{**vars(time), "gmtime": lambda: time.gmtime(time.time() + offset_s)})
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", os.pathsep.join(str(path) for path in paths if path))
        patch.setattr(botocore.auth, "get_current_datetime", lambda: real_datetime() + timedelta(seconds=offset_s))
        patch.setattr(mns.mns_client, "time", moved_time)
        set_wall_offset(offset_s * 1_000)
        try:
            yield
        finally:
            set_wall_offset(0)


@pytest.fixture
def opened(release: Release, origin: str, tmp_path: Path) -> Iterator[Opened]:
    directory = tmp_path
    facts = release.read(f"protocols-{ORIGINS[origin]}.json")
    with tarfile.open(release.folder / f"protocols-{ORIGINS[origin]}.tar.gz") as archive:
        unpack(archive, directory)
    with ExitStack() as stack:
        stack.enter_context(clock_at(facts["ended_ms"] + (SOON_S + 30) * 1_000, directory / "clock"))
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


@pytest.mark.parametrize("origin", ORIGINS)
@pytest.mark.parametrize("release", [release for release in RELEASES if release.feature_level >= 3], ids=str)
def test_the_state_of_a_release_continues(opened: Opened) -> None:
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

    assert settings.cluster == {"mqtt.topics": "sensors/#=telemetry", "amqp.channels_max": "99"}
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
        assert register('{"name":"note","type":"string","default":""}').json()["id"] == 6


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
