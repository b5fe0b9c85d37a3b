"""The state of every kind, through a planned switch and back, or a forced promotion."""

import random

import pytest
from support.sim.backups import send
from support.sim.cloud_queues import CloudCluster
from support.sim.mqtt_sessions import MqttCluster
from support.sim.standby_pair import play, with_standby

from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.state.outcomes import Sequenced
from logcluster.apps.standby.logs import StandbyLog, append_window
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import QuotaKey
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue
from logcluster.record.header import read_header
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN


async def switch(primary, standby):
    await standby.follow_once(primary)
    promotion = await standby.promote(primary)
    assert promotion.warnings == ()
    return promotion.counts


def test_prepared_transactions_recurring_schedules_and_amqp_queues_move_with_the_primary():
    async def script(east, west):
        await east.admin.create_topic("a", partitions=1)
        await east.admin.routing.declare_queue(NamedQueue(name="mail"))
        for name in ("kept", "deleted"):
            await east.admin.schedules.create(name, cron="@yearly", topic="a", value=b"tick")
        async with east.client.producer(transactional_id="t") as producer, producer.transaction(prepare=True) as txn:
            txn.send_nowait("a", b"prepared")
            token = await txn.prepare("shop")
        counts = await switch(east, west)
        assert (counts["amqp_queues"], counts["schedules"], counts["prepared_transactions"]) == (1, 2, 1)
        assert [queue.name for queue in (await west.admin.routing.definitions()).queues] == ["mail"]
        await west.client.resume(token).commit()
        await west.admin.schedules.delete("deleted")
        await switch(west, east)
        assert await east.committed("a") == [b"prepared"]
        assert await east.admin.transactions.prepared() == []
        assert [schedule.name for schedule in await east.admin.schedules.list_recurring()] == ["kept"]

    play(script)


def test_cloud_queues_keep_their_progress_there_and_back():
    async def scenario(cluster):
        async def script(east, west):
            await cluster.create("jobs")
            await cluster.send("jobs", [1])
            assert await cluster.drain("jobs") == [1]
            await cluster.send("jobs", [2])
            assert (await switch(east, west))["sqs_queues"] == 1
            await switch(west, east)
            assert await cluster.drain("jobs") == [2]

            await cluster.alter("jobs", retention_s=7_200)
            await west.follow_once(east)
            assert await west.overrides("sqs.jobs") == await east.overrides("sqs.jobs") | {
                "standby.source": east.client.cluster_id
            }

            await east.admin.routing.declare_queue(NamedQueue(name="mail"))
            await cluster.send("jobs", [3])
            await west.follow_once(east)
            await west.promote()
            await cluster.send("jobs", [4])
            await east.follow_once(west, recopy=["*"])
            await east.world.sleep_ms(5_000)
            await switch(west, east)
            assert await cluster.drain("jobs") == [3]
            (queue,) = (await east.admin.routing.definitions()).queues
            assert queue.topic_id == (await east.admin.describe_topic(queue.topic)).topic_id

        await with_standby(cluster.world, script)

    CloudCluster(brokers=1).run(scenario)


def test_mqtt_sessions_move_to_the_standby():
    async def scenario(cluster):
        async def script(east, west):
            device = await cluster.connect("device")
            await device.subscribe("t")
            await device.publish("state", b"on", retain=True)
            await device.close()
            counts = await switch(east, west)
            assert (counts["mqtt_sessions"], counts["retained_messages"]) == (1, 1)
            await west.world.sleep_ms(1_000)
            assert [session.name for session in (await west.admin.mqtt.sessions()).sessions] == ["device"]

        await with_standby(cluster.world, script)

    MqttCluster().run(scenario)


def test_a_log_tells_which_batches_in_flight_have_arrived():
    async def script(east, west):
        await east.admin.create_topic("a", partitions=1)
        await send(east.client, "a", [b"1", b"2"])
        await west.follow_once(east)
        leader = PartitionLeader(
            west.client._open(), "a", (await west.admin.describe_topic("a")).topic_id, 0, timeout_ms=5_000
        )
        log = await StandbyLog.open(leader, "east", append_window())
        producer_id = read_header((await log.tail()).batch).producer_id - RESTORED_PRODUCER_ID_MIN
        present = {Sequenced(producer_id, 0), Sequenced(producer_id, 1)}
        assert await log.arrived({*present, Sequenced(producer_id, 2), Sequenced(producer_id + 1, 0)}) == present

    play(script)


def test_an_exhausted_storage_quota_stops_neither_following_nor_a_promotion():
    async def script(east, west):
        await east.admin.create_topic("a", partitions=1)
        async with east.client.producer() as producer:
            await producer.send("a", random.Random(1).randbytes(200_000))
        await east.admin.set_quotas({QuotaKey(topic_prefix=""): {"storage_bytes": 100_000}})
        await west.follow_once(east)
        await west.world.sleep_ms(10_000)
        await switch(east, west)
        async with west.client.producer(delivery_timeout_ms=1_000) as producer:
            with pytest.raises(LogClusterError, match="storage quota"):
                await producer.send("a", b"still limited")

    play(script)


def test_the_messages_of_a_delayed_exchange_move_with_the_primary():
    async def script(east, west):
        routing = east.admin.routing
        await routing.declare_exchange(
            Exchange(name="x", type="x-delayed-message", arguments={"x-delayed-type": "fanout"})
        )
        await routing.declare_queue(NamedQueue(name="mail"))
        await routing.bind(Binding(source="x", destination="mail"))
        for delay_ms in (5_000, 25_000):  # without users, any client may write as a broker does
            await send(east.client, "amqp.x.__logcluster_delayed", [b"%d" % delay_ms], delay_ms=delay_ms)
        await switch(east, west)
        await west.world.sleep_ms(7_000)
        assert await west.committed("amqp.mail") == [b"5000"]
        await switch(west, east)
        await east.world.sleep_ms(20_000)
        assert await east.committed("amqp.mail") == [b"25000", b"5000"]

    play(script)
