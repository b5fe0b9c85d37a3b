"""MQTT sessions in a simulated cluster, below the listener."""

import asyncio
import gc
from collections import Counter

import pytest
from support.sim.mqtt_sessions import scenario

from logcluster.broker.requests.access import Access, Operation
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.mqtt import records
from logcluster.core.mqtt.codec.properties import entry_properties
from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import Will
from logcluster.model.errors import InvalidRecord, MessageTooLarge
from logcluster.model.rights import Acl, AclOperation, ResourceType, User
from logcluster.protocols.mqtt.core import dispatch
from logcluster.protocols.mqtt.core.forwarding import Staged
from logcluster.protocols.mqtt.core.inbox import Inbox
from logcluster.protocols.mqtt.core.outgoing import Window
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.sessions import feed, log_topics
from logcluster.protocols.mqtt.sessions.handover import Handover
from logcluster.protocols.mqtt.sessions.links import Attachment
from logcluster.protocols.mqtt.sessions.requests import MqttSession

NUMBERS = [b"%d" % number for number in range(300)]


def will(delay_s=0):
    return Will(Publication(b"status", b"offline", 1), delay_s)


@scenario()
async def test_an_mqtt_subscription_gets_what_follows_it_at_the_lower_qos(cluster):
    publisher, subscriber = await cluster.connect("publisher", 0), await cluster.connect("subscriber", 1)
    await subscriber.subscribe("keeps/the/shard/following")
    await publisher.publish("a/b", b"early")
    assert await subscriber.subscribe("a/+", 1, identifier=7) == 1
    await subscriber.subscribe("a/#", 0)
    for qos in (0, 1, 2):
        assert not await publisher.publish("a/b", b"%d" % qos, qos=qos)
    assert await subscriber.wait_for(3) == [b"0", b"1", b"2"]
    assert [(entry.qos, entry.properties) for _, _, entry in subscriber.packets] == [
        (q, b"\x0b\x07") for q in (0, 1, 1)
    ]


@scenario()
async def test_a_sleeping_mqtt_session_is_read_from_the_store_and_leaves_nothing_behind(cluster):
    publisher, sleeper = await cluster.connect("publisher", expiry_s=0), await cluster.connect("sleeper", 1)
    await sleeper.subscribe("t", 2)
    await sleeper.close()
    payloads = [number * 1_000 for number in NUMBERS]
    await publisher.publish("t", b"not queued", qos=0)
    await publisher.publish("t", *payloads, qos=2)
    await cluster.world.sleep_ms(3_000)
    assert not cluster.session("sleeper").inbox._chunks
    sleeper = await cluster.connect("sleeper", 2, receive_max=7)
    assert sleeper.session.is_present
    assert await sleeper.wait_for(len(payloads)) == payloads
    await sleeper.close()
    await publisher.publish("t", *NUMBERS)
    await cluster.world.sleep_ms(100)
    await (await cluster.connect("sleeper", clean=True, expiry_s=0)).close()
    await publisher.close()
    await cluster.world.sleep_ms(5_000)
    assert cluster.stored_kinds() == {records.CURSORS, records.LINE}
    assert [(shard.sessions.host.queued_count, shard.sessions.host.queued_bytes) for shard in cluster.shards()] == [
        (0, 0)
    ] * 2


@scenario()
async def test_unacknowledged_mqtt_messages_are_sent_again_with_their_packet_ids(cluster):
    publisher, first = await cluster.connect("publisher"), await cluster.connect("device", 1, receive_max=2)
    first.acknowledges = False
    await first.subscribe("t", 1)
    await publisher.publish("t", b"a", b"b", b"c")
    assert await first.wait_for(2) == [b"a", b"b"]
    second = await cluster.connect("device", 2)
    assert await second.wait_for(3) == [b"a", b"b", b"c"]
    assert first.error.reason is Reason.SESSION_TAKEN_OVER
    assert [packet[:2] for packet in second.packets] == [(1, True), (2, True), (3, False)]


@scenario()
async def test_a_clean_mqtt_session_does_not_notice_the_failover_of_its_shard(cluster):
    await cluster.connect("first")
    victim = cluster.coordinator_of("device")
    broker_id = (victim + 1) % 3
    publisher = await cluster.connect("publisher", broker_id)
    device = await cluster.connect("device", broker_id, clean=True, expiry_s=0, will=will())
    await device.subscribe("#", 2)
    await publisher.publish("t", *NUMBERS[:100], qos=2)
    await cluster.wait(lambda: device.packets)
    cluster.nodes[victim].crash()
    await publisher.publish("t", *NUMBERS[100:], qos=2)
    await cluster.world.sleep_ms(6_000)
    assert (device.payloads, device.error) == (NUMBERS, None)
    assert not any(is_repeat for _, is_repeat, _ in device.packets)


@scenario()
async def test_an_mqtt_will_is_published_once_when_the_broker_of_its_device_dies(cluster):
    watcher = await cluster.connect("watcher", 0)
    await watcher.subscribe("status")
    await cluster.connect("device", 1, will=will())
    await (await cluster.connect("polite", 1, will=will())).close()
    cluster.nodes[1].crash()
    await cluster.world.sleep_ms(8_000)
    assert watcher.payloads == [b"offline"]


@scenario()
async def test_a_delayed_mqtt_will_waits_for_its_delay_or_the_end_of_the_session(cluster):
    watcher = await cluster.connect("watcher")
    await watcher.subscribe("status")
    await (await cluster.connect("returns", will=will(5))).close(publishes_will=True)
    await (await cluster.connect("expires", will=will(60), expiry_s=8)).close(publishes_will=True)
    await (await cluster.connect("stays-away", will=will(5))).close(publishes_will=True)
    await cluster.world.sleep_ms(4_000)
    await cluster.connect("returns")
    assert not watcher.packets
    await cluster.world.sleep_ms(2_000)
    assert len(watcher.packets) == 1
    await cluster.world.sleep_ms(3_000)
    assert len(watcher.packets) == 2
    assert not (await cluster.connect("expires")).session.is_present


@scenario()
async def test_the_will_of_a_replaced_mqtt_connection_precedes_the_messages_of_the_new_one(cluster):
    await cluster.connect("device", 0, will=will())
    await (await cluster.connect("device", 1)).publish("status", b"online")
    assert [record.value for record in await cluster.logged()] == [b"offline", b"online"]


@scenario()
async def test_retained_mqtt_messages_come_from_memory_and_from_the_store(cluster):
    publisher = await cluster.connect("publisher")
    for topic in ("a/stored", "a/replaced", "a/deleted", "b/other"):
        await publisher.publish(topic, b"old", retain=True)
    await publisher.publish("a/expired", b"old", retain=True, properties=Properties(expiry_s=1))
    await cluster.world.sleep_ms(3_000)
    await publisher.publish("a/replaced", b"new", retain=True, qos=2)
    await publisher.publish("a/deleted", b"", retain=True)
    subscriber = await cluster.connect("subscriber", 1)
    await subscriber.subscribe("a/+")
    await subscriber.subscribe("a/+", retain_handling=1)
    await subscriber.subscribe("$share/g/a/+")
    await subscriber.wait_for(2)
    found = [(entry.topic, entry.payload, entry.retain) for _, _, entry in subscriber.packets]
    assert found == [(b"a/replaced", b"new", True), (b"a/stored", b"old", True)]


@scenario()
async def test_a_shared_mqtt_subscription_queues_for_sleeping_members_and_ends_with_the_last(cluster):
    publisher = await cluster.connect("publisher")
    stuck, active = await cluster.connect("stuck", 1, receive_max=5), await cluster.connect("active", 2)
    stuck.acknowledges = False
    assert [await member.subscribe("$share/g/t", 2) for member in (stuck, active)] == [1, 1]
    await publisher.publish("t", *NUMBERS)
    assert len(await active.wait_for(295)) == 295
    await stuck.close()
    assert sorted(await active.wait_for(300)) == sorted(NUMBERS)
    await active.close()
    await publisher.publish("t", b"while asleep")
    await cluster.world.sleep_ms(6_000)
    active = await cluster.connect("active", 0)
    assert await active.wait_for(1) == [b"while asleep"]
    await cluster.connect("stuck", clean=True)
    await active.unsubscribe("$share/g/t")
    await cluster.world.sleep_ms(100)
    assert cluster.session("$share/g/t") is None


@scenario()
async def test_a_shared_mqtt_subscription_gives_only_qos_1_to_a_second_member(cluster):
    await cluster.connect("first")
    broker_id = (cluster.coordinator_of("$share/g/t") + 1) % 3
    publisher, lost = await cluster.connect("publisher", broker_id), await cluster.connect("lost", broker_id)
    await lost.subscribe("$share/g/t")
    lost.reads = False
    for qos in (0, 1):
        await publisher.publish("t", b"%d" % qos, qos=qos)
    other = await cluster.connect("other", broker_id)
    await other.subscribe("$share/g/t")
    await lost.close()
    assert await other.wait_for(1) == [b"1"]
    assert not other.packets[0][1]


@scenario(partitions=1, **{"broker.impairment_timeout_ms": 600_000})  # the shard must not move
async def test_an_mqtt_connect_with_a_will_is_not_repeated_after_its_link_is_lost(cluster):
    watcher = await cluster.connect("watcher")
    await watcher.subscribe("status")
    leader = cluster.coordinator_of("device")
    # The takeovers need the leader of the log, so that must not be cut off.
    first, second = sorted(set(cluster.nodes) - {leader}, key=lambda one: one == cluster.log_leader_of("status"))
    await (await cluster.connect("device", first)).close()
    await cluster.connect("device", first)  # opens the link
    network, names = cluster.world.network, (cluster.nodes[leader].name, cluster.nodes[first].name)
    network.cut(*names)
    unanswered = asyncio.ensure_future(cluster.connect("device", first, will=will()))
    await cluster.wait(lambda: cluster.session("device").record.will is not None)
    current = await cluster.connect("device", second)
    network.reset(*names)
    network.heal(*names)
    with pytest.raises(MqttError, match="unknown"):
        await unanswered
    await cluster.world.sleep_ms(3_000)
    assert (current.error, [record.value for record in await cluster.logged()]) == (None, [b"offline"])


@scenario()
async def test_an_mqtt_subscription_waits_for_retained_messages_that_lag(cluster):
    device = await cluster.connect("device")
    await device.subscribe("keeps/the/shard/following")
    broker_id = next(one for one in cluster.nodes if cluster.component(one).host.keeper is not None)
    following = cluster.component(broker_id).host.keeper.following
    cluster.call(broker_id, following.stop)
    await device.publish("t", b"new", retain=True)
    await cluster.world.sleep_ms(100)
    subscribing = asyncio.ensure_future(device.subscribe("t"))
    await cluster.world.sleep_ms(300)
    assert not subscribing.done()
    cluster.call(broker_id, following.start)
    await subscribing
    assert await device.wait_for(1) == [b"new"]


@scenario(subscriptions_max=2, sessions_max=1, partitions=1)
async def test_the_limits_of_mqtt_sessions_refuse_what_is_new(cluster):
    device = await cluster.connect("device")
    codes = [await device.subscribe(topic_filter) for topic_filter in ("a", "b", "c", "a")]
    assert [getattr(code, "reason", code) for code in codes] == [1, 1, Reason.QUOTA_EXCEEDED, 1]
    for client_id, user, reason in [
        ("other", "alice", Reason.QUOTA_EXCEEDED),
        ("device", "mallory", Reason.NOT_AUTHORIZED),
        ("$share/g/t", "alice", Reason.CLIENT_IDENTIFIER_NOT_VALID),
    ]:
        with pytest.raises(MqttError) as caught:
            await cluster.connect(client_id, user=user)
        assert caught.value.reason is reason


@scenario()
async def test_qos_0_for_a_slow_mqtt_client_waits_in_its_inbox_and_keeps_its_order(cluster):
    publisher, device = await cluster.connect("publisher"), await cluster.connect("device", 1)
    await device.subscribe("t", 0)
    device.reads = False
    payloads = [number.ljust(10_000) for number in NUMBERS]
    await publisher.publish("t", *payloads)
    await cluster.world.sleep_ms(1_000)
    assert len(device.session._attachment.window._queue) < 60
    device.reads = True
    device.call(device.on_outgoing)
    assert await device.wait_for(300) == payloads


@scenario(partitions=1)
async def test_a_record_with_many_mqtt_subscribers_is_dispatched_in_steps(cluster):
    cluster.monkeypatch.setattr(dispatch, "STEP_BYTES", 1_000)
    devices = [await cluster.connect(f"device-{number}", number % 3) for number in range(10)]
    for device in devices:
        await device.subscribe("t", no_local=True)
    await devices[3].publish("t", b"a", b"b")
    await devices[-1].wait_for(2)
    assert [device.payloads for device in devices] == [[] if one is devices[3] else [b"a", b"b"] for one in devices]


@scenario(topics="sensors/#=telemetry")
async def test_a_mapped_topic_publishes_only_under_its_own_mqtt_filters(cluster):
    device = await cluster.connect("device")
    await device.subscribe("#")
    await device.publish("sensors/1", b"20")
    assert [(record.key, record.value) for record in await cluster.logged("telemetry")] == [(b"sensors/1", b"20")]
    async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
        for key in (b"doors/open", b"sensors/+", b"sensors/\xff", None):
            with pytest.raises(InvalidRecord, match="its key"):
                await producer.send("telemetry", b"from the log", key=key)
        for options in ({}, {"delay_ms": 100}):
            with pytest.raises(InvalidRecord, match="maps its key to another topic"):
                await producer.send("mqtt", b"from the default topic", key=b"sensors/1", **options)
        await producer.send("mqtt", b"unchecked", key=b"sensors/1", headers={"mqtt.client_id": b"forged"})
        await producer.send("telemetry", b"from the log", key=b"sensors/1")
    assert await device.wait_for(2) == [b"20", b"from the log"]
    assert sum(cluster.component(one).host.dropped_before["invalid_record"] for one in cluster.nodes) == 1


@scenario(brokers=1)
async def test_a_compressed_record_that_is_too_large_to_publish_is_refused(cluster):
    device = await cluster.connect("device")
    await device.subscribe("t")
    await device.publish("t", b"first")
    async with cluster.world.connect(cluster.world.driver) as client, client.producer(compression="zstd") as producer:
        with pytest.raises(MessageTooLarge, match="MQTT"):
            await producer.send("mqtt", bytes(5_000_000), key=b"t")
        await producer.send("mqtt", bytes(4_000_000), key=b"t")
    assert list(map(len, await device.wait_for(2))) == [5, 4_000_000]


@scenario(brokers=1)
async def test_the_headers_of_other_producers_reach_mqtt_subscribers_or_are_refused(cluster):
    async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
        await client.admin.create_topic("mqtt")
        await producer.send("mqtt", b"no key is needed while nobody uses MQTT")
        device = await cluster.connect("device")
        await device.subscribe("#")
        for headers in (
            {"long": b"x" * 65_536},
            {"binary": bytes(50_000)},
            {"line\n": b""},
            {"mqtt.retain": b"yes"},
            {"mqtt.qos": b"3"},
            {"mqtt.response_topic": b"#"},
            {"mqtt.message_expiry_interval": b"1h"},
            {str(number): b"" for number in range(257)},
        ):
            with pytest.raises(InvalidRecord, match="header"):
                await producer.send("mqtt", b"", key=b"t", headers=headers)
        await producer.send("mqtt", b"", key=b"t", headers=[("a", b"1"), ("a", b"\xff\0"), ("b", None)])
    await device.wait_for(1)
    assert entry_properties(device.packets[0][2]).user == (("a", "1"), ("a;base64", "/wA="), ("b;null", ""))


@scenario()
async def test_the_time_to_live_of_a_record_applies_to_mqtt_clients(cluster):
    device = await cluster.connect("device")
    async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
        for key, ttl_ms in ((b"short", 500), (b"long", 60_000)):
            await producer.send("mqtt", key, key=key, headers={"mqtt.retain": b"1"}, ttl_ms=ttl_ms)
    await device.publish("own", b"own", retain=True, properties=Properties(user=(("logcluster.expires_at_ms", "1"),)))
    await cluster.world.sleep_ms(1_000)
    await device.subscribe("#")
    assert await device.wait_for(2) == [b"long", b"own"]
    assert [(bool(one.expires_at_ms), bool(one.properties)) for _, _, one in device.packets] == [
        (True, False),
        (False, True),
    ]


@scenario()
async def test_a_member_that_is_denied_a_part_of_a_shared_subscription_takes_none_of_it(cluster):
    members = [await cluster.connect(user, user=user) for user in ("alice", "root")]
    for member in members:
        await member.subscribe("$share/g/t/#")
    grants = [
        Acl.allow("User:alice", AclOperation.READ, kind, "*") for kind in (ResourceType.MQTT_TOPIC, ResourceType.GROUP)
    ]
    denial = Acl.deny("User:alice", AclOperation.READ, ResourceType.MQTT_TOPIC, "t/secret")
    rights = RightsImage(users={"root": User(name="root", is_super=True)}, acls=dict.fromkeys([*grants, denial]))
    cluster.monkeypatch.setattr(cluster.component(0).requests.access, "_rights", lambda: rights)
    cluster.monkeypatch.setattr(Access, "_judge", allowing_nodes(Access._judge))
    await members[1].publish("t/secret", *NUMBERS[:10])
    assert sorted(await members[1].wait_for(10)) == NUMBERS[:10]
    assert (await members[0].subscribe("$share/g/t/#")).reason is Reason.NOT_AUTHORIZED


def allowing_nodes(judge):
    """The simulated nodes have no secret with which to prove what they are."""
    return lambda access, caller, operation, name: (
        operation is Operation.ACT_AS_NODE or judge(access, caller, operation, name)
    )


@scenario(client_ids_match_users=True)
async def test_mqtt_client_ids_can_be_tied_to_their_users(cluster):
    for client_id in ("alice", "alice:lamp", "auto-" + "0" * 32):
        await cluster.connect(client_id)
    for client_id in ("bob", "alice2", "auto-lamp"):
        with pytest.raises(MqttError, match="must be the user name"):
            await cluster.connect(client_id)


@scenario()
async def test_mqtt_continues_after_its_topic_is_deleted(cluster):
    device = await cluster.connect("device")
    await device.subscribe("t", 2)
    await device.publish("t", b"before", qos=2)
    await device.wait_for(1)
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.delete_topic("mqtt")
    await cluster.world.sleep_ms(500)
    await device.publish("t", b"after", qos=2)
    assert await device.wait_for(2) == [b"before", b"after"]


@scenario()
async def test_a_refused_qos_2_message_frees_its_packet_id(cluster):
    device = await cluster.connect("device")
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.alter_topic("mqtt", {"max.message.bytes": "2000"})
    await cluster.world.sleep_ms(200)

    async def publish(payload):
        return await device.session.publish(Publication(b"t", payload, 2), 9)

    assert (await cluster.on(0, publish(bytes(3_000)))).reason is Reason.QUOTA_EXCEEDED
    assert [await cluster.on(0, publish(payload)) for payload in (b"fits", b"fits")] == [None, None]
    assert not await device.publish("t", *[bytes(1_000)] * 5)
    assert [len(record.value) for record in await cluster.logged()] == [4, *[1_000] * 5]


@scenario()
async def test_a_newly_mapped_topic_is_created_while_no_mqtt_client_is_connected(cluster):
    await (await cluster.connect("device")).close()
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.alter_settings({"mqtt.topics": "t=new"})
    await cluster.wait(lambda: "new" in cluster.nodes[0].node.context.image().topic_ids)


@scenario()
async def test_an_mqtt_mapping_does_not_take_the_name_of_a_queue(cluster):
    await (await cluster.connect("device")).close()
    async with cluster.world.connect(cluster.world.driver) as client:
        await client.admin.routing.create_virtual_host("shop")
        await client.admin.alter_settings({"mqtt.topics": "a=amqp.jobs,b=plain"})
        await cluster.world.sleep_ms(2_000)
        assert {*await client.admin.list_topics()} == {"mqtt", "plain"}


@scenario(topics="t=old")
async def test_the_former_mqtt_mapping_is_read_for_a_while_after_a_change(cluster):
    cluster.monkeypatch.setattr(log_topics, "FORMER_RULES_MS", 2_000)
    device = await cluster.connect("device")
    await device.subscribe("t")
    async with cluster.world.connect(cluster.world.driver) as client, client.producer() as producer:
        await client.admin.alter_settings({"mqtt.topics": "t=new"})
        await cluster.wait(lambda: cluster.component(0).host.access.topics.partition("new", 0))
        await device.publish("t", b"mapped")
        await device.wait_for(1)
        await producer.send("old", b"in flight", key=b"t")
        await cluster.world.sleep_ms(3_000)
        await producer.send("old", b"too late", key=b"t")
    await cluster.world.sleep_ms(500)
    assert device.payloads == [b"mapped", b"in flight"]
    assert [record.value for record in await cluster.logged("new")] == [b"mapped"]


@scenario(topics="t=old", partitions=1)
async def test_the_former_mqtt_mapping_is_read_until_the_shards_have_caught_up(cluster):
    cluster.monkeypatch.setattr(log_topics, "FORMER_RULES_MS", 500)
    cluster.monkeypatch.setattr(Handover, "prepare", lambda *_: asyncio.sleep(0))  # the transaction began just after it
    device = await cluster.connect("device")
    await device.subscribe("t")
    async with cluster.world.connect(cluster.world.driver) as client, client.producer(transactional_id="x") as producer:
        async with producer.transaction() as transaction:
            await transaction.send("old", b"open", key=b"t")
            await device.publish("t", b"held up")
            await client.admin.alter_settings({"mqtt.topics": "t=new"})
            await cluster.world.sleep_ms(2_000)
        assert await device.wait_for(2) == [b"open", b"held up"]
    await cluster.wait(lambda: not any(cluster.component(one).host.access.topics.map.former for one in cluster.nodes))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_returning_to_a_former_mqtt_mapping_does_not_revive_retained_messages(monkeypatch, is_restarted):
    @scenario(topics="a/#=old")
    async def run(cluster):
        cluster.monkeypatch.setattr(log_topics, "FORMER_RULES_MS", 2_000)

        async def remap(topic):
            async with cluster.world.connect(cluster.world.driver) as client:
                await client.admin.alter_settings({"mqtt.topics": f"a/#={topic}"})
            await cluster.world.sleep_ms(5_000)

        device = await cluster.connect("device")
        await device.publish("a/door", b"open", retain=True)
        await device.publish("a/alarm", b"on", retain=True)
        await remap("new")
        await device.publish("a/door", b"locked", retain=True)
        await device.publish("a/alarm", b"", retain=True)
        await device.close()
        for node in cluster.nodes.values() if is_restarted else ():
            await node.stop()
            node.start()
            await cluster.wait(lambda node=node: node.is_active)
        await remap("old")
        subscriber = await cluster.connect("subscriber")
        await subscriber.subscribe("a/+")
        await cluster.world.sleep_ms(1_000)
        assert subscriber.payloads == [b"locked"]

    run(monkeypatch)


def count_instances(*kinds):
    return Counter(type(thing).__name__ for thing in gc.get_objects() if isinstance(thing, kinds))


@scenario(partitions=1)
async def test_ended_mqtt_connections_and_leaderships_are_freed_without_the_garbage_collector(cluster):
    """A broker hardly ever runs a full collection, so a reference cycle is a leak."""
    kinds = Session, Inbox, Staged, Attachment, Window, MqttSession
    gc.collect()
    gc.disable()
    try:
        before = count_instances(*kinds)
        for client_id in ("sleeper", "clean", "replaced", "replaced"):
            device = await cluster.connect(client_id, will=will(), expiry_s=0 if client_id == "clean" else 60)
            await device.subscribe("t", 2)
            await device.subscribe("$share/g/t")
            await device.publish("t", b"message", qos=2)
            if client_id != "replaced":
                await device.close()
        await cluster.world.sleep_ms(15_000)  # in some schedules, one ended session is held for seconds
        assert count_instances(Attachment) - before == {"SessionAttachment": 1, "Member": 1}
        leader_id = cluster.coordinator_of("sleeper")
        await device.publish("t", b"not in the store yet")
        cluster.call(leader_id, cluster.component(leader_id).host.stop)
        await device.close()
        await cluster.world.sleep_ms(1_000)
        left = count_instances(*kinds) - before
    finally:
        gc.enable()
    assert left <= Counter(["SessionAttachment", "Window", "Member", "MqttSession"]), "only the last connection remains"


@scenario(partitions=1)
async def test_an_mqtt_message_after_a_quiet_period_is_delivered_at_once(cluster):
    cluster.monkeypatch.setattr(feed, "WAIT_MS", 250)
    device = await cluster.connect("device")
    await device.subscribe("t")
    for count in range(1, 6):
        await cluster.world.sleep_ms(1_800 + 90 * count)
        await device.publish("t", b"after a pause")
        await cluster.world.sleep_ms(30)
        assert len(device.packets) == count


@scenario()
async def test_mqtt_sessions_and_messages_are_kept_while_a_starting_clock_is_unconfirmed(cluster):
    publisher = await cluster.connect("publisher")
    for name in ("returns", "stays-away"):
        device = await cluster.connect(name, expiry_s=5)
        await device.subscribe("t")
        await device.close()
    await publisher.publish("t", b"kept", properties=Properties(expiry_s=4))
    now_ms = cluster.nodes[0].clock.now_ms()
    gap = range(now_ms + 2_000, now_ms + 6_000)
    with cluster.monkeypatch.context() as patch:
        for module in ("broker.cluster_clock", "protocols.mqtt.sessions.shard", "protocols.mqtt.sessions.requests"):
            patch.setattr(f"logcluster.{module}.time_gap", lambda _: gap)
        await cluster.world.sleep_ms(7_000)
        device = await cluster.connect("returns")
        assert await device.wait_for(1) == [b"kept"]
        assert cluster.session("stays-away") is not None
    await cluster.wait(lambda: cluster.session("stays-away") is None)
