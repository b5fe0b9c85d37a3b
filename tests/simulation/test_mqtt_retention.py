"""Records stay in an MQTT log topic until the shards have copied them to sessions and retained messages."""

import asyncio

import pytest
from support.sim.mqtt_sessions import MqttCluster

from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.sessions.feed import QUEUED_BYTES_MAX


@pytest.mark.parametrize("fault", ["behind", "offline", "uncommitted"])
@pytest.mark.parametrize("topic", [MQTT_SESSIONS_TOPIC, MQTT_RETAINED_TOPIC])
def test_retention_waits_for_a_shard(topic, fault):
    async def script(cluster):
        sleeper = await cluster.connect("sleeper")
        await sleeper.subscribe("t")
        await sleeper.close()
        host, name = cluster.component(0).host, TopicPartition(topic, 0)
        shard = host.keeper if topic == MQTT_RETAINED_TOPIC else host.served[0].shard
        publisher = await cluster.connect("publisher")
        if fault == "uncommitted":
            shard.writer._committer.commit = lambda _: asyncio.Event().wait()
        else:
            shard.following.follower.size_bytes = QUEUED_BYTES_MAX
        assert not await publisher.publish("t", b"kept", retain=True)
        if fault == "offline":
            cluster.call(0, host.on_state, name, "standby")
        async with cluster.world.connect(cluster.world.driver) as client:
            await client.admin.alter_topic("mqtt", {"retention.ms": "500"})
        await cluster.world.sleep_ms(3_000)
        cluster.call(0, host.on_state, name, "active")
        await cluster.world.sleep_ms(3_000)
        assert not await cluster.logged()
        sleeper, newcomer = await cluster.connect("sleeper"), await cluster.connect("newcomer")
        await newcomer.subscribe("t")
        await cluster.world.sleep_ms(200)
        assert sleeper.payloads == newcomer.payloads == [b"kept"]

    MqttCluster(brokers=1, partitions=1, **{"broker.retention_check_interval_ms": 500}).run(script)
