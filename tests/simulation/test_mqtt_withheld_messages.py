"""Messages that a subscriber may not receive now, or that are too large for a member of a shared subscription."""

import pytest
from support.sim.mqtt_sessions import scenario, with_users

from logcluster.core.mqtt.reasons import Reason
from logcluster.model.rights import Acl, AclOperation, ResourceType

MQTT = ResourceType.MQTT_TOPIC
NUMBERS = [b"%d" % number for number in range(10)]
LARGE = bytes(200_000)
GRACE = {"queues.failure_grace_ms": 20_000}


async def permit(cluster, *topic_filters):
    """Replace what `bob` may read."""
    await cluster.root.admin.delete_acls(principal="User:bob", resource_type=MQTT)
    await cluster.world.sleep_ms(100)
    if topic_filters:
        await cluster.add_acls(*(Acl.allow("User:bob", AclOperation.READ, MQTT, one) for one in topic_filters))


async def subscriber(cluster, *topic_filters, **options):
    lamp = await cluster.connect("lamp", user="bob", **options)
    for topic_filter in topic_filters:
        await lamp.subscribe(topic_filter, 2)
    return lamp, await cluster.connect("publisher")


@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize("qos", [1, 2])
def test_denied_messages_wait_in_order_while_the_others_arrive(qos, reconnects, tmp_path, monkeypatch):
    async def script(cluster):
        lamp, publisher = await subscriber(cluster, "commands", "news", receive_max=2)
        await permit(cluster, "news")
        await publisher.publish("commands", *NUMBERS, qos=qos)
        await publisher.publish("news", b"news")
        assert await lamp.wait_for(1) == [b"news"]
        lamp.packets.clear()
        if reconnects:
            await lamp.close()
            lamp = await cluster.connect("lamp", user="bob")
        await cluster.world.sleep_ms(30_000)
        assert (lamp.packets, lamp.error) == ([], None)
        await permit(cluster, "#")
        await publisher.publish("commands", b"later")
        assert await lamp.wait_for(11) == [*NUMBERS, b"later"]

    with_users(**GRACE)(script)(tmp_path, monkeypatch)


@with_users(**GRACE)
async def test_a_session_without_any_permission_keeps_everything(cluster):
    lamp, publisher = await subscriber(cluster, "commands")
    await cluster.add_acls(Acl.deny("User:bob", AclOperation.READ, MQTT, "commands"))
    await publisher.publish("commands", *[LARGE] * 4)
    await cluster.world.sleep_ms(30_000)
    assert not lamp.packets
    await permit(cluster, "commands")
    assert await lamp.wait_for(4) == [LARGE] * 4


@with_users(**GRACE)
async def test_denied_messages_do_not_block_the_others_for_good(cluster):
    lamp, publisher = await subscriber(cluster, "commands", "news")
    await permit(cluster, "news")
    await publisher.publish("commands", *[LARGE] * 4)
    await publisher.publish("news", b"news")
    await cluster.world.sleep_ms(15_000)
    await lamp.close()
    lamp = await cluster.connect("lamp", user="bob")
    assert lamp.session.is_present
    await cluster.world.sleep_ms(8_000)
    assert (lamp.packets, lamp.error.reason) == ([], Reason.NOT_AUTHORIZED)
    assert not (await cluster.connect("lamp", user="bob")).session.is_present


@with_users(**GRACE)
async def test_unsubscribing_gives_up_the_denied_messages(cluster):
    lamp, publisher = await subscriber(cluster, "commands", "news")
    await permit(cluster, "news")
    await publisher.publish("commands", *[LARGE] * 4)
    await publisher.publish("news", b"news")
    await cluster.world.sleep_ms(500)
    await lamp.unsubscribe("commands")
    assert await lamp.wait_for(1) == [b"news"]


@with_users(**GRACE)
async def test_a_member_reads_on_when_it_is_permitted_again(cluster):
    lamp, publisher = await subscriber(cluster, "$share/g/jobs")
    await permit(cluster)
    await publisher.publish("jobs", *NUMBERS)
    await cluster.world.sleep_ms(3_000)
    assert not lamp.packets
    await permit(cluster, "jobs")
    assert await lamp.wait_for(10) == NUMBERS


async def member(cluster, name, **options):
    device = await cluster.connect(name, **options)
    await device.subscribe("$share/g/t")
    return device


@scenario(brokers=1)
async def test_a_large_message_goes_to_a_member_that_accepts_it(cluster):
    small, large = await member(cluster, "small", packet_bytes_max=109), await member(cluster, "large")
    await small.publish("t", *[bytes(102)] * 4)
    assert (await large.wait_for(4), small.payloads) == ([bytes(102)] * 4, [])
    await large.close()
    await small.publish("t", bytes(102), bytes(101))
    assert await small.wait_for(1) == [bytes(101)]
    await cluster.world.sleep_ms(3_000)
    assert await (await cluster.connect("large")).wait_for(1) == [bytes(102)]


@scenario(brokers=1)
async def test_a_large_message_waits_for_a_busy_member_and_holds_up_no_other(cluster):
    small, large = await member(cluster, "small", packet_bytes_max=100), await member(cluster, "large", receive_max=1)
    large.acknowledges = False
    await small.publish("t", bytes(200), bytes(201), b"small")
    assert (await small.wait_for(1), large.payloads) == ([b"small"], [bytes(200)])
    large.call(large.session.acknowledge, large.packets[0][0])
    assert await large.wait_for(2) == [bytes(200), bytes(201)]


@scenario(brokers=1, queued_messages_max=8)
async def test_messages_that_no_member_accepts_do_not_fill_a_shared_subscription(cluster):
    small = await member(cluster, "small", packet_bytes_max=100)
    await small.publish("t", *[bytes(200)] * 20, b"small")
    await cluster.wait(lambda: b"small" in small.payloads)
    await cluster.world.sleep_ms(200)
    assert cluster.session("$share/g/t").inbox.count == 2
