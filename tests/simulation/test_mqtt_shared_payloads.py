"""A large message for many sessions is stored once, for as long as one of them needs it."""

import asyncio

import pytest
from support.sim.backups import folder
from support.sim.mqtt_sessions import MqttCluster, scenario

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import Properties
from logcluster.core.mqtt.reasons import MqttError
from logcluster.protocols.mqtt.core import dispatch
from logcluster.protocols.mqtt.sessions import dispatching

SIZE = 300_000
A, B = b"a" * SIZE, b"b" * SIZE
SHARED_KINDS = {records.HAS_PAYLOADS, records.HOLDERS, records.PAYLOAD}
ONE_SHARD = {"brokers": 1, "partitions": 1}


async def fleet(cluster, *, variants=2, is_connected=False):
    for number in range(8):
        device = await cluster.connect(str(number))
        await device.subscribe("t", 1 + number % 2, identifier=number % variants)
        device.reads = False
        if not is_connected:
            await device.close()


async def publish(cluster, *payloads, **options):
    assert not await (await cluster.connect("publisher")).publish("t", *payloads, **options)


async def stored_copies(cluster):
    await cluster.world.sleep_ms(6_000)
    reading = cluster.shards()[0].writer.read(lambda scan: sum(len(value) for _, value in scan(b"")))
    return await cluster.on(0, reading) // SIZE


async def restart(cluster):
    await cluster.nodes[0].stop()
    cluster.nodes[0].start()
    await cluster.wait(lambda: cluster.nodes[0].is_active and cluster.shards())


@scenario(**ONE_SHARD)
async def test_a_payload_is_stored_once_until_its_last_session_has_it(cluster):
    await fleet(cluster)
    for count, payload in enumerate((A, B), 1):
        await publish(cluster, b"small", payload, qos=2)
        assert await stored_copies(cluster) == count
        await restart(cluster)
    for number in range(6):
        await cluster.connect(str(number), clean=True)
    for name, options in (("6", (1, b"")), ("7", (2, b"\x0b\x01"))):
        assert await stored_copies(cluster) == 2
        device = await cluster.connect(name)
        assert await device.wait_for(4) == [b"small", A, b"small", B]
        assert {(entry.qos, entry.properties) for *_, entry in device.packets} == {options}
    assert not await stored_copies(cluster)
    assert not cluster.stored_kinds() & SHARED_KINDS


@scenario(**ONE_SHARD)
async def test_a_payload_expires_even_if_it_reaches_the_store_late(cluster):
    await fleet(cluster)
    held = cluster.shards()[0].writer.shard
    cluster.call(0, held.standby.limit_to, held.partition.high_watermark)
    await publish(cluster, A, properties=Properties(expiry_s=14))
    assert not await stored_copies(cluster)
    cluster.call(0, held.standby.limit_to, None)
    assert await stored_copies(cluster) == 1
    await cluster.wait(lambda: not cluster.stored_kinds() & SHARED_KINDS, timeout_ms=20_000)


@scenario(**ONE_SHARD)
async def test_entries_that_differ_count_towards_the_memory_of_a_shard(cluster):
    await fleet(cluster, variants=8)
    writer = cluster.shards()[0].writer
    cluster.call(0, writer.shard.standby.limit_to, writer.shard.partition.high_watermark)
    await publish(cluster, A)
    await cluster.world.sleep_ms(500)
    assert [size // SIZE for _, size, _ in writer._unstored if size > SIZE] == [4, 1, 1, 1, 1]


@scenario(**ONE_SHARD, queued_bytes_max=2 * SIZE)
async def test_sharing_does_not_outrun_connected_clients_that_lag(cluster):
    await fleet(cluster, is_connected=True)
    await publish(cluster, A)
    assert await stored_copies(cluster) == 8


@scenario(**ONE_SHARD)
async def test_a_subscription_waits_for_a_shard_that_is_still_copying_but_not_for_a_stuck_one(cluster):
    cluster.monkeypatch.setattr(dispatch, "SHARED_TARGETS_MIN", 1_000)
    cluster.monkeypatch.setattr(dispatching, "REQUEST_TIMEOUT_MS", 1_000)
    await fleet(cluster)
    other, writer = await cluster.connect("other", user="bob"), cluster.shards()[0].writer
    writer.room = lambda: asyncio.sleep(0.4)
    await publish(cluster, A)
    assert await other.subscribe("u") == 1
    writer.room = asyncio.Event().wait
    await publish(cluster, B)
    with pytest.raises(MqttError, match="behind the log"):
        await asyncio.wait_for(other.subscribe("v"), 3)


def test_a_backup_has_whole_messages(tmp_path):
    async def source(cluster):
        await fleet(cluster)
        await publish(cluster, A)
        assert await stored_copies(cluster) == 1
        async with cluster.world.connect(cluster.world.driver) as client:
            await create_backup(client, folder(tmp_path))

    async def target(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await restore_backup(client, folder(tmp_path))
        for number in range(8):
            assert await (await cluster.connect(str(number))).wait_for(1) == [A]

    MqttCluster(**ONE_SHARD).run(source)
    MqttCluster(seed=2, **ONE_SHARD).run(target)
