"""Every protocol reads records that have left the brokers' disks for a folder, and waits while it is unavailable."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import subprocess
import sys
import time
from contextlib import closing, contextmanager

import aio_pika
import boto3
import confluent_kafka
import pytest
from botocore.config import Config
from confluent_kafka.admin import AdminClient
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest
from support.console import HttpVisitor, running_console, text_of
from support.job_workers import eventually
from support.mqtt_socket import mqtt_socket

import logcluster
import logcluster.sync
from logcluster.apps.backup import create_backup, restore_backup, tiered
from logcluster.client.fetching import stalls
from logcluster.client.records import Timestamp
from logcluster.core.mqtt.codec.properties import Property
from logcluster.model.errors import LeaderNotAvailable, OffsetOutOfRange, RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.node.components.tiering import TieredStorage
from logcluster.objects.folder_store import FolderStore
from logcluster.protocols.mqtt.sessions.log_reads import LogReads
from logcluster.testing import InProcessCluster

pytestmark = pytest.mark.timeout(90)
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "1"}
COUNT = 24
"""Records of 3 KB, so that a segment has five."""


def value_of(number):
    return b"%04d" % number + b"." * 3_000


def numbers(values):
    return [int(value[:4]) for value in values]


class Rig:
    """A cluster, a blocking client, and the folder that is the object store."""

    def __init__(self, cluster, client, folder):
        self.cluster, self.client, self.admin, self.folder = cluster, client, client.admin, folder
        self.first_ms = int(time.time() * 1000) - 1_000_000

    def leader(self, topic):
        leader_id = self.cluster.leader_of(topic)
        replicas = self.admin.describe_replicas([topic], broker_id=leader_id)
        return next(replica for replica in replicas if replica.partition == 0)

    def write(self, topic, wanted, partition=0):
        with self.client.producer(compression="none") as producer:
            for number in wanted:
                producer.send(topic, value_of(number), partition=partition, timestamp_ms=self.first_ms + 1_000 * number)
                producer.flush()

    def offload(self, topic):
        """Wait until partition 0 has only its last segment or two on the disk of its leader."""
        self.admin.alter_topic(topic, TIERED)
        eventually(lambda: (one := self.leader(topic)).remote and one.size_bytes <= 16_384)
        assert self.leader(topic).remote.local_start_offset > 0

    def fill(self, topic, partitions=1):
        self.admin.create_topic(topic, partitions=partitions, config=TIERED)
        self.write(topic, range(COUNT))
        self.offload(topic)

    def objects(self, topic, kind="segment"):
        return sorted(self.folder.glob(f"*/{self.admin.describe_topic(topic).topic_id.hex()}/0/*.{kind}"))

    @contextmanager
    def outage(self):
        moved = self.folder.rename(self.folder.with_name("away"))
        try:
            yield
        finally:
            moved.rename(self.folder)

    def brokers_read_bytes(self):
        nodes = self.cluster._brokers.nodes
        return sum(node.context.components.require(TieredStorage).service.status.read_bytes for node in nodes)

    def command(self, *words):
        environment = {**os.environ, "NO_COLOR": "1"}
        command = [sys.executable, "-m", "logcluster", *words]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100, check=False)

    def kafka_consumer(self, topic, offset=0, **settings):
        consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": self.cluster.kafka_bootstrap, "group.id": "k", "auto.offset.reset": "latest"}
            | {"enable.auto.commit": False, "fetch.wait.max.ms": 50, "fetch.error.backoff.ms": 50, **settings}
        )
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, offset)])
        return closing(consumer)


@pytest.fixture(scope="module")
def rig(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tiered") / "store"
    folder.mkdir()
    settings = {"tiering": {"url": folder.as_uri()}, "data": {"segment_bytes_max": 16_384}}
    with (
        InProcessCluster(settings=settings, kafka=True, amqp=True, mqtt=True, sqs=True) as cluster,
        logcluster.sync.connect() as client,
    ):
        yield Rig(cluster, client, folder)


@pytest.fixture(scope="module")
def history(rig):
    rig.fill("history")
    return "history"


def read_all(rig, topic, **options):
    with rig.client.consumer(topic, until="end", **{"start": "earliest"} | options) as consumer:
        return numbers(record.value for record in consumer)


def kafka_values(consumer, count):
    return numbers(eventually(lambda: consumer.poll(0.1)).value() for _ in range(count))


def test_tiered_records_are_read_by_offset_and_by_time(rig, history):
    assert read_all(rig, history) == list(range(COUNT))
    assert read_all(rig, history, start=7) == list(range(7, COUNT))
    assert read_all(rig, history, start=Timestamp(rig.first_ms + 2_500)) == list(range(3, COUNT))
    assert rig.admin.list_offsets(history, "earliest") == [0]


def test_librdkafka_reads_tiered_records_by_offset_and_by_time(rig, history):
    with rig.kafka_consumer(history, confluent_kafka.OFFSET_BEGINNING) as consumer:
        assert kafka_values(consumer, COUNT) == list(range(COUNT))
        [found] = consumer.offsets_for_times([confluent_kafka.TopicPartition(history, 0, rig.first_ms + 2_500)], 30)
        assert found.offset == 3


async def kafka_call(rig, topic, request):
    """Send a request to the leader of the topic's first partition."""
    host, port = rig.cluster.kafka_bootstrap.split(",")[rig.cluster.leader_of(topic)].split(":")
    request.with_header(correlation_id=1, client_id="test")
    reader, writer = await asyncio.open_connection(host, int(port))
    with closing(writer):
        writer.write(request.encode(header=True, framed=True))
        data = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
    return request.header.get_response_class().decode(data, header=True)


async def test_a_kafka_fetch_gets_a_retriable_error_but_not_at_once(rig):
    rig.fill("paced")
    kind = FetchRequest.FetchTopic
    topics = [kind(topic="paced", partitions=[kind.FetchPartition(partition=0, partition_max_bytes=1_000)])]
    with rig.outage():
        for _ in range(3):  # the broker knows the error by the second request
            began_s = time.monotonic()
            response = await kafka_call(rig, "paced", FetchRequest[6](max_wait_ms=30_000, min_bytes=1, topics=topics))
            assert time.monotonic() - began_s >= 0.09
            assert response.responses[0].partitions[0].error_code == 56


async def test_list_offsets_reports_the_boundary_of_the_store(rig, history):
    remote = rig.leader(history).remote
    kind = ListOffsetsRequest.ListOffsetsTopic
    asked = [kind.ListOffsetsPartition(partition_index=0, timestamp=position) for position in (-2, -4, -5, -6)]
    [topic] = (
        await kafka_call(rig, history, ListOffsetsRequest[11](replica_id=-1, topics=[kind(history, asked)]))
    ).topics
    expected = [0, remote.local_start_offset, remote.end_offset - 1, remote.end_offset]
    assert [partition.offset for partition in topic.partitions] == expected


@pytest.mark.long
def test_topic_describe_shows_what_is_in_the_store(rig, history):
    leader = rig.leader(history)
    [row] = json.loads(rig.command("topic", "describe", history, "-o", "json").stdout)["partitions"]
    assert (row["log_start_offset"], row["local_start_offset"]) == (0, leader.remote.local_start_offset)
    assert (row["remote_start_offset"], row["remote_end_offset"]) == (0, leader.remote.end_offset)
    assert row["remote_segment_count"] == len(rig.objects(history))
    assert row["remote_size_bytes"] < 3_000 * COUNT < leader.total_size_bytes < 3_100 * COUNT


def test_aborted_transactions_stay_hidden_across_the_boundary(rig):
    rig.admin.create_topic("books", partitions=1, config=TIERED)
    with rig.client.producer(transactional_id="books", compression="none") as producer:
        for first, last, is_kept in ((0, 3, True), (3, 15, False), (15, 18, True), (18, 32, False), (32, 33, True)):
            with producer.transaction() as transaction:
                for number in range(first, last):
                    transaction.send("books", value_of(number))
                    producer.flush()
                if not is_kept:
                    transaction.abort()
    rig.offload("books")
    eventually(lambda: rig.admin.list_offsets("books", "latest", isolation="read_committed") == [38])
    assert 21 < rig.leader("books").remote.local_start_offset < 35, "the last aborted transaction spans the boundary"
    committed = [0, 1, 2, 15, 16, 17, 32]
    assert read_all(rig, "books", isolation="read_committed") == committed
    assert read_all(rig, "books", isolation="read_committed", start=11) == committed[3:]
    with rig.kafka_consumer("books", **{"isolation.level": "read_committed"}) as consumer:
        assert kafka_values(consumer, len(committed)) == committed
    assert sorted(work(rig, "books", "readers", len(committed))) == committed


def work(rig, topic, group, count):
    done = []
    with rig.client.queue(topic, group=group, prefetch=1) as queue:
        while len(done) < count:
            for delivery in queue.read(1):
                done += numbers([delivery.value])
                delivery.ack()
    return done


def test_deleting_records_in_the_store_is_committed_when_it_returns(rig):
    rig.fill("trimmed")
    node = next(one for one in rig.cluster._brokers.nodes if one.context.node_id == rig.cluster.leader_of("trimmed"))
    replica = node.context.replicas.hosted.partition("trimmed", 0).replica
    assert list(rig.admin.delete_records({("trimmed", 0): 3}).values()) == [3]
    assert replica.remote.start_offset == 3
    kafka = AdminClient({"bootstrap.servers": rig.cluster.kafka_bootstrap})
    [deleted] = kafka.delete_records([confluent_kafka.TopicPartition("trimmed", 0, 7)]).values()
    assert (deleted.result(60).low_watermark, replica.remote.start_offset) == (7, 7)
    assert read_all(rig, "trimmed") == list(range(7, COUNT))
    with pytest.raises(OffsetOutOfRange):
        read_all(rig, "trimmed", start=6)


def test_consumers_report_an_outage_read_other_partitions_and_skip_nothing(rig, monkeypatch, caplog):
    monkeypatch.setattr(stalls, "QUIET_MS", 1_500)  # longer than the pause between attempts
    rig.fill("waits", partitions=2)
    rig.write("waits", [99], partition=1)
    with rig.outage():
        consumer = rig.client.consumer("waits", start="earliest", max_wait_ms=50).__enter__()
        kafka = rig.kafka_consumer("waits").thing
        assert numbers(record.value for record in consumer.read(1)) == [99]
        eventually(lambda: consumer.read(1, timeout_ms=50) or kafka.poll(0.05) or "cannot read waits-0" in caplog.text)
        assert isinstance(consumer.last_error, RemoteStorageUnavailable)
        assert [record.levelno for record in caplog.records if "cannot read" in record.message] == [logging.WARNING]
    with closing(consumer), closing(kafka):
        assert numbers(consumer.read(1)[0].value for _ in range(COUNT)) == list(range(COUNT))
        assert consumer.last_error is None
        assert kafka_values(kafka, COUNT) == list(range(COUNT))


@pytest.mark.long
def test_consume_names_the_store_when_its_timeout_expires(rig):
    rig.fill("silent")
    with rig.outage():
        shown = rig.command("consume", "silent", "--from", "beginning", "-n", "1", "--timeout", "5s", "-o", "json")
    assert json.loads(shown.stderr)["error"]["name"] == "RemoteStorageUnavailable"


def test_a_damaged_segment_is_an_error_and_not_a_gap(rig):
    rig.fill("damaged")
    segment = next(path for path in rig.objects("damaged") if value_of(0) in path.read_bytes())
    content = segment.read_bytes()
    segment.write_bytes(content[:100] + b"?" + content[101:])
    with pytest.raises(RemoteDataDamaged, match="offsets 0 to"):
        read_all(rig, "damaged")
    with rig.kafka_consumer("damaged") as consumer:
        assert eventually(lambda: [one] if (one := consumer.poll(0.1)) is not None else None)[0].error().code() == 2
        segment.write_bytes(content)
        first = eventually(lambda: [one] if (one := consumer.poll(0.1)) is not None and not one.error() else None)[0]
        assert first.offset() == 0


@pytest.mark.long
def test_commands_show_what_fails_in_the_store(rig):
    def state():
        [row] = json.loads(rig.command("partition", "ls", "ailing", "-o", "json").stdout)
        return row["state"]

    rig.fill("ailing")
    assert state() == "ok"
    with rig.outage():
        for line in ("consume ailing --from", "group reset idle --topic ailing --yes --to"):
            shown = rig.command(*line.split(), "-1h", "--timeout", "6s")
            assert shown.returncode and "RemoteStorageUnavailable" in shown.stderr, shown.stderr
            assert "not known whether" not in shown.stderr
        assert state() in {"store-reads-fail", "store-writes-fail"}  # a sweep may have failed too
        rig.write("ailing", range(COUNT, COUNT + 6))
        eventually(lambda: state() == "store-writes-fail")
    next(path for path in rig.objects("ailing") if value_of(0) in path.read_bytes()).unlink()
    assert "ailing-0: offsets 0 to" in rig.command("consume", "ailing", "--from", "beginning").stderr
    for words in (("topic", "describe", "ailing"), ("partition", "ls", "--unhealthy")):
        shown = rig.command(*words)
        assert "store-damaged" in shown.stdout and "ailing-0: offsets 0 to" in shown.stderr
    rig.admin.groups.reset("idle", topics=["ailing"], to="beginning")
    assert "ailing-0: offsets 0 to" in rig.command("group", "describe", "idle").stderr


@pytest.mark.long
async def test_the_console_shows_what_fails_in_the_store(rig):
    rig.fill("shown")
    rig.fill("cut-off")
    next(path for path in rig.objects("shown") if value_of(0) in path.read_bytes()).unlink()
    async with running_console(rig.cluster.bootstrap) as console, HttpVisitor(console.url) as visitor:
        assert "Healthy" in text_of(await visitor.get("/topics/shown"))
        record = await visitor.get("/topics/shown/0/0")
        assert "These records are damaged" in text_of(record) and "data-retry" not in record.text
        for path in ("/topics?q=shown", "/topics/shown"):
            text = text_of(await visitor.get(path))
            assert "Store damaged" in text and "ffsets 0 to" in text and "Healthy" not in text
        assert "continue at offset" in text
        with rig.outage():
            rig.write("cut-off", range(COUNT, COUNT + 6))
            eventually(lambda: rig.leader("cut-off").remote.problems)
            for path in ("/topics?q=cut-off", "/topics/cut-off"):
                text = text_of(await visitor.get(path))
                assert "Store writes fail" in text and "does not exist" in text


def new_topic(rig, before):
    [topic] = [name for name in rig.admin.list_topics() if name not in before]
    return topic


@pytest.mark.long
async def test_an_amqp_backlog_waits_for_the_store(rig):
    before = rig.admin.list_topics()
    async with await aio_pika.connect(rig.cluster.amqp_url) as connection:
        channel = await connection.channel()
        await channel.declare_queue("backlog", durable=True)
        for number in range(COUNT):
            await channel.default_exchange.publish(aio_pika.Message(value_of(number)), "backlog")
        topic = new_topic(rig, before)
        rig.offload(topic)
        received = asyncio.Queue()
        with rig.outage():
            queue = await channel.declare_queue("backlog", passive=True)
            assert queue.declaration_result.message_count == COUNT
            await queue.consume(received.put, no_ack=True)
        assert numbers([(await received.get()).body for _ in range(COUNT)]) == list(range(COUNT))


async def test_an_amqp_get_does_not_take_a_failing_store_for_an_empty_queue(rig):
    before = rig.admin.list_topics()
    async with await aio_pika.connect(rig.cluster.amqp_url) as connection:
        channel = await connection.channel()
        queue = await channel.declare_queue("requeued", durable=True)
        await channel.default_exchange.publish(aio_pika.Message(value_of(0)), "requeued")
        held = await queue.get(timeout=60)
        for number in range(1, 8):
            await channel.default_exchange.publish(aio_pika.Message(value_of(number)), "requeued")
        rig.offload(new_topic(rig, before))
        with rig.outage():
            await held.nack()
            with pytest.raises(aio_pika.exceptions.AMQPError, match="store"):
                await queue.get(timeout=60)
    async with await aio_pika.connect(rig.cluster.amqp_url) as connection:
        received = asyncio.Queue()
        await (await (await connection.channel()).get_queue("requeued")).consume(received.put, no_ack=True)
        assert numbers([(await received.get()).body for _ in range(8)]) == list(range(8))


@pytest.fixture(scope="module")
def mqtt_topic(rig):
    rig.admin.create_topic("mqtt", partitions=1, config=TIERED)


@pytest.mark.long
def test_mqtt_messages_flow_through_a_tiered_topic_while_the_store_is_down(rig, mqtt_topic):
    [first_offset] = rig.admin.list_offsets("mqtt")
    with mqtt_socket(int(rig.cluster.mqtt_url.rpartition(":")[2])) as device:
        device.connect().subscribe(b"readings", 0)

        def echo(wanted):
            for number in wanted:
                device.publish(b"readings", value_of(number), 0)
                assert device.message().payload == value_of(number)

        echo(range(12))
        rig.offload("mqtt")
        with rig.outage():
            echo(range(12, COUNT))
    assert read_all(rig, "mqtt", start=first_offset) == list(range(COUNT))


@pytest.mark.long
def test_an_mqtt_session_gets_the_messages_that_left_the_disks_before_their_dispatch(rig, mqtt_topic, monkeypatch):
    async def unreachable(*_):
        raise LeaderNotAvailable("the shard cannot reach the leader")

    port = int(rig.cluster.mqtt_url.rpartition(":")[2])
    session = {"clean_start": False, "properties": {Property.SESSION_EXPIRY: 3_600}}
    with mqtt_socket(port) as sleeper:
        sleeper.connect("sleeper", **session).subscribe(b"orders", 1)
        sleeper.disconnect()
    [first_offset] = rig.admin.list_offsets("mqtt")
    with monkeypatch.context() as patch, mqtt_socket(port) as device:
        device.connect()
        patch.setattr(LogReads, "read", unreachable)
        for number in range(COUNT):
            device.publish(b"orders", value_of(number))
        rig.offload("mqtt")
        assert rig.leader("mqtt").remote.local_start_offset > first_offset + 10
        with rig.outage():
            patch.undo()
            eventually(lambda: "read" in [problem.kind for problem in rig.leader("mqtt").remote.problems])
    with mqtt_socket(port) as sleeper:
        sleeper.connect("sleeper", **session)
        assert numbers(sleeper.message().payload for _ in range(COUNT)) == list(range(COUNT))


@pytest.mark.long
def test_an_sqs_backlog_and_its_message_ids_survive_a_failover(rig, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    keys = {"aws_access_key_id": "dummy", "aws_secret_access_key": "dummy", "region_name": "eu-west-1"}
    with closing(boto3.client("sqs", endpoint_url=rig.cluster.sqs_url, config=Config(proxies={}), **keys)) as sqs:
        before = rig.admin.list_topics()
        queue = {"QueueUrl": sqs.create_queue(QueueName="cold.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]}

        def send(number):
            ids = {"MessageGroupId": "g", "MessageDeduplicationId": str(number)}
            return sqs.send_message(**queue, **ids, MessageBody=value_of(number).decode())["SequenceNumber"]

        sent = [send(number) for number in range(COUNT)]
        topic = new_topic(rig, before)
        rig.offload(topic)
        rig.cluster.restart(rig.cluster.kill_leader(topic))
        assert send(0) == sent[0]
        received = []
        while len(received) < COUNT:
            for message in sqs.receive_message(**queue, MaxNumberOfMessages=10, WaitTimeSeconds=5).get("Messages", ()):
                received.append(message["Body"])
                sqs.delete_message(**queue, ReceiptHandle=message["ReceiptHandle"])
        assert numbers(received) == list(range(COUNT))


async def restored(rig, location, topic, name):
    async with logcluster.connect() as client:
        await restore_backup(client, location, topics={topic: name})
    return read_all(rig, name)


async def test_a_backup_reads_the_store_itself_and_is_self_contained(rig, tmp_path):
    rig.fill("saved")
    read_bytes = rig.brokers_read_bytes()
    async with logcluster.connect() as client:
        first = await create_backup(client, tmp_path, topics=["saved"])
        rig.write("saved", range(COUNT, 2 * COUNT))
        rig.offload("saved")
        second = await create_backup(client, tmp_path, topics=["saved"])
    assert (rig.brokers_read_bytes(), first.warnings, second.warnings) == (read_bytes, (), ())
    assert second.written_bytes < 3_200 * COUNT < second.size_bytes
    for path in rig.objects("saved"):
        path.unlink()
    assert await restored(rig, tmp_path, "saved", "saved-again") == list(range(2 * COUNT))
    rig.write("saved-again", [0])  # closes the segment
    eventually(lambda: rig.leader("saved-again").remote.local_start_offset)


@pytest.mark.long
async def test_a_backup_asks_again_when_its_manifest_is_replaced(rig, tmp_path, monkeypatch):
    rig.fill("moving")
    read_bytes, open_store = rig.brokers_read_bytes(), tiered.open_object_store
    manifest = rig.leader("moving").remote.manifest

    def open_late(*arguments, **options):
        rig.write("moving", range(COUNT, COUNT + 10))
        eventually(lambda: manifest not in [path.name for path in rig.objects("moving", "manifest")])
        return open_store(*arguments, **options)

    monkeypatch.setattr(tiered, "open_object_store", open_late)
    async with logcluster.connect() as client:
        assert (await create_backup(client, tmp_path, topics=["moving"])).warnings == ()
    assert rig.brokers_read_bytes() == read_bytes
    assert await restored(rig, tmp_path, "moving", "moved") == list(range(COUNT))


async def test_a_backup_that_cannot_reach_the_store_uses_the_brokers(rig, history, tmp_path, monkeypatch):
    monkeypatch.setattr(tiered, "open_object_store", lambda *_, **__: FolderStore(tmp_path / "not-mounted"))
    async with logcluster.connect() as client:
        [warning] = (await create_backup(client, tmp_path / "backups", topics=[history])).warnings
    assert "through the brokers" in warning
    assert "not-mounted" in warning
    assert await restored(rig, tmp_path / "backups", history, "indirect") == list(range(COUNT))


def test_a_queue_backlog_and_an_incremental_backup_survive_a_failover(rig, tmp_path):
    async def back_up():
        async with logcluster.connect() as client:
            return await create_backup(client, tmp_path, topics=["jobs"])

    rig.fill("jobs")
    assert work(rig, "jobs", "workers", 4) == list(range(4))
    asyncio.run(back_up())
    rig.cluster.restart(rig.cluster.kill_leader("jobs"))
    rig.write("jobs", range(COUNT, 2 * COUNT))
    rig.offload("jobs")
    assert asyncio.run(back_up()).written_bytes < 3_500 * COUNT
    assert sorted(work(rig, "jobs", "workers", 2 * COUNT - 4)) == list(range(4, 2 * COUNT))
    assert rig.cluster.dead_letters("workers") == []
