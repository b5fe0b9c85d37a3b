"""A session whose inbox is full continues from the log, and ends if the log no longer has its messages."""

import pytest
from support.sim.backups import folder
from support.sim.mqtt_sessions import MqttCluster, scenario

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.core.mqtt import records
from logcluster.core.mqtt.reasons import Reason

NUMBERS = [b"%d" % number for number in range(40)]
BRIEF_RETENTION = {"brokers": 1, "queued_messages_max": 4, "broker.retention_check_interval_ms": 500}


async def overflow(cluster, topic_filter="t", qos=1, **options):
    """Leave the session `sleeper` with more messages of topic `t` than its inbox holds."""
    sleeper, publisher = await cluster.connect("sleeper"), await cluster.connect("publisher")
    await sleeper.subscribe(topic_filter, qos)
    await sleeper.close()
    assert not await publisher.publish("t", *NUMBERS, qos=qos, **options)
    await cluster.world.sleep_ms(500)
    return publisher


async def expire_records(cluster, topic="mqtt"):
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.alter_topic(topic, {"retention.ms": "500"})
    await cluster.world.sleep_ms(6_000)
    assert not await cluster.logged(topic)


@pytest.mark.parametrize(("topic_filter", "qos"), [("t", 1), ("#", 2), ("$share/g/t", 1)])
@pytest.mark.parametrize("limit", [{"queued_messages_max": 4}, {"queued_bytes_max": 100}])
def test_a_full_session_gets_every_message_once_and_in_order_after_a_failover(topic_filter, qos, limit):
    async def script(cluster):
        publisher = await overflow(cluster, topic_filter, qos)
        await publisher.close()
        name = topic_filter if topic_filter.startswith("$") else "sleeper"
        assert cluster.session(name).inbox.count < 8
        leader = cluster.nodes[cluster.coordinator_of(name)]
        await leader.stop()
        leader.start()
        await cluster.wait(lambda: leader.is_active)
        sleeper, publisher = await cluster.connect("sleeper"), await cluster.connect("publisher")
        assert not await publisher.publish("t", b"live", qos=qos)
        assert sleeper.session.is_present
        assert await sleeper.wait_for(41) == [*NUMBERS, b"live"]
        await cluster.world.sleep_ms(3_000)
        assert records.BACKLOG not in cluster.stored_kinds()

    MqttCluster(**limit).run(script)


@scenario(brokers=1, queued_messages_max=4)
async def test_a_subscription_of_a_full_session_gets_nothing_older_and_no_value_out_of_order(cluster):
    publisher = await overflow(cluster, retain=True)
    await publisher.publish("u", b"before")
    await publisher.publish("u", b"retained", retain=True)
    sleeper = await cluster.connect("sleeper", receive_max=1)
    sleeper.acknowledges = False
    await sleeper.wait_for(1)
    for topic in ("a", "b", "c", "d"):  # the session is behind in every partition
        await sleeper.subscribe(topic)
        await publisher.publish(topic, b"")
    await publisher.publish("u", b"before")
    assert [await sleeper.subscribe(topic) for topic in ("t", "u")] == [1, 1]
    await publisher.publish("u", b"after")
    await sleeper.close()
    await cluster.nodes[0].stop()
    cluster.nodes[0].start()
    await cluster.wait(lambda: cluster.nodes[0].is_active)
    sleeper = await cluster.connect("sleeper")
    await sleeper.wait_for(46)
    assert [entry.payload for *_, entry in sleeper.packets if entry.topic == b"t"] == NUMBERS
    assert [entry.payload for *_, entry in sleeper.packets if entry.topic == b"u"] == [b"retained", b"after"]


@scenario(brokers=1, queued_messages_max=4)
async def test_qos_0_does_not_overtake_what_a_session_has_yet_to_read(cluster):
    publisher = await overflow(cluster)
    cluster.monkeypatch.setattr("logcluster.protocols.mqtt.sessions.backlogs.REFILL_BELOW", -1)
    sleeper = await cluster.connect("sleeper")
    await sleeper.wait_for(4)
    await publisher.publish("t", b"dropped", qos=0)
    await cluster.world.sleep_ms(200)
    cluster.monkeypatch.undo()
    assert await sleeper.wait_for(40) == NUMBERS
    assert cluster.session("sleeper").inbox.dropped_count == 1


@pytest.mark.parametrize("topic_filter", ["t", "$share/g/t"])
def test_a_full_session_ends_when_retention_deletes_its_messages(topic_filter):
    async def script(cluster):
        publisher = await overflow(cluster, topic_filter)
        await expire_records(cluster)
        assert not await publisher.publish("t", b"publishing goes on")
        assert not (await cluster.connect("sleeper")).session.is_present
        await cluster.world.sleep_ms(3_000)
        assert not cluster.stored_kinds() & {records.BACKLOG, records.CHUNK, records.SUBSCRIPTION}

    MqttCluster(**BRIEF_RETENTION).run(script)


@scenario(**BRIEF_RETENTION)
async def test_a_connected_client_is_told_that_it_has_missed_messages(cluster):
    await overflow(cluster)
    sleeper = await cluster.connect("sleeper", receive_max=1)
    sleeper.acknowledges = False
    await expire_records(cluster)
    assert sleeper.error.reason is Reason.QUOTA_EXCEEDED
    assert not (await cluster.connect("sleeper")).session.is_present


@scenario(**BRIEF_RETENTION, topics="other=telemetry")
async def test_the_retention_of_other_messages_does_not_end_a_full_session(cluster):
    publisher = await overflow(cluster)
    await publisher.publish("other", b"")
    await expire_records(cluster, "telemetry")
    assert await (await cluster.connect("sleeper")).wait_for(40) == NUMBERS


@scenario(brokers=1, queued_messages_max=4)
async def test_a_full_session_ends_when_its_log_topic_is_deleted(cluster):
    await overflow(cluster)
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.delete_topic("mqtt")
    await cluster.world.sleep_ms(2_000)
    assert not (await cluster.connect("sleeper")).session.is_present


def test_a_backup_keeps_the_position_of_a_full_session(tmp_path):
    async def source(cluster):
        await overflow(cluster)
        async with cluster.world.connect(cluster.world.driver) as client:
            await create_backup(client, folder(tmp_path))

    async def target(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await restore_backup(client, folder(tmp_path))
        assert await (await cluster.connect("sleeper")).wait_for(40) == NUMBERS

    MqttCluster(queued_messages_max=4).run(source)
    MqttCluster(seed=2, queued_messages_max=4).run(target)


@scenario(brokers=1, queued_messages_max=4)
async def test_during_an_upgrade_an_inbox_grows_instead(cluster):
    cluster.monkeypatch.setattr("logcluster.protocols.mqtt.sessions.shard.FEATURE_LEVEL_MAX", 1_000)
    await overflow(cluster)
    assert (cluster.session("sleeper").inbox.count, cluster.session("sleeper").backlog) == (40, None)
