"""A record that one port has confirmed reaches every reader, or waits visibly without holding up the others."""

import json
from random import Random

import pytest
from support.sim.consuming_scene import play

from logcluster.broker.leases.ports import LeasedQueue
from logcluster.model.errors import MessageTooLarge
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, HEADERS_PER_RECORD_MAX, KIB, MIB
from logcluster.node.components.queues import Queues
from logcluster.protocols.sqs.queues.component import CloudMessaging, CloudQueues
from logcluster.record import selection
from logcluster.record.batch import decode_records, validate_batch, validate_records
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression, compress_whole
from logcluster.record.header import HEADER_SIZE_BYTES, MAGIC, BatchHeader, read_header, seal
from logcluster_sim.workload.routing.workload import CALLER

pytestmark = pytest.mark.medium

RESERVED = ["amqp.properties", "amqp.exchange", "amqp.dead-letter-path", "x-death", "CC", "sqs.id"]
SHAPES = {
    "huge": lambda: [(b"k", bytes(size), []) for size in (1, 9 * MIB, 17 * MIB, 2)],
    "many": lambda: [(None, bytes(900 * KIB + number), []) for number in range(20)],
    "odd": lambda: [
        (b"\xff" * 70_000, None, [("é" * 40_000, None), ("", b"\xff")]),
        (b"", b"\x00\xff", [(f"h{number}", b"") for number in range(HEADERS_PER_RECORD_MAX)]),
        (None, b"a", [(name, b"\xff\xff") for name in RESERVED]),
        (None, bytes(BATCH_SIZE_BYTES_MAX - 100), []),
    ],
}
shapes = pytest.mark.parametrize("shape", SHAPES)


def batch_of(records, timestamp_ms=0):
    """Compress records into one batch, as a Kafka producer with a high size limit does."""
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=64 * MIB)
    assert all(builder.append(timestamp_ms, *record) for record in records)
    count = len(records)
    header = BatchHeader(0, 0, -1, MAGIC, 0, Compression.ZSTD, count - 1, timestamp_ms, timestamp_ms, -1, -1, -1, count)
    data = seal(header, compress_whole(builder.build()[HEADER_SIZE_BYTES:]))
    validate_records(data, validate_batch(data, size_bytes_max=BATCH_SIZE_BYTES_MAX))
    return data


async def store(scene, name, records):
    """Return the sizes of the stored values."""
    topic_id = scene.world.nodes[0].node.context.image().topic_by_name(name).topic_id
    environment = scene.part(0, Queues).host.environment
    data = batch_of(records, await scene.on(0, environment.clock.now_ms))
    await scene.on(0, lambda: environment.letters.sender.send(name, topic_id, 0, data, timeout_ms=10_000))
    return [len(value or b"") for _, value, _ in records]


async def with_dead_letter_queue(scene):
    """Return a consumer of a queue, on another broker than its leader, and one of its dead letters."""
    await scene.declare("dead")
    dead = await scene.consume(0, 100)
    await scene.declare(x_dead_letter_exchange="", x_dead_letter_routing_key="dead", x_max_length_bytes=100 * MIB)
    return await scene.consume(scene.others[0], 100), dead


def sizes_of(deliveries):
    return [len(one.message.value) for one in deliveries]


@shapes
def test_amqp_consumers_receive_records_and_their_dead_letters(shape):
    async def script(scene):
        worker, dead = await with_dead_letter_queue(scene)
        sizes = await store(scene, scene.queue.topic, SHAPES[shape]())
        await scene.world.sleep_ms(3_000)
        assert sizes_of(worker.deliveries) == sizes
        await worker.settle(worker.deliveries, "reject")
        await scene.world.sleep_ms(3_000)
        dead_sizes = sizes_of(dead.deliveries)
        if shape == "odd":  # the first record's key and headers fit into no frame, so its letter has them in the body
            record = json.loads(dead.deliveries[0].message.value)
            assert record["headers"][0] == ["é" * 40_000, None]
            dead_sizes[0] = len(record["value"])
        assert dead_sizes == sizes

    play(script)


def test_an_amqp_dead_letter_that_cannot_fit_stays_and_the_others_pass():
    async def script(scene):
        worker, dead = await with_dead_letter_queue(scene)
        await scene.publish([Random(0).randbytes(BATCH_SIZE_BYTES_MAX - 100)])
        await scene.publish(2)
        for delivery in await worker.expect(3):
            await worker.settle([delivery], "reject")
            await scene.world.sleep_ms(6_000)
        assert sizes_of(dead.deliveries) == [1, 1]
        assert [scene.core.is_finished(offset) for offset in range(3)] == [False, True, True]
        assert await scene.on(scene.leader, scene.part(scene.leader, Queues).host.stalls)
        assert await scene.on(scene.leader, lambda: scene.core.decide(0, "retry"))
        await scene.publish(1)
        assert sorted(one.offset for one in (await worker.expect(5))[3:]) == [0, 3]

    play(script)


@shapes
def test_records_can_be_leased(shape):
    async def script(scene):
        queue, _ = await scene.on(0, lambda: scene.part(0, CloudQueues).definitions.create(CALLER, "mail", {}, {}))
        sizes, received = await store(scene, queue.topic, SHAPES[shape]()), []
        topic_id = scene.world.nodes[0].node.context.image().topic_by_name(queue.topic).topic_id
        leases, name = scene.part(0, CloudMessaging).messages.leases, LeasedQueue(queue.topic, queue.topic, topic_id)
        while more := await scene.on(0, lambda: leases.receive(name, count_max=10, lease_ms=60_000, wait_ms=1_000)):
            received += [len(record.value or b"") for record in more]
        assert received == sizes

    play(script, brokers=1)


@shapes
def test_workers_receive_records_and_their_dead_letters(shape):
    async def script(scene):
        await scene.client.admin.create_topic("jobs", partitions=1)
        sizes = await store(scene, "jobs", SHAPES[shape]())
        for topic, group in (("jobs", "first"), ("dlq.first", "second")):
            received = []
            async with scene.client.queue(topic, group=group) as queue:
                while jobs := await queue.read(1, timeout_ms=3_000):
                    received.append(len(jobs[0].value or b""))
                    await jobs[0].reject(reason="test")
            assert sorted(received) == sorted(sizes)  # a job that is delivered again can be overtaken

    play(script, brokers=1)


@pytest.mark.parametrize("can_fit", [True, False])
def test_compaction_never_writes_a_batch_above_the_size_limit(can_fit, monkeypatch):
    if not can_fit:
        monkeypatch.setattr(selection, "_FALLBACK_LEVELS", ())
    data = batch_of([(b"k", Random(0).randbytes(3 * MIB), [])] * 4)
    selected = selection.select_records(data, read_header(data), [0, 1, 1, 1])
    assert len(selected) <= BATCH_SIZE_BYTES_MAX
    assert [record.offset for record in decode_records(selected)] == ([1, 2, 3] if can_fit else [0, 1, 2, 3])


def test_a_batch_is_accepted_only_with_as_many_headers_as_consumers_read():
    record = None, None, [("", None)] * HEADERS_PER_RECORD_MAX
    assert len(decode_records(batch_of([record] * 1_000))) == 1_000
    with pytest.raises(MessageTooLarge):
        batch_of([record] * 1_001)
