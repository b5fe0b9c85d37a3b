"""One MQTT user at its limits, next to another; expired data; and permissions that are revoked later."""

import asyncio

import pytest
from support.sim.mqtt_sessions import Device, with_users

from logcluster.core.mqtt.messages import Properties, Publication
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import SessionRequest, Subscription, Will
from logcluster.model.caller import Caller
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.protocols.mqtt.core import retained as retained_core
from logcluster.protocols.mqtt.sessions import retained, writer

BRIEF = Properties(expiry_s=3)
MQTT = ResourceType.MQTT_TOPIC


async def exceeds(limit, work):
    with pytest.raises(MqttError, match=limit) as caught:
        await work
    assert caught.value.reason is Reason.QUOTA_EXCEEDED


@with_users({"sessions": 40_000})
async def test_the_share_of_sessions_holds_after_a_restart_and_is_released(cluster):
    device = await cluster.connect("device")
    await device.subscribe("$share/g/t")
    codes = await cluster.on(0, device.session.subscribe([Subscription(b"%d/#" % n, 1) for n in range(100)]))
    assert (codes[0], codes[-1].reason) == (1, Reason.QUOTA_EXCEEDED)
    await device.close()
    held = cluster.pools["mqtt_sessions"].used_bytes
    await cluster.restart()
    pool = cluster.pools["mqtt_sessions"]
    assert 19_000 < pool.held_by("alice") == held <= 20_000
    await exceeds("mqtt_sessions", cluster.connect("another"))
    await exceeds("mqtt_sessions", cluster.connect("device", will=Will(Publication(b"t", bytes(5_000), 1))))
    await cluster.sleeper("other", "t", user="bob")
    device = await cluster.connect("device", will=Will(Publication(b"t", b"small", 1)))
    assert await device.subscribe("0/#", 2) == 2
    with pytest.raises(MqttError, match="mqtt_sessions"):
        device.call(device.session.add_alias_bytes, 4_000)
    device = await cluster.connect("device", clean=True, expiry_s=0)
    device.call(device.session.add_alias_bytes, 4_000)
    await device.close()
    await cluster.wait(lambda: not pool.held_by("alice"))
    cluster.call(0, cluster.component(0).host.stop)
    await cluster.wait(lambda: not pool.used_bytes)


@with_users(sessions_max=2, subscriptions_max=1, queued_messages_max=1)
async def test_counted_limits_have_a_share_and_leave_a_trace(cluster):
    device = await cluster.connect("device")
    await exceeds("share of mqtt.sessions_max", cluster.connect("another"))
    for topic_filter in ("a", "b", "/" * 70):
        await device.subscribe(topic_filter)
    await device.close()
    await (await cluster.connect("other", user="bob")).publish("a", b"1", b"2")
    await cluster.world.sleep_ms(100)
    limits = "mqtt.sessions_max", "mqtt.subscriptions_max", "mqtt.queued_messages_max", "mqtt_topic_length"
    assert +cluster.pools.refusals == dict.fromkeys(limits, 1)


@with_users({"qos2": 4_000})
async def test_unreleased_packet_ids_count_against_their_user(cluster):
    async def publish(device, packet_id):
        return await device.session.publish(Publication(b"t", b"", 2), packet_id)

    device = await cluster.connect("device")
    for packet_id in range(1, 11):
        assert await cluster.on(0, publish(device, packet_id)) is None
    await device.close()
    await cluster.restart()
    device = await cluster.connect("device")
    assert await cluster.on(0, publish(device, 10)) is None, "a repetition takes nothing"
    assert await cluster.on(0, publish(device, 11)) is not None
    assert device.error.reason is Reason.QUOTA_EXCEEDED
    assert not await (await cluster.connect("other", user="bob")).publish("t", b"x", qos=2)
    await cluster.connect("device", clean=True)
    assert not cluster.pools["mqtt_qos2"].used_bytes


@with_users({"requests": 40_000})
async def test_waiting_requests_count_against_their_user(cluster):
    first, second, other = [await cluster.connect(str(n), user=u) for n, u in enumerate(("alice", "alice", "bob"))]
    first.call(first.session.publish, Publication(b"t", bytes(12_000), 2), 1)
    assert [bool(one.session.publish_delay_ms(is_exactly_once=True)) for one in (second, other)] == [True, False]
    filters = [b"%1000d" % number for number in range(20)]
    await exceeds("mqtt_requests", cluster.on(0, second.session.subscribe([Subscription(f, 1) for f in filters])))
    await exceeds("mqtt_requests", cluster.on(0, second.session.unsubscribe(filters)))
    await cluster.on(0, other.session.unsubscribe(filters[:5]))
    await cluster.wait(lambda: not cluster.pools["mqtt_requests"].used_bytes)


@with_users({"deliveries": 400_000})
async def test_stalled_clients_hold_only_their_share_and_lose_nothing(cluster):
    stalled = [await cluster.connect(f"stalled-{number}") for number in range(20)]
    for number, device in enumerate(stalled):
        await device.subscribe("large", number % 3)
        device.reads = False
    own, other = await cluster.connect("own"), await cluster.connect("other", user="bob")
    await own.subscribe("small")
    await other.subscribe("large")
    payloads = [b"%20000d" % number for number in range(8)]
    await other.publish("large", *payloads, qos=2)
    assert await other.wait_for(8) == payloads
    await cluster.world.sleep_ms(3_000)
    queued = [item[3] for one in stalled for item in one.session._attachment.window._queue or ()]
    cached = [e for n in range(20) for chunk in cluster.session(f"stalled-{n}").inbox._chunks for e in chunk.entries]
    pool = cluster.pools["mqtt_deliveries"]
    assert sum(map(len, queued + cached)) <= pool.held_by("alice") * 1.05
    assert pool.held_by("alice") < 1.2 * pool.share_bytes
    assert cluster.pools.refusals["pools.mqtt_deliveries_bytes_max"]
    await other.publish("small", *[bytes(500)] * 5)
    await own.wait_for(5)
    for device in stalled:
        device.reads = True
        device.call(device.on_outgoing)
    await cluster.wait(lambda: all(device.payloads == payloads for device in stalled))
    await cluster.wait(lambda: not cluster.pools["mqtt_deliveries"].used_bytes)


@with_users({"deliveries": 400_000})
async def test_unacknowledged_messages_hold_no_memory_that_a_working_client_needs(cluster):
    *silent, working = devices = [await cluster.connect(str(number)) for number in range(12)]
    for device in devices:
        await device.subscribe("t")
        device.acknowledges = device is working
    await working.publish("t", *[bytes(60_000)] * 8)
    await working.wait_for(8)
    await cluster.world.sleep_ms(5_000)
    assert ({len(one.packets) for one in silent}, cluster.pools["mqtt_deliveries"].used_bytes) == ({5}, 0)


@with_users(queued_messages_max=3)
async def test_a_session_that_waits_for_memory_drops_nothing(cluster):
    device, pool = await cluster.connect("device"), cluster.pools["mqtt_deliveries"]
    await device.subscribe("t")
    pool.add("alice", pool.bytes_max)
    for _ in range(8):
        await device.publish("t", bytes(2_000))
        await cluster.world.sleep_ms(100)
    assert not device.packets
    pool.add("alice", -pool.bytes_max)
    await device.wait_for(8)


@with_users({"windows": 1_024}, queued_messages_max=60)
async def test_a_reduced_window_lifts_the_queue_limit_only_while_the_client_acknowledges(cluster):
    cluster.pools["mqtt_windows"].add("alice", 1_024)
    device, dropped = await cluster.connect("device"), cluster.shards()[0].sessions.host.dropped
    await device.subscribe("t")
    device.acknowledges = False
    await device.publish("t", *[bytes(100)] * 50)
    await device.wait_for(20)
    device.call(device.session.acknowledge, 1)
    await device.wait_for(21)
    await device.publish("t", *[bytes(100)] * 50, qos=0)
    await cluster.world.sleep_ms(32_000)
    assert (len(device.packets), dropped) == (21, {})
    await device.publish("t", b"", qos=0)
    await cluster.wait(lambda: dropped)


@with_users()
async def test_a_shard_at_its_memory_limit_does_not_wait_for_the_next_write_to_the_store(cluster):
    cluster.monkeypatch.setattr(writer, "UNSTORED_BYTES_MAX", 10_000)
    device = await cluster.connect("device")
    await device.subscribe("t")
    for count in range(1, 9):
        if count == 6:  # as during a backup
            shard = cluster.shards()[0].writer.shard
            cluster.call(0, shard.standby.limit_to, shard.partition.high_watermark)
        await device.publish("t", bytes(20_000))
        await cluster.world.sleep_ms(100)
        assert len(device.packets) == count


@with_users({"queued": 20_000})
async def test_a_backlog_refuses_new_subscriptions_but_drops_nothing(cluster):
    await cluster.sleeper("sleeper", "t")
    await (await cluster.connect("publisher")).publish("t", *[bytes(10_000)] * 5)
    await cluster.wait(lambda: cluster.pools["mqtt_queued"].used_bytes)
    await cluster.restart()
    device = await cluster.connect("device")
    assert (await device.subscribe("t")).reason is Reason.QUOTA_EXCEEDED
    await cluster.sleeper("other", "t", user="bob")
    await (await cluster.connect("sleeper")).wait_for(5)
    assert await device.subscribe("t") == 1


@with_users(queued_messages_max=6)
async def test_expired_messages_leave_a_sleeping_session(cluster):
    await cluster.sleeper("sleeper", "t", 2)
    publisher = await cluster.connect("publisher")
    await publisher.publish("t", *[bytes(9_000)] * 2, properties=BRIEF)
    await publisher.publish("t", b"kept")
    await publisher.publish("t", *[bytes(9_000)] * 3, qos=2, properties=BRIEF)
    await cluster.world.sleep_ms(8_000)
    assert cluster.session("sleeper").inbox.size_bytes < 100
    assert cluster.shards()[0].sessions.host.dropped == {"expired": 5}
    await cluster.restart()
    await cluster.world.sleep_ms(2_000)
    await (await cluster.connect("publisher")).publish("t", *[b"new"] * 5)
    await cluster.world.sleep_ms(100)
    assert await (await cluster.connect("sleeper")).wait_for(6) == [b"kept", *[b"new"] * 5]
    host = cluster.shards()[0].sessions.host
    assert (host.queued_count, host.queued_bytes, host.dropped) == (0, 0, {})


@with_users()
async def test_a_client_that_returns_during_a_purge_finishes_its_qos_2_message(cluster):
    device = await cluster.connect("device", receive_max=2)
    await device.subscribe("t", 2)
    device.acknowledges = False
    for qos, payload in ((2, b"seen"), (1, b"unacknowledged")):
        await device.publish("t", payload, qos=qos, properties=BRIEF)
    await device.publish("t", b"kept")
    await device.publish("t", bytes(9_000), properties=BRIEF)
    await device.wait_for(2)
    await device.close()
    inbox = cluster.session("device").inbox
    await cluster.wait(lambda: inbox.purged_count)
    assert await (await cluster.connect("device")).wait_for(2) == [b"seen", b"kept"]
    assert (inbox.count, inbox.size_bytes) == (0, 0)


@with_users({"retained": 100_000})
async def test_retained_messages_have_a_share_until_they_are_deleted_or_expire(cluster):
    device = await cluster.connect("device")
    await device.publish("brief", bytes(45_000), retain=True, properties=Properties(expiry_s=20))
    await device.publish("deleted", b"x", retain=True)
    await cluster.restart()
    device, other = await cluster.connect("device"), await cluster.connect("other", user="bob")
    await other.publish("other", b"x", retain=True)
    async with cluster.root.producer() as producer:
        await producer.send("mqtt", bytes(999), key=b"log", headers={"mqtt.retain": b"1", "mqtt.principal": b"bob"})
    await cluster.world.sleep_ms(5_000)
    assert 0 < cluster.pools["mqtt_retained"].held_by("bob") < 999
    await exceeds("mqtt_retained", device.publish("more", bytes(9_000), retain=True))
    assert not await other.publish("other", bytes(9_000), retain=True)
    assert not await device.publish("deleted", b"", retain=True)
    await cluster.world.sleep_ms(20_000)
    assert await cluster.stored_retained() == [b"log", b"other"]
    assert not await device.publish("more", bytes(9_000), retain=True)


@with_users()
async def test_a_few_retained_messages_stop_counting_when_they_are_deleted_or_expire(cluster):
    device, pool = await cluster.connect("device"), cluster.pools["mqtt_retained"]
    await device.publish("brief", bytes(1_000), retain=True, properties=Properties(expiry_s=45))
    await device.publish("deleted", bytes(5_000), retain=True)
    await cluster.world.sleep_ms(22_000)
    assert pool.used_bytes > 6_000
    await device.publish("deleted", b"", retain=True)
    await cluster.world.sleep_ms(22_000)
    assert 1_000 < pool.used_bytes < 2_000
    await cluster.world.sleep_ms(22_000)
    assert not pool.used_bytes


@with_users({"retained": 20_000})
async def test_small_retained_messages_and_wills_have_a_bounded_overdraft(cluster):
    async def retain(topic, size, **options):
        assert not await device.publish(topic, bytes(size), retain=True, **options)
        await cluster.world.sleep_ms(4_000)

    async def leave_will(topic, size):
        dying = await cluster.connect("dying", will=Will(Publication(topic.encode(), bytes(size), 1, retain=True)))
        await dying.close(publishes_will=True)
        await cluster.world.sleep_ms(4_000)

    device = await cluster.connect("device")
    await retain("large", 9_900)
    await retain("status", 1)
    await exceeds("mqtt_retained", retain("t", 1, properties=Properties(correlation_data=bytes(2_000))))
    await exceeds("mqtt_retained", leave_will("t", 2_000))
    for store in (retain, leave_will):
        for number in range(4):
            await store(f"{store.__name__}/{number}", 1_000)
        await exceeds("mqtt_retained", store("t", 1))
    assert not await (await cluster.connect("other", user="bob")).publish("other", bytes(5_000), retain=True)


@with_users()
async def test_deleting_an_expired_retained_message_spares_its_successor(cluster):
    device = await cluster.connect("device")
    for topic in ("expired", "recent", "stored"):
        await device.publish(topic, b"old", retain=True, properties=BRIEF)
    keeper, has_read, may_return = cluster.keeper, asyncio.Event(), asyncio.Event()
    read = keeper.writer.page

    async def slow_page(*keys):
        pairs = await read(*keys)
        has_read.set()
        await may_return.wait()
        return pairs

    keeper.writer.page = slow_page
    await has_read.wait()
    await device.publish("stored", b"new", retain=True)
    await cluster.world.sleep_ms(3_000)
    await device.publish("recent", b"new", retain=True)
    await cluster.wait(lambda: list(keeper._recent) == [b"recent"])
    may_return.set()
    await cluster.world.sleep_ms(3_000)
    assert await cluster.stored_retained() == [b"recent", b"stored"]


async def retain_many(cluster):
    """Retain 40 messages, which take many rounds to find."""
    for name in ("RESPONSE_BYTES_MAX", "USER_SEARCH_BYTES"):
        cluster.monkeypatch.setattr(retained, name, 100)
    publisher = await cluster.connect("publisher")
    for number in range(40):
        await publisher.publish(f"t/{number:02}", b"old", retain=True)
    return publisher


@with_users(queued_messages_max=24)
async def test_a_filter_may_match_more_retained_messages_than_its_session_holds(cluster):
    publisher, device = await retain_many(cluster), await cluster.connect("device", user="bob")
    device.reads = False
    subscribing = asyncio.ensure_future(device.subscribe("t/#"))
    await cluster.wait(lambda: device.session.delivers_early)
    for topic, payload in (("t/00", b"new"), ("t/01", b""), ("t/39", b"new")):
        await publisher.publish(topic, payload, retain=True)
    await cluster.world.sleep_ms(2_000)
    device.reads = True
    device.call(device.on_outgoing)
    assert await subscribing == 1
    await cluster.world.sleep_ms(500)
    last = {entry.topic: entry.payload for _, _, entry in device.packets}
    assert (list(last.values()), len(device.packets)) == ([b"new", b"", *[b"old"] * 37, b"new"], 42)
    device.reads = False
    assert (await device.subscribe("#")).reason is Reason.QUOTA_EXCEEDED
    assert +cluster.pools.refusals == {"mqtt_unread_retained_messages": 1}


@with_users()
async def test_a_large_search_does_not_hold_up_the_subscription_of_another_user(cluster):
    device, other = await retain_many(cluster), await cluster.connect("other", user="bob")
    large = asyncio.ensure_future(device.subscribe("#"))
    await cluster.wait(lambda: device.packets)
    assert await other.subscribe("t/07") == 1
    assert not large.done()
    assert (await large, len(await device.wait_for(40)), other.payloads) == (1, 40, [b"old"])


@with_users()
async def test_a_search_is_repeated_if_too_much_changes_meanwhile(cluster):
    cluster.monkeypatch.setattr(retained_core, "CHANGES_BYTES_MAX", 1)
    device, client, searches = await cluster.connect("device"), cluster.component(0).host.retained, []
    find_some = client.find_some

    async def slow_search(*arguments):
        searches.append(await find_some(*arguments))
        await asyncio.sleep(1)
        return searches[-1]

    client.find_some = slow_search
    subscribing = asyncio.ensure_future(device.subscribe("t"))
    await cluster.wait(lambda: searches)
    await device.publish("t", b"old", b"new", retain=True)
    assert (await subscribing, await device.wait_for(1), len(searches)) == (1, [b"new"], 2)


@with_users()
async def test_a_will_is_authorized_when_it_is_due(cluster):
    await cluster.add_acls(Acl.allow("Role:fleet", AclOperation.WRITE, MQTT, "${client_id}", host="10.0.0.7"))
    await cluster.sleeper("watcher", "#")
    devices = {}
    for name, user, delay_s in [
        ("allowed", "alice", 5),
        ("role", "token", 5),
        ("deleted", "bob", 5),
        ("denied/delayed", "alice", 5),
        ("denied/at-once", "alice", 0),
        ("denied/lost", "alice", 0),
    ]:
        device = devices[name] = Device(cluster, 0)
        caller = Caller(user, "mqtt", "10.0.0.7", name, roles=("fleet",))
        request = SessionRequest(False, 60, will=Will(Publication(name.encode(), name.encode(), 1), delay_s))
        device.session = await cluster.on(0, cluster.component(0).requests.connect(caller, request, device))
        if delay_s:
            await device.close(publishes_will=True)
    await cluster.root.admin.delete_user("bob")
    await cluster.add_acls(
        Acl.deny("User:alice", AclOperation.WRITE, MQTT, "denied/#"),
        Acl.allow("User:*", AclOperation.WRITE, MQTT, "deleted"),
    )
    await devices["denied/at-once"].close(publishes_will=True)
    await cluster.restart()
    watcher = await cluster.connect("watcher")
    await cluster.world.sleep_ms(8_000)
    assert watcher.payloads == [b"allowed", b"role"]
    assert cluster.shards()[0].sessions.host.dropped["refused"] == 3


@with_users()
async def test_a_stored_session_gets_nothing_that_its_user_may_no_longer_read(cluster):
    await cluster.sleeper("sleeper", "#")
    await cluster.sleeper("sleeper", "$share/g/secret")
    publisher = await cluster.connect("publisher", user="bob")
    await publisher.publish("secret", b"before")
    await cluster.add_acls(Acl.deny("User:alice", AclOperation.READ, MQTT, "secret"))
    await publisher.publish("secret", b"after")
    await publisher.publish("public", b"public")
    await cluster.restart()
    assert await (await cluster.connect("sleeper")).wait_for(1) == [b"public"]
