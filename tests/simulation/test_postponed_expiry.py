"""The only broker starts with a clock that is ahead. It expires nothing until the grace period ends."""

import asyncio
from contextlib import nullcontext

import pytest
from support.sim import backups
from support.sim.mqtt_sessions import MqttCluster
from support.sim.relays import Relays
from support.sim.tiered_cluster import play_tiered, values

from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.requests import Will
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.routing.messages import Message
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.protocols.grpc.typed_records import PACKED_AT_ONCE_COUNT_MAX
from logcluster.wire.gen.logcluster.v1.data_pb2 import PartitionProduce, ProduceRequest
from logcluster.wire.gen.logcluster.v1.record_pb2 import Record, RecordList

pytestmark = pytest.mark.medium

HOUR_MS = 3_600_000
GRACE_MS = 15_000
SETTINGS = {
    **backups.EAGER,
    "node.clock_jump_grace_ms": GRACE_MS,
    "groups.offsets_retention_ms": HOUR_MS,
    "groups.offsets_retention_check_interval_ms": 1_000,
    "transactions.id_expiration_ms": HOUR_MS,
    "transactions.id_expiration_check_interval_ms": 1_000,
}


async def restart(world, skew_ms=12 * HOUR_MS):
    await asyncio.sleep(1)
    node = world.nodes[0]
    node.crash()
    node.clock.skew_ms = skew_ms
    node.start()
    await asyncio.sleep(7)


async def check_postponed(world, look):
    """What `look` returns survives the restart, but not the grace period."""
    before = await look()
    await asyncio.sleep(6)  # a crash loses the append times of the last seconds
    await restart(world)
    assert await look() == before, "it expired early"
    await world.sleep_ms(GRACE_MS)
    assert await look() != before, "it never expired"


@pytest.mark.parametrize("is_uploaded", [True, False])
def test_tiered_records_are_kept(is_uploaded):
    async def script(cluster):
        await cluster.create({"retention.ms": HOUR_MS})
        with nullcontext() if is_uploaded else cluster.outage("down"):
            await cluster.send(values(9))
            await asyncio.sleep(3)
            assert cluster.leader.remote.has_records == is_uploaded
            await check_postponed(cluster.world, lambda: backups.start_of(cluster.client, "t"))

    play_tiered(script, settings=SETTINGS)


def test_local_records_are_kept():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": HOUR_MS})
        await backups.send(client, "t", [b"kept"])
        await check_postponed(world, lambda: backups.start_of(client, "t"))

    backups.play(script, settings=SETTINGS)


def test_records_within_the_compaction_lag_are_kept():
    async def script(world, client):
        config = {"cleanup.policy": "compact", "min.compaction.lag.ms": HOUR_MS}
        await client.admin.create_topic("t", partitions=1, config=config)
        async with client.producer(compression="none") as producer:
            for value in values(9):
                await producer.send("t", value, key=b"k")
        await world.nodes[0].stop()  # compaction stays below the checkpoint, which a shutdown writes
        world.nodes[0].start()
        await asyncio.sleep(3)
        await check_postponed(world, lambda: backups.values_of(client, "t"))

    backups.play(script, settings={**SETTINGS, "data.segment_bytes_max": 4096})


def test_committed_offsets_are_kept():
    async def script(world, client):
        async def groups():
            return [one.group for one in await client.admin.groups.list()]

        await client.admin.create_topic("t", partitions=1)
        await client.admin.groups.alter_offsets("g", {("t", 0): 0})
        await check_postponed(world, groups)

    backups.play(script, settings=SETTINGS)


def test_transactional_ids_are_kept():
    async def script(world, client):
        async def ids():
            return [one.transactional_id for one in await client.admin.transactions.list()]

        await client.admin.create_topic("t", partitions=1)
        async with client.producer(transactional_id="x") as producer, producer.transaction() as transaction:
            await transaction.send("t", b"value")
        await check_postponed(world, ids)

    backups.play(script, settings=SETTINGS)


def test_a_queue_without_progress_is_kept():
    async def script(world, client):
        async def groups():
            return [one.group for one in await client.admin.queues.list()]

        topic = await client.admin.create_topic("t", partitions=1)
        async with client.queue("t", group="working") as queue:  # creates the topic of queue states
            await queue.read(1, timeout_ms=1_000)
        node = world.nodes[0]
        states = node.node.components.require(Queues).local_states
        reading = states.read(QueuePartitionKey("unused", topic.topic_id, 0), 0, timeout_ms=5_000)
        await node.process.spawn(reading, name="read")
        await check_postponed(world, groups)

    backups.play(script, settings=SETTINGS)


def test_retained_mqtt_messages_are_kept():
    async def script(cluster):
        async def retained():
            device = await cluster.connect("reader", clean=True)
            await device.subscribe("t")
            await asyncio.sleep(1)
            await device.close()
            return device.payloads

        publisher = await cluster.connect("publisher")
        await publisher.publish("t", b"kept", retain=True, properties=Properties(expiry_s=3_600))
        await publisher.close()
        await check_postponed(cluster.world, retained)

    MqttCluster(brokers=1, **SETTINGS).run(script)


def test_a_message_in_an_exclusive_queue_survives_the_correction_of_the_clock():
    async def script(cluster):
        await restart(cluster.world, -12 * HOUR_MS)
        queue = await cluster.declare("events", owner_id=0, message_ttl=HOUR_MS)
        cluster.nodes[0].clock.skew_ms = 0
        await cluster.store(0, queue, [1])
        await cluster.world.sleep_ms(GRACE_MS + 3_000)
        _, inbox = await cluster.consume(0, queue)
        await asyncio.sleep(1)
        assert inbox.numbers == [1]

    Relays(brokers=1, settings=SETTINGS).run(script)


def test_an_old_record_in_an_amqp_queue_survives_the_correction_of_the_clock():
    async def script(cluster):
        world, clock = cluster.world, cluster.nodes[0].clock
        await restart(world, -12 * HOUR_MS)
        queue = await cluster.declare("events", message_ttl=HOUR_MS)
        clock.skew_ms = 0
        async with world.connect(world.driver) as client:
            await backups.send(client, queue.topic, [b"1"], timestamp_ms=clock.now_ms() - 24 * HOUR_MS)
        await world.sleep_ms(GRACE_MS + 3_000)
        _, inbox = await cluster.consume(0, queue)
        await asyncio.sleep(1)
        assert inbox.numbers == [1]

    Relays(brokers=1, settings=SETTINGS).run(script)


@pytest.mark.parametrize("count", [1, PACKED_AT_ONCE_COUNT_MAX + 1])
def test_grpc_records_without_timestamps_survive_the_correction_of_the_clock(count):
    async def script(world, client):
        await restart(world, -12 * HOUR_MS)
        topic = await client.admin.create_topic("t", partitions=1, config={"retention.ms": HOUR_MS})
        world.nodes[0].clock.skew_ms = 0
        part = PartitionProduce(topic="t", records=RecordList(records=[Record(value=b"kept")] * count))
        leader = PartitionLeader(client._open(), "t", topic.topic_id, 0, timeout_ms=5_000)
        await leader.ask(lambda stubs, _: stubs.data.Produce(ProduceRequest(partitions=[part]), timeout=5))
        await world.sleep_ms(GRACE_MS + 5_000)
        assert len(await backups.values_of(client, "t")) == count

    backups.play(script, settings=SETTINGS)


def test_what_a_broker_writes_before_it_accepts_a_correction_counts_from_the_later_clock(monkeypatch):
    # The forwarder would correct the early stamp of a will or QoS 2 message, and so hide it.
    monkeypatch.setattr("logcluster.protocols.mqtt.sessions.forwarder.LATE_MS", 24 * HOUR_MS)

    async def script(cluster):
        world, node = cluster.world, cluster.nodes[0]
        await restart(world, -12 * HOUR_MS)
        async with world.connect(world.driver) as client:
            topic = await client.admin.create_topic("t", partitions=1)
            await client.admin.create_topic("jobs", partitions=1, config={"message.timestamp.type": "LogAppendTime"})
            node.clock.skew_ms = 0
            corrected_ms = node.clock.now_ms()
            device = await cluster.connect("device", will=Will(Publication(b"status", b"will", 1), 0))
            for qos in (1, 2):
                await device.publish("status", b"qos", qos=qos)
            await device.close(publishes_will=True)
            leases = node.node.components.require(LeasesComponent).leases
            message = Message(None, b"once", [(MESSAGE_ID_HEADER, b"id")])
            await cluster.on(0, leases.append_once("t", topic.topic_id, 0, [message]))
            await backups.send(client, "t", [b"delayed"], deliver_at_ms=corrected_ms - 12 * HOUR_MS + 3_000)
            await backups.send(client, "jobs", [b"job"])
            async with client.queue("jobs", group="workers") as queue:
                await (await queue.read(1, timeout_ms=2_000))[0].reject(reason="invalid")
            await client.admin.groups.alter_offsets("readers", {("t", 0): 0})
            await world.sleep_ms(GRACE_MS + 5_000)
            records = [one for name in ("mqtt", "t", "jobs", "dlq.workers") for one in await cluster.logged(name)]
            assert len(records) == 7
            assert [one.value for one in records if one.timestamp_ms < corrected_ms] == []
            assert "readers" in [one.group for one in await client.admin.groups.list()]

    MqttCluster(brokers=1, **SETTINGS).run(script)
