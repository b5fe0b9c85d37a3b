"""A paused broker stores nothing for the MQTT connections that it has lost, and keeps those that it has not."""

import asyncio
from functools import partial
from unittest import mock

import pytest
from support.sim.firewall import reject_peers
from support.sim.mqtt_sessions import scenario

from logcluster.broker.metadata.pauses import RECOVERY_MS
from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.requests import Will
from logcluster.core.relay import outbox
from logcluster.protocols.mqtt.admin.administration import MqttAdministration
from logcluster.protocols.mqtt.sessions import publishing, shard
from logcluster.protocols.mqtt.sessions.forwarder import LineForwarder

pytestmark = pytest.mark.medium

WILL = Will(Publication(b"status", b"offline", 1, retain=True))
CLEAN = {"clean": True, "expiry_s": 0}


async def values(cluster, key=None):
    return [record.value for record in await cluster.logged() if key in (None, record.key)]


async def bystander_of(cluster, client_id):
    """Return a broker that leads neither the client's shard nor the log, which have one partition each."""
    await cluster.connect("first")
    return min(set(cluster.nodes) - {cluster.coordinator_of(client_id), cluster.log_leader_of("t")})


def send(device, topic, payload, qos=1):
    """Publish at once, as a listener does with the packets that it reads after a pause."""
    return device.call(device.session.publish, Publication(topic.encode(), payload, qos, retain=True), 1)


@pytest.mark.small
@scenario(partitions=1)
async def test_a_paused_broker_stores_nothing_for_the_connections_that_were_taken_over(cluster):
    paused = await bystander_of(cluster, "device")
    old = [await cluster.connect(f"device-{qos}", paused, clean=qos == 1) for qos in (0, 1, 2)]
    neighbour = await cluster.connect("neighbour", paused, **CLEAN)
    await old[0].subscribe("kept")
    cluster.nodes[paused].pause()
    for qos in (0, 1, 2):
        await (await cluster.connect(f"device-{qos}", (paused + 1) % 3)).publish("t", b"new")
    cluster.nodes[paused].resume()
    sessions = [device.session for device in old]
    outcomes = [send(device, "t", b"" if qos else b"old", qos) for qos, device in enumerate(old)]
    outcomes += [send(neighbour, "n", payload, qos) for qos, payload in enumerate((b"a", b"b"))]
    with pytest.raises(MqttError):
        await cluster.on(paused, sessions[0].unsubscribe([b"kept"]))
    await asyncio.wait(outcomes)
    assert await values(cluster) == [b"new"] * 3 + [b"a", b"b"]
    assert [session.is_cut_off for session in (*sessions[:2], neighbour.session)] == [True, True, False]
    assert (neighbour.error, outcomes[-1].result(), list(cluster.session("device-0").subscriptions)) == (
        None, None, [b"kept"],
    )  # fmt: skip


@scenario(partitions=1)
async def test_a_long_pause_ends_only_connections_with_a_will_and_nothing_to_lose(cluster):
    await cluster.connect("first")
    paused = cluster.log_leader_of("t")
    other = (paused + 1) % 3
    sensor = await cluster.connect("sensor", paused, will=WILL, **CLEAN)
    reader = await cluster.connect("reader", paused, will=WILL, **CLEAN)
    await reader.subscribe("t")
    publisher = await cluster.connect("publisher", other)
    cluster.nodes[paused].pause()
    await publisher.publish("t", b"queued")
    await cluster.world.sleep_ms(shard.SILENT_OWNER_MS + 5_000)
    cluster.nodes[paused].resume()
    await asyncio.wait([send(sensor, "status", b"online"), send(reader, "r", b"once")])
    assert (await reader.wait_for(1), reader.error) == ([b"queued"], None)
    assert await values(cluster) == [b"queued", b"offline", b"once"]


@scenario(partitions=1, **{"queues.failure_grace_ms": 10_000})
async def test_a_session_ends_with_the_process_of_its_broker_or_after_the_grace_period(cluster):
    victim = await bystander_of(cluster, "device")
    for fail, wait_ms in ((cluster.nodes[victim].pause, 13_000), (cluster.nodes[victim].crash, 6_000)):
        await (await cluster.connect("device", victim, will=WILL, **CLEAN)).subscribe("t")
        fail()
        await cluster.wait(lambda: cluster.session("device") is None, timeout_ms=wait_ms)
        if cluster.nodes[victim].is_paused:
            cluster.nodes[victim].resume()
            await cluster.world.sleep_ms(RECOVERY_MS + 1_000)
    await cluster.world.sleep_ms(200)
    assert await values(cluster) == [b"offline"] * 2


@scenario(partitions=1)
async def test_a_deleted_session_cannot_publish_from_a_paused_broker(cluster):
    paused = await bystander_of(cluster, "device")
    device, leader = await cluster.connect("device", paused, will=WILL), cluster.coordinator_of("device")
    cluster.nodes[paused].pause()
    admin = MqttAdministration(cluster.component(leader).host)
    assert await cluster.on(leader, admin.delete("device"))
    cluster.nodes[paused].resume()
    await send(device, "status", b"online")
    assert await values(cluster) == [b"offline"]


@scenario(partitions=1)
async def test_a_message_that_has_timed_out_does_not_follow_the_will(cluster):
    cluster.monkeypatch.setattr(outbox, "PUBLISH_TIMEOUT_MS", 0)
    broker_id = await bystander_of(cluster, "device")
    device, late = await cluster.connect("device", broker_id, will=WILL), []
    carrier = cluster.component(broker_id).requests.publisher._carrier
    deliver = carrier.send

    def delay(broker, parcels, results):
        late.append((broker, parcels))
        asyncio.get_running_loop().call_soon(results, [outbox.RequestTimedOut()])

    cluster.monkeypatch.setattr(carrier, "send", delay)
    assert await device.publish("status", b"online")
    await device.close(publishes_will=True)
    await cluster.world.sleep_ms(200)
    cluster.call(broker_id, deliver, *late[0], lambda _: None)
    await cluster.world.sleep_ms(200)
    assert await values(cluster) == [b"offline"]


@pytest.mark.fails_without("mqtt-fenced-batch-recognized")
@scenario(partitions=1)
async def test_a_batch_in_doubt_is_stored_once_when_its_epoch_is_fenced_for_another_connection(cluster):
    device, lost = await cluster.connect("device"), await cluster.connect("lost")
    carrier, unanswered = cluster.component(0).requests.publisher._carrier, []
    deliver = carrier.send
    cluster.monkeypatch.setattr(
        carrier, "send", lambda broker, parcels, results: deliver(broker, parcels, lambda _: unanswered.append(results))
    )
    outcome = send(device, "t", b"once")
    await cluster.wait(lambda: unanswered)
    cluster.monkeypatch.undo()
    lost.call(lambda: lost.session.close(publishes_will=False, is_settled=False))
    await cluster.wait(lambda: cluster.session("lost").record.owner is None)
    cluster.call(0, unanswered[0], [outbox.RequestTimedOut()])
    assert (await outcome, await values(cluster), device.error) == (None, [b"once"], None)


@scenario()
async def test_a_new_connection_waits_for_the_qos_2_messages_of_the_old_one_in_every_partition(cluster):
    old, forward = await cluster.connect("device", will=WILL), LineForwarder._forward
    route = cluster.component(0).host.access.topics.route
    topic = next(name for name in "abcdef" if route(name.encode()).target != route(b"status").target)

    async def forward_slowly(forwarder, line):
        if line.staged[0].record.packet_id:
            await asyncio.sleep(2)
        await forward(forwarder, line)

    cluster.monkeypatch.setattr(LineForwarder, "_forward", forward_slowly)
    send(old, topic, b"old", 2)
    await (await cluster.connect("device", 1, clean=True)).publish(topic, b"new")
    await cluster.world.sleep_ms(2_000)
    assert await values(cluster, topic.encode()) == [b"old", b"new"]


@scenario(partitions=1)
async def test_a_listener_continues_after_idle_periods_and_after_its_last_epoch(cluster):
    cluster.monkeypatch.setattr(publishing, "LAST_EPOCH", 0)
    device = await cluster.connect("device")
    assert not await device.publish("t", b"a")
    await cluster.world.sleep_ms(8_000)
    assert not await device.publish("t", b"b")
    first = cluster.session("device").producer
    lost = await cluster.connect("lost")
    lost.call(lambda: lost.session.close(publishes_will=False, is_settled=False))
    await cluster.world.sleep_ms(200)
    assert not await device.publish("t", b"c")
    assert await values(cluster) == [b"a", b"b", b"c"]
    assert cluster.session("device").producer.producer_id != first.producer_id


@scenario()
async def test_a_connect_that_waited_out_a_pause_does_not_replace_the_session(cluster):
    publisher = await cluster.connect("publisher")
    paused = cluster.nodes[2]
    paused.pause()
    await cluster.world.sleep_ms(6_000)
    device = await cluster.connect("device", 1, clean=True)
    await device.subscribe("t")
    await device.close()
    await publisher.publish("t", b"queued")
    paused.resume()
    await cluster.world.sleep_ms(1_000)
    with pytest.raises(MqttError, match="paused"):
        await cluster.connect("device", 2, clean=True)
    await cluster.world.sleep_ms(4_500)
    assert await (await cluster.connect("device", 2)).wait_for(1) == [b"queued"]


@pytest.mark.medium
@scenario(partitions=1)
async def test_a_short_session_outlives_an_outage_that_has_closed_its_connection(cluster):
    healthy = await bystander_of(cluster, "device")
    device = await cluster.connect("device", healthy, expiry_s=2)
    await device.subscribe("t")
    others = [cluster.nodes[node_id] for node_id in range(3) if node_id != healthy]
    for node in others:
        node.pause()
    await cluster.wait(lambda: device.error is not None, timeout_ms=90_000)
    for node in others:
        node.resume()
    await cluster.world.sleep_ms(10_000)
    assert cluster.session("device") is not None


@scenario(brokers=1, partitions=1)
async def test_only_an_outage_prolongs_a_session_and_never_a_clean_one(cluster):
    cases = {"kept": (1, True), "left": (1, False), "clean": (0, True), "sensor": (1, True)}
    for name, (expiry_s, is_outage) in cases.items():
        device = await cluster.connect(name, expiry_s=expiry_s)
        if name != "sensor":
            await device.subscribe("t")
        device.call(partial(device.session.close, publishes_will=False, is_outage=is_outage))
    await cluster.world.sleep_ms(3_000)
    assert [name for name in cases if cluster.session(name)] == ["kept"]


@scenario(partitions=1)
async def test_a_short_session_outlives_a_firewall_that_rejects_its_broker(cluster):
    victim = await bystander_of(cluster, "device")
    device = await cluster.connect("device", victim, expiry_s=2)
    await device.subscribe("t")
    await reject_peers(cluster.world, victim)
    publisher = await cluster.connect("publisher", (victim + 1) % 3)
    assert not await publisher.publish("t", b"queued")
    await cluster.world.sleep_ms(10_000)
    assert cluster.session("device") is not None
    assert await (await cluster.connect("device", (victim + 1) % 3)).wait_for(1) == [b"queued"]


def stalled_forwarding():
    """Wills and QoS 2 messages wait, as they do while the disks are full."""
    return mock.patch.object(LineForwarder, "_forward", lambda self, _: self._environment.clock.sleep_ms(100))


@scenario(brokers=1, partitions=1)
async def test_a_short_session_outlives_a_connect_that_the_broker_could_not_serve(cluster):
    device = await cluster.connect("device", expiry_s=5, will=WILL)
    await device.subscribe("t")
    with stalled_forwarding():
        await device.close(publishes_will=True)
        assert not await (await cluster.connect("publisher")).publish("t", b"queued")
        with pytest.raises(MqttError, match="in time"):
            await cluster.connect("device", expiry_s=5)
        await cluster.world.sleep_ms(10_000)
    assert cluster.session("device") is not None
    assert await (await cluster.connect("device")).wait_for(1) == [b"queued"]


@scenario(brokers=1, partitions=1)
async def test_a_qos_2_message_does_not_age_while_it_waits_for_its_topic(cluster):
    device = await cluster.connect("device")
    with stalled_forwarding():
        outcome = device.call(device.session.publish, Publication(b"t", b"late", 2), 1)
        await cluster.world.sleep_ms(20_000)
    resumed_ms = cluster.nodes[0].clock.now_ms()
    assert await outcome is None
    assert (await cluster.logged())[0].timestamp_ms >= resumed_ms
