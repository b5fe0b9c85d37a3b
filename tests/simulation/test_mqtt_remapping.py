"""Messages that wait during a change of `mqtt.topics`, and shards that change their leader."""

import asyncio

import pytest
from support.sim.backups import folder
from support.sim.mqtt_sessions import MqttCluster, scenario

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.core.controller.requests import AlterSettings
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.requests import Will
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import InvalidConfig, InvalidPartitions
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.sessions import log_topics, remapping
from logcluster.protocols.mqtt.sessions.feed import Follower
from logcluster.protocols.mqtt.sessions.forwarder import LineForwarder
from logcluster.protocols.mqtt.sessions.handover import Handover


@pytest.fixture(autouse=True)
def brief_former_rules(monkeypatch):
    monkeypatch.setattr(log_topics, "FORMER_RULES_MS", 500)


async def remap(cluster, rules):
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.alter_settings({"mqtt.topics": rules})
    await cluster.world.sleep_ms(1_000)


async def subscribe_and_leave(cluster):
    sleeper = await cluster.connect("sleeper")
    await sleeper.subscribe("t")
    await sleeper.close()


async def leave_waiting(cluster, patch):
    """Confirm a retained message that no shard reads until the patch ends, as if just after the check of a change."""
    await subscribe_and_leave(cluster)
    patch.setattr(Handover, "prepare", lambda *_: asyncio.sleep(0))
    patch.setattr(Follower, "offer", lambda *_: None)
    patch.setattr("logcluster.protocols.mqtt.sessions.feed.QUEUED_BYTES_MAX", 0)
    publisher = await cluster.connect("publisher")
    assert not await publisher.publish("t", b"waiting", retain=True)
    await publisher.close()


async def received(cluster, broker_id=0):
    sleeper = await cluster.connect("sleeper", broker_id)
    await cluster.world.sleep_ms(1_000)
    return sleeper.payloads


@pytest.mark.parametrize(("before", "after"), [("t=old", "t=new"), ("t=a,u=b", "u=a,t=b")])
def test_messages_of_a_former_mqtt_mapping_survive_a_restart_of_all_brokers(monkeypatch, before, after):
    async def script(cluster):
        await remap(cluster, before)
        with monkeypatch.context() as patch:
            await leave_waiting(cluster, patch)
            await remap(cluster, after)
            for node in cluster.nodes.values():
                node.crash()
        for node in cluster.nodes.values():
            node.start()
        await cluster.wait(lambda: all(node.is_active for node in cluster.nodes.values()))
        assert await received(cluster) == [b"waiting"]
        late = await cluster.connect("late")
        await late.subscribe("t")
        assert await late.wait_for(1) == [b"waiting"]

        await cluster.world.sleep_ms(1_000)
        elect = depose(cluster)
        async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
            unchecked = {"mqtt.client_id": b"c"}
            await producer.send(before.split(",")[0].removeprefix("t="), b"unmapped", key=b"t", headers=unchecked)
        await cluster.world.sleep_ms(1_000)
        elect()
        assert await received(cluster) == []

    MqttCluster(partitions=1).run(script)


@pytest.mark.parametrize("kind", ["delayed record", "recurring schedule", "prepared transaction"])
def test_a_change_is_refused_while_it_would_strand_a_pending_record(monkeypatch, kind):
    monkeypatch.setattr(remapping, "SCHEDULES_PER_REQUEST_MAX", 1)

    async def script(cluster):
        await remap(cluster, "+=old")
        await subscribe_and_leave(cluster)
        async with cluster.world.connect(cluster.world.driver) as client:
            if kind == "delayed record":
                async with client.producer() as producer:
                    for key in (b"first", b"t"):
                        await producer.send("old", b"pending", key=key, partition=1, delay_ms=3_000)
            elif kind == "recurring schedule":
                await client.admin.schedules.create("yearly", cron="@yearly", topic="old", key=b"t", value=b"")
            else:
                async with client.producer(transactional_id="p") as producer, producer.transaction(prepare=True) as txn:
                    await txn.send("old", b"pending", key=b"t")
                    token = await txn.prepare("shop")
            with pytest.raises(InvalidConfig, match=kind):
                await client.admin.alter_settings({"mqtt.topics": "t=new,+=old"})
            with pytest.raises(InvalidConfig, match=kind):
                await client.admin.alter_settings(unset=["mqtt.topics"])
            await client.admin.alter_settings({"mqtt.topics": "u=new,+=old"})

            if kind == "delayed record":
                await cluster.world.sleep_ms(3_500)
            elif kind == "recurring schedule":
                await client.admin.schedules.delete("yearly")
            else:
                await client.resume(token).commit()
        await remap(cluster, "t=new")
        assert await received(cluster) == ([] if kind == "recurring schedule" else [b"pending"])

    MqttCluster().run(script)


def depose(cluster, topic=MQTT_SESSIONS_TOPIC):
    """Leave a shard without a leader, and return a function that gives it one."""
    leader_id = cluster.nodes[0].node.context.image().topic_by_name(topic).partitions[0].leader_id
    shard = TopicPartition(topic, 0)
    on_state = cluster.component(leader_id).host.on_state
    cluster.call(leader_id, on_state, shard, "standby")
    return lambda: cluster.call(leader_id, on_state, shard, "active")


def depose_after_check(cluster, topic=MQTT_SESSIONS_TOPIC):
    """Like `depose`, but between the check of the next change and the change itself."""
    prepare, elections = Handover.prepare, []

    async def prepare_and_depose(*arguments):
        obstacle = await prepare(*arguments)
        elections.append(depose(cluster, topic))
        return obstacle

    cluster.monkeypatch.setattr(Handover, "prepare", prepare_and_depose)
    return lambda: elections.pop()()


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("rules", ["", "t=old"])
def test_a_shard_that_loses_its_leader_at_a_change_misses_nothing_of_the_new_topic(monkeypatch, rules, exists):
    async def script(cluster):
        await subscribe_and_leave(cluster)
        async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
            if exists:
                await client.admin.create_topic("new", partitions=1)
                await producer.send("new", b"history", key=b"t")
                await cluster.world.sleep_ms(2_500)
            elect = depose_after_check(cluster)
            await remap(cluster, "t=new")
            await producer.send("new", b"old timestamp", key=b"t", timestamp_ms=1_000)
            await producer.send("new", b"after", key=b"t")
        await cluster.world.sleep_ms(15_000)
        elect()
        assert await received(cluster) == [b"old timestamp", b"after"]

    cluster = MqttCluster(partitions=1, topics=rules)
    cluster.monkeypatch = monkeypatch
    cluster.run(script)


async def add_partitions(cluster, count=5):
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.create_partitions("mqtt", count)


CHANGES = [(add_partitions, InvalidPartitions), (lambda cluster: remap(cluster, "t=new"), InvalidConfig)]


@pytest.mark.parametrize(("change", "error"), CHANGES)
@pytest.mark.parametrize("obstacle", ["transaction is open", "'sleeper' is full", "does not respond"])
def test_a_topic_does_not_move_while_earlier_messages_wait(change, error, obstacle):
    async def script(cluster):
        await subscribe_and_leave(cluster)
        device, values = await cluster.connect("device"), [b"1", b"2", b"3"][: 3 if "full" in obstacle else 1]
        async with (
            cluster.world.connect(cluster.world.driver) as client,
            client.producer(transactional_id="p") as producer,
            producer.transaction() as transaction,
        ):
            if "transaction" in obstacle:
                await transaction.send("mqtt", b"", key=b"other")
                await producer.flush()
            await device.publish("t", *values, retain=True)
            elect = depose(cluster, MQTT_RETAINED_TOPIC) if "respond" in obstacle else bool
            with pytest.raises(error, match=obstacle):
                await change(cluster)
            elect()
        sleeper = await cluster.connect("sleeper")
        await sleeper.wait_for(len(values))
        await change(cluster)
        await device.publish("t", b"new", retain=True)
        assert await sleeper.wait_for(len(values) + 1) == [*values, b"new"]
        await device.subscribe("t")
        assert await device.wait_for(1) == [b"new"]

    MqttCluster(partitions=1, queued_messages_max=2).run(script)


@pytest.mark.parametrize("change", [change for change, _ in CHANGES])
@pytest.mark.parametrize("stall_ms", [2_000, 25_000])
def test_publishing_pauses_after_a_move_until_the_last_earlier_messages_are_read(monkeypatch, change, stall_ms):
    async def script(cluster):
        with monkeypatch.context() as patch:
            await leave_waiting(cluster, patch)
            device = await cluster.connect("device", 1)
            await change(cluster)
            await cluster.world.sleep_ms(stall_ms)
            assert device.call(device.session.publish_delay_ms)
        for broker_id in cluster.nodes:
            cluster.call(broker_id, cluster.component(broker_id).host.access.feed._plan)
        await cluster.wait(lambda: not device.call(device.session.publish_delay_ms), timeout_ms=6_000)
        await device.publish("t", b"new")
        assert await received(cluster) == [b"waiting", b"new"]

    MqttCluster(partitions=1).run(script)


@scenario(partitions=1)
async def test_added_partitions_are_read_from_their_start_and_get_the_wills_of_their_topics(cluster):
    await subscribe_and_leave(cluster)
    device = await cluster.connect("device", will=Will(Publication(b"t", b"offline", 1)))
    elect = depose_after_check(cluster)
    await add_partitions(cluster)
    async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
        sent = producer.send_nowait("mqtt", b"online", key=b"t")
        await cluster.world.sleep_ms(3_000)
        assert not sent.done()  # it could overtake what the shard has not read
        elect()
        await sent
    await device.close(publishes_will=True)
    assert await received(cluster) == [b"online", b"offline"]
    assert all(record.partition for record in await cluster.logged())


def test_a_backup_keeps_the_former_mqtt_mapping_of_waiting_messages(monkeypatch, tmp_path):
    async def source(cluster):
        await leave_waiting(cluster, patch)
        await remap(cluster, "t=new")
        async with cluster.world.connect(cluster.world.driver) as client:
            await create_backup(client, folder(tmp_path))

    async def target(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await restore_backup(client, folder(tmp_path))
        assert await received(cluster) == [b"waiting"]
        assert records.MAPS in cluster.stored_kinds()

    with monkeypatch.context() as patch:
        MqttCluster(partitions=1, topics="t=old").run(source)
    MqttCluster(seed=2, topics="t=new").run(target)


@scenario(partitions=1)
async def test_a_shard_that_moves_to_a_broker_with_a_former_mapping_gets_no_history(cluster):
    cluster.monkeypatch.setattr(log_topics, "FORMER_RULES_MS", 60_000)
    publisher = await cluster.connect("publisher")
    await remap(cluster, "t=old")
    assert not await publisher.publish("t", b"history")
    await publisher.close()
    await remap(cluster, "t=new")
    leader_id = cluster.coordinator_of("sleeper")
    topics = cluster.component(leader_id).host.access.topics
    cluster.call(leader_id, topics._set_map, topics.map._replace(former=()))
    await subscribe_and_leave(cluster)
    await cluster.world.sleep_ms(1_500)
    await cluster.nodes[leader_id].stop()
    assert await received(cluster, (leader_id + 1) % 3) == []


@scenario(partitions=1, topics="t=old")
async def test_a_message_is_retained_if_its_shard_had_no_leader_at_a_change(cluster):
    device = await cluster.connect("device")
    await cluster.world.sleep_ms(500)
    elect = depose_after_check(cluster, MQTT_RETAINED_TOPIC)
    await remap(cluster, "t=new")
    assert not await device.publish("t", b"waiting", retain=True)
    elect()
    await cluster.world.sleep_ms(500)
    await device.subscribe("t")
    assert await device.wait_for(1) == [b"waiting"]


@scenario(partitions=1, topics="t=old")
async def test_a_will_follows_a_change_of_the_mapping(cluster):
    await subscribe_and_leave(cluster)
    device = await cluster.connect("device", will=Will(Publication(b"t", b"offline", 1)))
    await remap(cluster, "t=new")
    await device.close(publishes_will=True)
    assert await received(cluster) == [b"offline"]


@scenario(partitions=1, topics="t=old")
async def test_a_qos_2_message_that_is_forwarded_long_after_a_change_is_published(cluster):
    await subscribe_and_leave(cluster)
    device = await cluster.connect("device")
    with cluster.monkeypatch.context() as patch:
        patch.setattr(LineForwarder, "_forward", lambda self, _: self._environment.clock.sleep_ms(100))
        outcome = device.call(device.session.publish, Publication(b"t", b"late", 2), 1)
        await remap(cluster, "t=new")
    assert await outcome is None
    assert await received(cluster) == [b"late"]


def test_a_shard_that_learns_late_of_a_change_publishes_what_was_routed_by_it():
    async def script(cluster):
        await remap(cluster, "u=other")
        await subscribe_and_leave(cluster)
        late = cluster.coordinator_of("sleeper")
        informed = (late + 1) % 3
        publisher = await cluster.connect("publisher", informed)
        loader, entries = cluster.nodes[late].node.context.loader, []
        loader.applying = lambda new: entries.extend(new) or iter(())
        topics = cluster.component(late).host.access.topics
        topics._change_map = lambda _: None  # a voter also learns of settings from its own log
        change = AlterSettings(set_values={"mqtt.topics": "u=other,t=other"})
        cluster.call(
            informed, asyncio.ensure_future, cluster.nodes[informed].node.context.admin.change(THIS_NODE, change)
        )
        await cluster.wait(lambda: cluster.component(informed).host.access.topics.map.topic_for(b"t") == "other")
        assert not await publisher.publish("t", b"moved")
        await cluster.world.sleep_ms(300)
        del loader.applying, topics._change_map
        cluster.call(late, topics.refresh)
        cluster.call(late, loader.apply_entries, entries)
        assert await received(cluster) == [b"moved"]

    MqttCluster().run(script)
