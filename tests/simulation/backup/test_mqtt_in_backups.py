"""MQTT sessions and retained messages of one simulated cluster, restored into another."""

import asyncio

import pytest
from support.sim.backups import folder
from support.sim.mqtt_sessions import MqttCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.state import importer, mqtt
from logcluster.apps.backup.targets import Targets
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.requests import Will
from logcluster.model.errors import BackupRefused, InvalidRequest
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions.forwarder import LineForwarder
from logcluster.wire.mqtt_records import encode_record

NAMES = [f"sleeper-{number}" for number in range(5)]


class Interrupted(Exception):
    pass


async def interrupt(*_):
    raise Interrupted


def play(script, **settings):
    async def main(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client)

    MqttCluster(**settings).run(main)


async def session_names(client):
    return [one.name for one in (await client.admin.mqtt.sessions()).sessions]


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """Three shards, of which some have not dispatched the last message."""
    path = tmp_path_factory.mktemp("mqtt-backup")

    async def source(cluster, client):
        publisher = await cluster.connect("clean", expiry_s=0)
        await publisher.subscribe("t")
        await publisher.publish("state", b"on", retain=True)
        for name in NAMES:
            sleeper = await cluster.connect(name, 1)
            await sleeper.subscribe("t", 2)
            await sleeper.close()
        busy = await cluster.connect("busy", 2, expiry_s=600, will=Will(Publication(b"t", b"will", 1)))
        busy.acknowledges = False
        await busy.subscribe("t")
        await busy.subscribe("$share/g/t")
        await publisher.publish("t", b"1", b"2", qos=2)
        await cluster.world.sleep_ms(300)
        leader_id = cluster.coordinator_of(NAMES[0])
        shard = cluster.component(leader_id).host.served[cluster.shard_index(NAMES[0])].shard
        cluster.call(leader_id, shard.following.follower.follow, {})
        await publisher.publish("t", b"3")
        await cluster.world.sleep_ms(300)
        assert cluster.session(NAMES[0]).inbox.count == 2
        facts = await create_backup(client, folder(path))
        assert (facts.counts["mqtt_sessions"], facts.counts["retained_messages"]) == (7, 1)

    play(source, partitions=3)
    return folder(path)


async def check_restored(cluster, client):
    assert await session_names(client) == ["$share/g/t", "busy", *NAMES]
    for name in NAMES:
        device = await cluster.connect(name, 2)
        assert device.session.is_present
        assert await device.wait_for(3) == [b"1", b"2", b"3"]
    await device.subscribe("state")
    await device.publish("t", b"4", qos=2)
    assert (await device.wait_for(5))[3:] == [b"on", b"4"]


def test_mqtt_sessions_continue_after_a_restore_with_another_partition_setting(backup):
    async def target(cluster, client):
        result = await restore_backup(client, backup)
        assert (result.counts["mqtt_sessions"], result.counts["retained_messages"], result.warnings) == (7, 1, ())
        busy = await client.admin.mqtt.describe_session("busy")
        assert (busy.state, busy.will_topic, busy.queued_count) == ("disconnected", None, 3)
        await check_restored(cluster, client)
        device = await cluster.connect("busy")
        assert sorted(await device.wait_for(8)) == [b"1", b"1", b"2", b"2", b"3", b"3", b"4", b"4"]
        assert (1, True) in [packet[:2] for packet in device.packets]
        assert b"will" not in [record.value for record in await cluster.logged()]

    play(target, seed=2, partitions=2)


def test_sessions_do_not_expire_in_a_backup_and_expired_messages_are_reported(tmp_path):
    async def source(cluster, client):
        sleeper, publisher = await cluster.connect("sleeper", expiry_s=3), await cluster.connect("clean", expiry_s=0)
        await sleeper.subscribe("t")
        await sleeper.close()
        await publisher.publish("t", b"brief", retain=True, properties=Properties(expiry_s=2))
        await publisher.publish("t", b"lasting")
        await cluster.world.sleep_ms(300)
        await create_backup(client, folder(tmp_path))

    async def target(cluster, _):
        await cluster.world.sleep_ms(6_000)
        cluster.world.driver.clock.skew_ms = -3_600_000
        async with cluster.world.connect(cluster.world.driver) as client:
            warnings = (await restore_backup(client, folder(tmp_path))).warnings
        assert len(warnings) == 1
        assert warnings[0].startswith("2 queued or retained MQTT messages have passed their expiry interval")
        await cluster.world.sleep_ms(1_500)
        assert await (await cluster.connect("sleeper")).wait_for(1) == [b"lasting"]

    play(source)
    play(target, seed=2)


@pytest.mark.long
def test_an_interrupted_restore_keeps_mqtt_shards_closed_through_a_failover(backup, monkeypatch):
    monkeypatch.setattr(importer, "RECORDS_MAX", 3)

    async def target(cluster, client):
        for name in ("early-1", "early-2", "early-3"):
            early = await cluster.connect(name)
            await early.subscribe("#")
            await early.close()
        with pytest.raises(BackupRefused, match="has MQTT sessions"):
            await restore_backup(client, backup)
        for name in ("early-1", "early-2", "early-3"):
            await client.admin.mqtt.delete_session(name)
        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(Targets, "open", interrupt)
            await restore_backup(client, backup)
        cluster.nodes[cluster.coordinator_of(NAMES[0])].crash()
        await cluster.world.sleep_ms(20_000)
        assert all(node.is_active for node in cluster.nodes.values())
        assert not cluster.shards()
        assert (
            "sessions and retained messages that the cluster had" in (await restore_backup(client, backup)).warnings[0]
        )
        await check_restored(cluster, client)

    play(target, seed=2, partitions=3)


@pytest.mark.parametrize("ending", ["deleted", "opened by hand"])
def test_an_abandoned_restore_leaves_empty_mqtt_shards(backup, monkeypatch, ending):
    flush = importer.Importer.flush

    async def flush_and_fail(self):
        await flush(self)
        if self._topic == MQTT_SESSIONS_TOPIC:
            raise Interrupted

    async def target(cluster, client):
        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(
                *(Targets, "open", interrupt) if ending == "deleted" else (importer.Importer, "flush", flush_and_fail)
            )
            await restore_backup(client, backup)
        if ending == "deleted":
            await client.admin.delete_topic("mqtt")
        else:
            await client.admin.alter_topic("mqtt", unset=["restore.id"])
        await cluster.world.sleep_ms(3_000)
        assert (len(cluster.shards()), await session_names(client), cluster.stored_kinds()) == (3, [], set())

    play(target, seed=2)


@pytest.mark.long
def test_mqtt_shards_in_use_are_protected_from_a_restore(backup):
    async def target(cluster, client):
        device = await cluster.connect("live")
        await device.subscribe("#")
        await device.close()
        with pytest.raises(BackupRefused, match="3 partitions in the backup, but 2"):
            await restore_backup(client, backup)

        await client.admin.create_topic("closed", partitions=1, config={"restore.id": "x"})
        for topic, count, pairs, problem in (
            ("mqtt", 2, [], "it is not being restored"),
            ("closed", 3, [], "has 2 partitions"),
            ("closed", 0, [], "cannot have partition"),
            ("closed", 2, [(records.line_key("mqtt", 0), encode_record(records.LineRecord("mqtt", 0)))], "kind of"),
            ("closed", 2, [(records.packet_id_key(1, 7), encode_record(records.Mark()))], "kind of"),
        ):
            topic_id = (await client.admin.describe_topic(topic)).topic_id
            mark = records.RestoreMark(topic_id, cluster.shard_index("live"), count)
            imports = importer.Importer(client._open(), MQTT_SESSIONS_TOPIC)
            await imports.add("shard", pairs, header=(records.RESTORE_MARK, encode_record(mark)))
            with pytest.raises(InvalidRequest, match=problem):
                await imports.flush()

        await cluster.world.sleep_ms(30_000)
        result = await restore_backup(client, backup, topics=["mqtt"])
        assert "mqtt_sessions" not in result.counts
        await cluster.world.sleep_ms(1_000)
        device = await cluster.connect("live")
        await device.publish("t", b"new")
        assert await device.wait_for(1) == [b"new"]
        assert await session_names(client) == ["live"]

    play(target, seed=2, partitions=2)


@pytest.mark.parametrize(("is_in_the_log", "has_packet_ids"), [(False, False), (True, False), (True, True)])
def test_a_staged_mqtt_message_is_restored_exactly_once(tmp_path, monkeypatch, is_in_the_log, has_packet_ids):
    message = Publication(b"t", b"once", 2)
    if has_packet_ids:  # as in a backup of release 0.13.0
        monkeypatch.setattr(mqtt, "_KINDS", tuple(sorted((*mqtt._KINDS, records.PACKET_ID))))

    async def source(cluster, client):
        sender, busy = await cluster.connect("sender"), await cluster.connect("busy")
        await cluster.on(0, asyncio.wait_for(busy.call(busy.session.publish, Publication(b"u", b"old", 2), 7), 5))
        empty = LineForwarder.empty

        async def stalled(self, line):
            if is_in_the_log:
                patch.setattr(Sessions, "forwarded", lambda *_: (_ for _ in ()).throw(Interrupted))
                with pytest.raises(Interrupted):
                    await empty(self, line)
            await asyncio.Event().wait()

        with monkeypatch.context() as patch:
            patch.setattr(LineForwarder, "empty", stalled)
            sender.call(sender.session.publish, message, 7)
            await cluster.world.sleep_ms(500)
            await sender.close()
            assert len(await cluster.logged()) == 1 + is_in_the_log
            await create_backup(client, folder(tmp_path))

    async def target(cluster, client):
        await restore_backup(client, folder(tmp_path))
        await cluster.connect("sender")
        assert sorted(record.value for record in await cluster.logged()) == [b"old", b"once"]
        # Both may have released the packet ID after the backup, so even an equal message can be a new one.
        for name, again in (("sender", message), ("busy", Publication(b"u", b"new", 2))):
            device = await cluster.connect(name)
            assert await device.call(device.session.publish, again, 7) is None
        assert sorted(record.value for record in await cluster.logged()) == [b"new", b"old", b"once", b"once"]

    play(source)
    play(target, seed=2)


@pytest.mark.parametrize("reloads", [False, True])
def test_another_message_with_an_unreleased_packet_id_is_stored(reloads):
    """A client that restarts never sends the PUBREL, and a cluster that starts from a cold copy has missed it."""

    async def script(cluster, _):
        for payload in (b"old", b"old", b"new", b"new"):
            device = await cluster.connect("device")
            assert await device.call(device.session.publish, Publication(b"t", payload, 2), 7) is None
            await device.close()
            await cluster.world.sleep_ms(1_500)
            if reloads:
                cluster.call(0, cluster.component(0).host.on_state, TopicPartition(MQTT_SESSIONS_TOPIC, 0), "active")
        assert [record.value for record in await cluster.logged()] == [b"old", b"new"]

    play(script, brokers=1, partitions=1)


def test_mqtt_cursors_and_retained_messages_end_within_a_log_that_is_restored_in_part(tmp_path):
    times = []

    async def source(cluster, client):
        device = await cluster.connect("d")
        await device.subscribe("t")
        await device.publish("t", b"before")
        await cluster.world.sleep_ms(1_000)
        times.append((await cluster.logged())[0].timestamp_ms + 500)
        await device.publish("t", b"after", b"last", retain=True)
        await device.wait_for(3)
        await device.close()
        await cluster.world.sleep_ms(3_000)
        await create_backup(client, folder(tmp_path))

    async def target(cluster, client):
        await restore_backup(client, folder(tmp_path), until_ms=times[0])
        assert [record.value for record in await cluster.logged()] == [b"before"]
        device = await cluster.connect("d")
        assert await device.subscribe("t") == 1
        await device.publish("t", b"new")
        assert await device.wait_for(2) == [b"last", b"new"]

    play(source)
    play(target, seed=2)
