"""The retained messages of a bridge that reconnects, through another broker."""

from support.sim.mqtt_sessions import scenario

from logcluster.core.mqtt.requests import SEND_NEVER
from logcluster.protocols.mqtt.sessions import bridges


async def connect(cluster, broker_id=0):
    bridge = await cluster.connect("bridge", broker_id, is_bridge=True)
    await cluster.world.sleep_ms(500)
    await bridge.subscribe("#", 0, no_local=True, retain_as_published=True)
    return bridge


def received(device):
    return sorted((entry.topic, entry.payload) for _, _, entry in device.packets)


async def synchronized(cluster, *topics):
    bridge, device = await connect(cluster), await cluster.connect("device")
    for topic in topics:
        await device.publish(topic, b"old", qos=0, retain=True)
    await bridge.wait_for(len(topics))
    return bridge, device


@scenario()
async def test_neither_side_undoes_the_changes_of_the_other(cluster):
    bridge, device = await synchronized(cluster, "ours", "deleted", "theirs", "same", "lost")
    bridge.acknowledges = False  # the connection is dead, but the cluster does not know yet
    await device.publish("ours", b"new", qos=0, retain=True)
    await bridge.wait_for(6)
    await bridge.close()
    await device.publish("deleted", b"", qos=0, retain=True)
    before = len(await cluster.logged())
    bridge = await connect(cluster, 1)
    for topic, payload in {"same": b"old", "theirs": b"new", "ours": b"old", "deleted": b"old"}.items():
        await cluster.world.sleep_ms(1_000)
        await bridge.publish(topic, payload, qos=0, retain=True)
    await cluster.world.sleep_ms(5_000)
    assert received(bridge) == [(b"deleted", b""), (b"lost", b"old"), (b"ours", b"new")]
    assert len(await cluster.logged()) == before + 1
    assert list(cluster.session("bridge").subscriptions) == [b"#"]
    await bridge.publish("ours", b"old", retain=True)
    await device.subscribe("#")
    await device.wait_for(4)
    assert dict(received(device)) == {b"lost": b"old", b"ours": b"old", b"same": b"old", b"theirs": b"new"}


@scenario(brokers=1)
async def test_with_too_many_topics_changes_are_kept_and_the_bridge_gets_everything(cluster):
    bridge, device = await synchronized(cluster, *"abcdefgh")
    await cluster.world.sleep_ms(5_000)
    pool = cluster.nodes[0].node.context.pools["mqtt_sessions"]
    used_bytes = pool.used_bytes
    await bridge.close()
    await device.publish("h", b"new", retain=True)
    cluster.monkeypatch.setattr(bridges, "MEMORY_BYTES_MAX", 2_000)
    bridge = await connect(cluster)
    await bridge.publish("h", b"old", retain=True)
    assert await bridge.wait_for(9) == [b"new", *[b"old"] * 7, b"new"]
    assert pool.used_bytes == used_bytes
    assert cluster.nodes[0].node.context.pools.refusals["mqtt_bridge_replay"]


@scenario(brokers=1)
async def test_a_replay_does_not_end_while_the_cluster_holds_it_up(cluster):
    bridge, _ = await synchronized(cluster, "t")
    await bridge.close()
    bridge = await connect(cluster)
    pool = cluster.nodes[0].node.context.pools["unconfirmed_messages"]
    pool.add("alice", pool.bytes_max)
    await cluster.world.sleep_ms(10_000)
    pool.add("alice", -pool.bytes_max)
    await bridge.publish("t", b"old", retain=True)
    assert (len(await cluster.logged()), bridge.packets) == (1, [])


@scenario(brokers=1)
async def test_a_value_that_loses_is_delivered_and_then_followed_by_the_one_that_wins(cluster):
    bridge, device = await synchronized(cluster, "door", "deleted")
    await bridge.close()
    await device.publish("door", b"locked", retain=True)
    await device.publish("deleted", b"", retain=True)
    await device.subscribe("#", retain_handling=SEND_NEVER)
    bridge = await connect(cluster)
    for topic in ("door", "deleted"):
        assert not await bridge.publish(topic, b"alarm", qos=2, retain=True)
    await cluster.world.sleep_ms(5_000)
    for topic, winner in ((b"door", b"locked"), (b"deleted", b"")):
        assert [entry.payload for *_, entry in device.packets if entry.topic == topic] == [b"alarm", winner]
    assert received(bridge) == [(b"deleted", b""), (b"door", b"locked")]
    newcomer = await cluster.connect("newcomer")
    await newcomer.subscribe("#")
    assert await newcomer.wait_for(1) == [b"locked"]
