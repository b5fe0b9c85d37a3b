"""Neither a timeout nor a full pool lets a client's message overtake an earlier one."""

from support.sim.mqtt_sessions import scenario

from logcluster.core.mqtt.messages import Publication
from logcluster.core.relay import outbox
from logcluster.model.errors import NotEnoughReplicas


def send(device, payload, qos=1):
    return device.call(device.session.publish, Publication(b"t", payload, qos), 1)


@scenario(partitions=1, brokers=1)
async def test_nothing_is_stored_behind_a_message_that_has_timed_out(cluster):
    device, sensor = await cluster.connect("device"), await cluster.connect("sensor")
    with cluster.monkeypatch.context() as patch:
        patch.setattr(outbox, "PUBLISH_TIMEOUT_MS", 3_000)
        patch.setattr(
            type(cluster.component(0).requests.publisher._carrier),
            "send",
            lambda _self, _broker, parcels, respond: respond([NotEnoughReplicas() for _ in parcels]),
        )
        first = send(device, b"1")
        await cluster.world.sleep_ms(2_000)
        second, _ = send(device, b"2"), send(sensor, b"0", qos=0)
        assert await first is not None
    assert await second is not None
    assert (device.error is None, sensor.error is None) == (False, True)
    assert not await (await cluster.connect("device")).publish("t", b"1", b"2")
    assert [record.value for record in await cluster.logged()] == [b"1", b"2"]


@scenario(partitions=1, brokers=1)
async def test_a_client_waits_while_the_pool_would_refuse_its_message(cluster):
    session = (await cluster.connect("device")).session
    pool = cluster.nodes[0].node.context.pools["unconfirmed_messages"]
    pool.add("alice", pool.bytes_max - 500_000)
    assert session.publish_delay_ms()
    pool.add("alice", 500_000 - pool.bytes_max)
    assert not session.publish_delay_ms()
