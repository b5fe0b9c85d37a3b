"""`Subscribe`: how batches are passed on or cut, and how partitions share the window."""

from __future__ import annotations

import asyncio
from collections import Counter
from unittest.mock import patch

from support.sim.subscriptions import drain, error_of, received, span, with_scene

from logcluster.model import errors
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.grpc.messaging.subscribing import parts
from logcluster.record.compression import Compression
from logcluster.record.expiry import expiry_header
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.workload.messaging.subscription import Subscription, records_of

ENCODED = ["encoded"]


async def records_in(scene, **options):
    subscription, found = Subscription(await scene.client(), "t", **options), []
    while messages := await subscription.take(10_000):
        found += [message.record for message in messages]
    await subscription.close()
    return found


async def acknowledge(call, *acknowledgements):
    await call.write(pb.SubscribeRequest(acknowledgements=acknowledgements))


def offsets(acknowledgements):
    return [one.offset for one in acknowledgements]


async def peak_bytes_during(scene, work):
    task, peak_bytes = asyncio.ensure_future(work), 0
    while not task.done():
        await asyncio.sleep(0.000_2)
        peak_bytes = max(peak_bytes, scene.pool.used_bytes)
    return peak_bytes, task.result()


@with_scene(formats=ENCODED)
async def test_encoded_records_equal_typed_ones_with_every_codec_window_and_start(scene):
    expired, lasting = [expiry_header(1)], [expiry_header(2**50), ("empty", None)]
    for codec in Compression:
        await scene.append([b"a" * 200, None, b""] * 3, codec)
        await scene.append([b"b" * 200] * 5, codec, headers=lambda index: lasting if index % 2 else expired)
    await scene.admin.alter_topic("t", {"message.timestamp.type": "LogAppendTime"})
    await scene.append([b"c"] * 3)
    await scene.append([b"d"] * 2, headers=lambda _: expired)
    for options in ({}, {"max_unacknowledged": 1}, {"max_unacknowledged": 4}, {"offset": 5}, {"offset": 13}):
        typed = await records_in(scene, **options)
        assert len(typed) > 4 * 11
        assert await records_in(scene, encoded=True, **options) == typed


@with_scene(formats=ENCODED)
async def test_batches_pass_without_a_look_at_their_records(scene):
    await scene.append([b"x" * 100] * 3_000, Compression.ZSTD)
    await scene.append([b"x"] * 2)
    call = await scene.raw(group="g")
    with patch.object(parts, "Cutter", side_effect=AssertionError):
        (position,), found = (await call.read()).positions, []
        while len(found) < 2:
            for part in (await call.read()).partitions:
                assert not part.records and part.pass_id == position.pass_id != ""
                found += [(batch.base_offset, batch.count) for batch in part.batches]
    assert found == [(0, 3_000), (3_000, 2)]


@with_scene()
async def test_acknowledgements_and_resumes_in_the_middle_of_a_compacted_batch(scene):
    await scene.admin.alter_topic("t", {"cleanup.policy": "compact", "segment.ms": 100, "min.cleanable.dirty.ratio": 0})
    await scene.append([b"x"] * 7)
    for key in (b"1", b"3", b"6", b"last"):
        await scene.write(1, key=key)
        await scene.sleep_ms(200)
    while len(await records_in(scene)) > 8:
        await scene.sleep_ms(5_000)
    sent = await received(call := await scene.raw(group="g", subscriber_id="s"))
    assert offsets(sent) == [0, 2, 4, 5, 7, 8, 9, 10]
    await acknowledge(call, sent[1])
    assert await scene.committed() in ([3], [4])
    call = await scene.raw(sent[2], group="g", subscriber_id="s", max_unacknowledged=1)
    last = await received(call)
    assert offsets(last) == [5]
    await acknowledge(call, *last)
    assert (offsets(await received(call)), await scene.committed()) == ([7], [7])
    assert offsets(await received(await scene.raw(offset=6))) == [7, 8, 9, 10]


@with_scene(formats=ENCODED)
async def test_a_small_window_decompresses_a_batch_once(scene):
    await scene.append([b"x" * 100] * 300, Compression.ZSTD)
    with patch.object(parts, "decompress", wraps=parts.decompress) as decompress:
        assert await drain(await scene.subscribe(max_unacknowledged=1)) == span(0, 300)
    assert decompress.call_count == 1


@with_scene(formats=ENCODED)
async def test_a_subscriber_that_acknowledges_nothing_gets_a_bounded_number_of_tiny_records(scene):
    await scene.append([b""] * 300_000, Compression.ZSTD)
    call, count = await scene.raw(), 0
    await call.read()
    while found := (await call.read()).partitions:
        count += sum(batch.count for part in found for batch in part.batches)
    assert 200_000 < count < 250_000


@with_scene(formats=ENCODED, **{"pools.messaging_bytes_max": 4 * MIB})
async def test_a_batch_that_expands_beyond_the_pool_arrives_in_pieces(scene):
    await scene.append([bytes(100 * KIB)] * 100, Compression.ZSTD)
    peak_bytes, found = await peak_bytes_during(scene, drain(await scene.subscribe(max_unacknowledged=3)))
    assert found == span(0, 100)
    assert peak_bytes < 2 * MIB


@with_scene(formats=ENCODED)
async def test_a_record_that_fits_no_response_is_reported_after_those_before_it(scene):
    await scene.append([b"first", bytes(14 * MIB), bytes(16 * MIB)], Compression.ZSTD)
    sent = await received(call := await scene.raw(group="g"))
    await acknowledge(call, sent[-1])
    error = await error_of(call)
    assert isinstance(error, errors.MessageTooLarge) and "t-0 at offset 2" in error.message
    assert await scene.committed() == [2]


async def consume_except(call, stuck, count):
    """Acknowledge the records of the other partitions until there are `count`, and return the numbers by partition."""
    counts = Counter()
    while sum(counts[partition] for partition in counts if partition not in stuck) < count:
        await acknowledge(call)
        for part in (await call.read()).partitions:
            counts[part.partition] += len(records := records_of(part))
            if part.partition not in stuck:
                fields = {"topic": part.topic, "partition": part.partition, "cursor": part.cursor}
                await acknowledge(call, pb.Acknowledgement(offset=records[-1].offset, **fields))
    return counts


@with_scene(3)
async def test_stuck_partitions_leave_records_of_the_window_to_the_others(scene):
    await scene.write(300, (0, 1))
    call = await scene.raw(group="g", max_unacknowledged=100)
    held = Counter(one.partition for one in await received(call))
    assert sorted(held.values()) == [25, 50]
    await scene.write(300, (2,))
    assert await consume_except(call, {0, 1}, 300) == {2: 300}
    assert await scene.committed() == [0, 0, 300]


@with_scene(2)
async def test_a_stuck_partition_leaves_bytes_of_the_window_to_the_others(scene):
    await scene.write(40, size=MIB // 2)
    held = await received(call := await scene.raw())
    assert len(held) == (16 if scene.encoded else 4)
    await scene.write(40, (1,), size=MIB // 2)
    assert await consume_except(call, {0}, 40) == {1: 40}
    await acknowledge(call, held[-1])
    assert await consume_except(call, set(), 40 - len(held)) == {0: 40 - len(held)}


@with_scene(10, formats=ENCODED)
async def test_the_unsent_records_of_stuck_partitions_are_bounded_and_block_no_other(scene):
    for partition in range(9):
        await scene.append([bytes(KIB)] * 900, partition=partition)
    call = await scene.raw(max_unacknowledged=1_200)
    peak_bytes, _ = await peak_bytes_during(scene, received(call))
    assert peak_bytes < 7 * MIB
    await scene.write(50, (9,))
    assert (await consume_except(call, range(9), 50))[9] == 50


@with_scene(2)
async def test_a_busy_partition_does_not_wait_for_the_poll_of_an_idle_one(scene):
    for _ in range(30):
        await scene.write(10, size=KIB)
    subscription = await scene.subscribe(max_unacknowledged=10)
    assert await drain(subscription, timeout_ms=50) == span(0, 300)


@with_scene()
async def test_single_acknowledgements_are_answered_in_bulk(scene):
    await scene.write(600)
    sent = await received(call := await scene.raw(max_unacknowledged=300))
    for one in sent:
        await acknowledge(call, one)
        await asyncio.sleep(0.000_1)
    response_count = count = 0
    while count < 300:
        count += sum(len(records_of(part)) for part in (await call.read()).partitions)
        response_count += 1
    assert response_count < 50
