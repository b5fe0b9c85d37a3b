"""What logcluster writes follows the topic's codec and partitioner, and is readable by any Kafka client otherwise."""

import random
import zlib

import pytest
from support.sim.backups import log_of, logs_of, play, send

from logcluster.client.connections import call
from logcluster.client.metadata_cache import MetadataCache, ProducerDefaults
from logcluster.model.errors import InvalidConfig, MessageTooLarge
from logcluster.record.compression import Compression
from logcluster.record.header import CODEC_MASK
from logcluster.wire.gen.logcluster.v1 import data_pb2

VALUE = b"compressible " * 500
DISTANT_REPEATS = random.Random(1).randbytes(40_000) * 3  # beyond gzip's window


async def codecs(client, topic="t", value=VALUE):
    """The codec of each record, without transaction markers."""
    return [Compression(one[4] & CODEC_MASK).config_name for one in (await log_of(client, topic))[2] if one[3] == value]


async def send_typed(client, value=VALUE):
    part = {"topic": "t", "records": {"records": [{"value": value}]}}
    stubs = client._open().connections.stubs(0)
    await call(stubs.data.Produce, data_pb2.ProduceRequest(partitions=[part]), timeout_ms=5_000)


@pytest.mark.parametrize("default", [None, "zstd"])
def test_every_writer_uses_the_clusters_codec(default):
    async def script(world, client):
        if default:
            await client.admin.alter_settings({"compression.type": default})
        await client.admin.create_topic("t")
        await send(client, "t", [VALUE])
        await send(client, "t", [VALUE], delay_ms=10)
        await send_typed(client)
        await world.sleep_ms(2_000)
        async with client.producer(compression="lz4") as producer:
            await producer.send("t", VALUE)
        assert await codecs(client) == [default or "none"] * 3 + ["lz4"]

    play(script)


def test_gzip_is_used_for_what_would_not_fit_and_for_dead_letters():
    async def script(world, client):
        await client.admin.create_topic("t", config={"max.message.bytes": 3_000})
        await send(client, "t", [VALUE])
        await send_typed(client)
        assert await codecs(client) == ["gzip"] * 2
        async with client.queue("t", group="g") as queue:
            await (await anext(aiter(queue))).reject()
            await world.sleep_ms(3_000)
        assert await codecs(client, "dlq.g") == ["gzip"]

    play(script)


@pytest.mark.parametrize("codec", ["producer", "none", "snappy"])
def test_a_record_that_fits_only_with_zstd_is_accepted(codec):
    async def script(world, client):
        for topic in ("t", "dlq.g"):
            await client.admin.create_topic(topic, config={"max.message.bytes": 50_000, "compression.type": codec})
        await send(client, "t", [DISTANT_REPEATS])
        async with client.queue("t", group="g") as queue:
            await (await anext(aiter(queue))).reject()
            await world.sleep_ms(3_000)
        await send_typed(client, DISTANT_REPEATS)
        assert await codecs(client, "t", DISTANT_REPEATS) == ["zstd"] * 2
        assert await codecs(client, "dlq.g", DISTANT_REPEATS) == ["zstd"]

    play(script)


def test_records_that_fit_one_by_one_do_not_need_zstd():
    async def script(world, client):
        value = DISTANT_REPEATS[:40_000]
        await client.admin.create_topic("t", config={"max.message.bytes": 50_000})
        async with client.producer() as producer:
            await producer.send_many("t", [value] * 4)
        assert await codecs(client, "t", value) == ["none"] * 4

    play(script)


def test_a_record_is_compressed_for_a_limit_that_the_producer_did_not_know(monkeypatch):
    async def script(world, client):
        await client.admin.create_topic("t", config={"max.message.bytes": 3_000})
        async with client.producer() as producer:
            await producer.send("t", VALUE)
            with pytest.raises(MessageTooLarge):
                await producer.send("t", DISTANT_REPEATS)
            await producer.send_many("t", [VALUE] * 3)
        assert await codecs(client) == ["gzip"] * 4

    monkeypatch.setattr(MetadataCache, "producer_defaults", lambda *_: ProducerDefaults())
    play(script)


def test_every_writer_uses_the_topics_partitioner():
    keys = [b"user-%d" % number for number in range(1, 5)]

    async def script(world, client):
        await client.admin.create_topic("t", partitions=7)
        async with client.producer() as producer, client.producer(partitioner="murmur2") as explicit:
            before = (await producer.send("t", b"before", key=keys[0])).partition
            await client.admin.alter_topic("t", {"partitioner": "crc32"})
            await client.admin.list_offsets("t", "latest")  # this also updates the metadata cache
            assert (await explicit.send("t", b"before", key=keys[0])).partition == before != zlib.crc32(keys[0]) % 7
            await producer.send_many("t", [(key, b"many") for key in keys * 3])
            for key in keys:
                await producer.send("t", b"delayed", key=key, delay_ms=10)
        await client.admin.schedules.create("s", cron="* * * * *", topic="t", key=keys[0], value=b"recurring")
        await world.sleep_ms(61_000)
        found = [(index, *one[2:4]) for (_, index), log in (await logs_of(client)).items() for one in log[2]]
        assert {(value, index == zlib.crc32(key) % 7) for index, key, value in found} == {
            (b"before", False),
            (b"many", True),
            (b"delayed", True),
            (b"recurring", True),
        }
        with pytest.raises(InvalidConfig, match="murmur2, crc32, fnv1a"):
            client.producer(partitioner="md5")

    play(script)
