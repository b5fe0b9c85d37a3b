"""AMQP queues, cloud queues and MQTT on the topics of a standby."""

from dataclasses import replace

import pytest
from support.sim.cloud_queues import CloudCluster
from support.sim.mqtt_sessions import MqttCluster
from support.sim.standby_topics import SOURCE, ask, demote, mirror, promote

from logcluster.apps.standby import ClusterSource
from logcluster.apps.standby.source import SourcePartition, Wanted
from logcluster.client.connections import call
from logcluster.core.metadata.standby_topics import read_only_error
from logcluster.core.mqtt import records
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.model import errors
from logcluster.model.cloud.messages import NewMessage
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC
from logcluster.protocols.amqp.errors import amqp_error
from logcluster.protocols.kafka.errors import POLICY_VIOLATION, produce_error_code
from logcluster.protocols.sqs.core.aws.errors import sqs_error
from logcluster.protocols.sqs.core.mns.errors import from_broker
from logcluster.wire.cloud_queues import definition_to_proto
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import ImportCloudQueueRequest, ImportStateRequest
from logcluster.wire.mqtt_records import encode_record


def run(cluster, script):
    async def scenario(_):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, cluster.world, client)

    cluster.run(scenario)


def test_every_protocol_reports_a_read_only_topic_as_a_final_error():
    error = read_only_error("t", "east")
    assert produce_error_code(error) == POLICY_VIOLATION
    assert amqp_error(error).code == 406
    assert mqtt_error(error).reason == Reason.IMPLEMENTATION_SPECIFIC_ERROR
    assert (sqs_error(error).name, sqs_error(error).status) == ("UnsupportedOperation", 400)
    assert (from_broker(error).code, from_broker(error).status) == ("InvalidArgument", 400)


def test_an_amqp_consumer_waits_while_its_queue_is_read_only():
    async def script(cluster, world, client):
        queue = await cluster.declare("jobs")
        await cluster.store(0, queue, [1])
        consumer, inbox = await cluster.consume(0, queue, credit=0)
        await demote(world, client, queue.topic)
        cluster.call(0, consumer.grant, 10)
        assert await cluster.outcomes(cluster.publish(0, queue, [2])) == [errors.TopicReadOnly]
        for refused in (cluster.consume(0, queue), cluster.on(0, cluster.relay(0).purge(queue))):
            with pytest.raises(errors.TopicReadOnly):
                await refused
        await world.sleep_ms(60_000)
        assert inbox.numbers == []
        await promote(world, client, queue.topic)
        await cluster.store(0, queue, [3])
        await cluster.wait(lambda: len(inbox.numbers) == 2)
        assert (inbox.numbers, inbox.errors) == ([1, 3], [])

    run(CloudCluster(brokers=1), script)


def test_the_queues_of_an_old_primary_are_reported_as_inactive():
    async def script(cluster, world, client):
        await cluster.declare("jobs", dead_letter_exchange="", dead_letter_routing_key="dead")
        await demote(world, client, (await cluster.declare("dead")).topic)
        assert await client.dead_letters.groups() == []
        with pytest.raises(errors.QueueNotFound, match="is a standby"):
            await client.dead_letters.redrive("amqp.jobs")

    run(CloudCluster(brokers=1), script)


def test_the_topic_of_a_standby_outlives_its_queue_and_is_adopted_again():
    async def script(cluster, world, client):
        old = await cluster.declare("jobs")
        await cluster.store(0, old, [1])
        await demote(world, client, topic := old.topic)
        await client.admin.routing.delete_queue("jobs")
        queue = await cluster.declare("jobs", max_length=5)
        await promote(world, client, topic)
        assert await cluster.log_of(queue) == [b"1"]

    run(CloudCluster(brokers=1), script)


def test_a_cloud_queue_is_paused_and_takes_the_definition_of_the_source():
    async def script(cluster, world, client):
        await cluster.create("jobs", tags={"old": "1"})
        await cluster.send("jobs", [1])
        await demote(world, client, "sqs.jobs")
        assert isinstance((await cluster.messages("send", "jobs", [NewMessage(b"2")]))[0], errors.TopicReadOnly)
        with pytest.raises(errors.TopicReadOnly):
            await cluster.receive("jobs")
        with pytest.raises(errors.TopicReadOnly):
            await cluster.messages("purge", "jobs")

        await client.admin.alter_topic("sqs.jobs", {"queue.message.ttl.ms": 7_200_000})
        await world.sleep_ms(1_000)
        assert cluster.settings("jobs")["queue.message.ttl.ms"] == "7200000"
        entry = cluster.catalog(0).view.cloud_entries["jobs"]
        wanted = replace(entry, attributes=replace(entry.attributes, retention_s=7_200), tags={"new": "2"})
        request = ImportCloudQueueRequest(queue=definition_to_proto(wanted), standby_source=SOURCE)
        await ask(client, "backup_state", "ImportCloudQueue", request)
        await promote(world, client, "sqs.jobs")
        stored = cluster.catalog(0).view.cloud_entries["jobs"]
        assert (stored.attributes, stored.tags) == (wanted.attributes, wanted.tags)
        assert await cluster.drain("jobs") == [1]

    run(CloudCluster(brokers=1), script)


def test_mqtt_refuses_messages_on_a_standby_and_each_promotion_replaces_its_state():
    async def script(cluster, world, client):
        device = await cluster.connect("device")
        await device.publish("state", b"on", retain=True)
        mark = records.RestoreMark((await client.admin.describe_topic("mqtt")).topic_id, 0, 1)

        async def import_empty_shard(source):
            pair = {
                "key": records.RESTORE_MARK,
                "value": encode_record(mark._replace(stage="complete")),
            }
            request = ImportStateRequest(
                topic=MQTT_RETAINED_TOPIC, entities=[{"records": [pair]}], standby_source=source
            )
            leader_id = (await client.admin.describe_topic(MQTT_RETAINED_TOPIC)).partitions[0].leader_id
            method = client._open().connections.stubs(leader_id).backup_state.ImportState
            return (await call(method, request, timeout_ms=10_000)).results[0].error.code

        for _ in range(2):
            await demote(world, client, "mqtt")
            (error,) = await device.publish("state", b"off")
            assert "read-only" in error.message
            assert await import_empty_shard("") == errors.InvalidRequest.code
            assert await import_empty_shard(SOURCE) == 0
            await world.sleep_ms(1_000)
            assert all(cluster.component(one).host.keeper is None for one in cluster.nodes)
            await promote(world, client, "mqtt")
            await cluster.wait(lambda: any(cluster.component(one).host.keeper for one in cluster.nodes))

    run(MqttCluster(), script)


def test_mqtt_refuses_an_exactly_once_message_on_a_standby_instead_of_keeping_it():
    async def script(cluster, world, client):
        device = await cluster.connect("device")
        await demote(world, client, "mqtt")
        with pytest.raises(MqttError, match="belongs to a standby"):
            await device.publish("state", b"off", qos=2)

    run(MqttCluster(), script)


def test_a_fifo_queue_knows_the_ids_that_were_copied_while_it_was_read_only():
    async def script(cluster, world, client):
        await cluster.create("q.fifo")
        await cluster.send("q.fifo", [1], groups=1, deduplication_id="first")
        await cluster.create("other.fifo")
        for number in (1, 2):
            await cluster.send("other.fifo", [number], groups=1, deduplication_id=f"id{number}")
        source = ClusterSource(client)
        partition = SourcePartition("sqs.other.fifo", (await client.admin.describe_topic("sqs.other.fifo")).topic_id, 0)
        (second,) = await source.fetch(0, [Wanted(partition, 1, -1)], wait_ms=0)
        await demote(world, client, "sqs.q.fifo")
        await mirror(client, second.batches, topic="sqs.q.fifo")
        await promote(world, client, "sqs.q.fifo")
        await cluster.send("q.fifo", [2], groups=1, deduplication_id="id2")
        assert await cluster.drain("q.fifo") == [1, 2]

    run(CloudCluster(brokers=1), script)
