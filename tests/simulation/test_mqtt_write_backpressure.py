"""Writes to inboxes wait for the state store, because their entries stay in memory until it has them."""

import asyncio
import weakref

import pytest
from support.sim.mqtt_sessions import MqttCluster, scenario

from logcluster.core.mqtt import records
from logcluster.protocols.mqtt.core import dispatch
from logcluster.protocols.mqtt.sessions import retained, writer

SIZE = 5_000
PAYLOAD = bytes(SIZE)


def hold_store(cluster, shards, *, is_held=True):
    for shard in (one.writer.shard for one in shards):
        cluster.call(0, shard.standby.limit_to, shard.partition.high_watermark if is_held else None)


def copies(devices):
    return sum(len(device.packets) for device in devices)


@pytest.mark.parametrize("pages", [1, 3])
def test_retained_messages_for_many_subscribers_wait_for_the_store(monkeypatch, pages):
    monkeypatch.setattr(writer, "UNCOMMITTED_BYTES_MAX", SIZE)
    monkeypatch.setattr(writer, "UNSTORED_BYTES_MAX", 4 * SIZE // writer.BACKUP_FACTOR)
    monkeypatch.setattr(retained, "RESPONSE_BYTES_MAX", SIZE + 1_000)
    monkeypatch.setattr(retained, "USER_SEARCH_BYTES", SIZE)

    async def script(cluster):
        devices = [await cluster.connect(str(number)) for number in range(12)]
        for number in range(pages):
            await devices[0].publish(f"t/{number}", PAYLOAD, retain=True)
        hold_store(cluster, cluster.shards())
        async with asyncio.TaskGroup() as group:
            requests = [group.create_task(device.subscribe("t/#")) for device in devices]
            await cluster.world.sleep_ms(1_000)
            assert 0 < sum(cluster.session(str(n)).inbox.tail for n in range(12)) <= 4
            hold_store(cluster, cluster.shards(), is_held=False)
        for device, request in zip(devices, requests, strict=True):
            assert (request.result(), await device.wait_for(pages)) == (1, [PAYLOAD] * pages)

    MqttCluster(brokers=1, partitions=1).run(script)


@scenario(brokers=1, partitions=4)
async def test_the_shards_of_a_broker_share_a_limit_but_do_not_stop_each_other(cluster):
    cluster.monkeypatch.setattr(writer, "BROKER_BYTES_MAX", 12 * SIZE // writer.BACKUP_FACTOR)
    cluster.monkeypatch.setattr(dispatch, "STEP_BYTES", SIZE)
    publisher = await cluster.connect("publisher")
    names = {cluster.shard_index(str(number)): str(number) for number in range(40)}
    healthy, *others = devices = [await cluster.connect(names[index]) for index in range(4)]
    for device in devices:
        await device.subscribe("t")
    hold_store(cluster, [shard for shard in cluster.shards() if shard.index])
    payloads = [bytes([number]) * SIZE for number in range(10)]
    for payload in payloads:
        await publisher.publish("t", payload)
        await cluster.world.sleep_ms(200)
    assert healthy.payloads == payloads
    assert 9 < copies(others) <= 12
    hold_store(cluster, cluster.shards(), is_held=False)
    for device in others:
        assert await device.wait_for(10) == payloads


@scenario(brokers=1, partitions=1)
async def test_a_deleted_inbox_keeps_no_message_in_memory_while_it_waits(cluster):
    device = await cluster.connect("device", expiry_s=0)
    await device.subscribe("t")
    device.reads = False
    await device.publish("t", PAYLOAD)
    await cluster.wait(lambda: records.CHUNK in cluster.stored_kinds())
    shard_writer, values = cluster.shards()[0].writer, []
    read_page = shard_writer.page

    async def page(start, end):
        pairs = [(key, memoryview(value)) for key, value in await read_page(start, end)]
        values.extend(weakref.ref(value) for _, value in pairs)
        shard_writer.room = asyncio.Event().wait
        return pairs

    shard_writer.page = page
    await device.close()
    await cluster.wait(lambda: records.CHUNK not in cluster.stored_kinds())
    assert cluster.shards()[0].sessions.garbage
    assert [value() for value in values] == [None]
