"""Batches that take long to check: the event loop goes on, and every producer's records stay in order."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
from data_plane_world import CONTEXT, World, eventually

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.requests import batch_checks
from logcluster.model.errors import InvalidRecord, NotLeaderOrFollower, Overloaded, RequestTimedOut, UnknownServerError
from logcluster.record import steps
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import HEADER_SIZE_BYTES, read_header, seal
from logcluster.record.steps import WINDOW_SIZE_BYTES
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster.wire.status import error_from_detail

RECORD_COUNT = 60_000
NO_PRODUCER = (-1, -1, -1)


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with World() as world:
        world.controller.create_topic(replicas=[1])
        yield world


def batch(count: int, producer: tuple[int, int, int] = NO_PRODUCER, codec: Compression = Compression.ZSTD) -> bytes:
    producer_id, producer_epoch, base_sequence = producer
    return build_batch(
        [(1_000, None, None, [])] * count,
        compression=codec,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
    )


LARGE = batch(RECORD_COUNT)


def send(world: World, *batches: bytes, timeout_ms: int = 60_000) -> asyncio.Task[pb.ProduceResponse]:
    """One request with these batches for one partition, taken in at once."""
    request = pb.ProduceRequest(timeout_ms=timeout_ms)
    for data in batches:
        request.partitions.add(topic="orders", partition=0, batch=data)
    return asyncio.ensure_future(world[1].data.Produce(request, CONTEXT))


def error_of(ack: pb.PartitionAck) -> type[Exception]:
    return type(error_from_detail(ack.error))


async def turns_during(work: Callable[[], Coroutine[Any, Any, Any]]) -> int:
    """How many turns of the event loop others get until `work` is done."""
    running = asyncio.ensure_future(work())
    count = 0
    while not running.done():
        await asyncio.sleep(0)
        count += 1
    await running
    return count


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.ZSTD, Compression.GZIP])
async def test_others_get_turns_while_a_batch_is_checked(
    world: World, monkeypatch: pytest.MonkeyPatch, codec: Compression
) -> None:
    spent: list[int] = []
    spend = LoopBudget.spend

    def note(turns: LoopBudget, cost: int) -> None:
        spent.append(cost)
        spend(turns, cost)

    monkeypatch.setattr(LoopBudget, "spend", note)
    data = batch(RECORD_COUNT, codec=codec)

    async def work() -> None:
        (ack,) = (await send(world, data)).partitions
        assert not ack.HasField("error")

    assert await turns_during(work) > RECORD_COUNT // TURN_COST_MAX // 2
    assert sum(spent) >= RECORD_COUNT
    assert max(spent) <= TURN_COST_MAX + WINDOW_SIZE_BYTES // 2
    assert world[1].partition().log.log_end_offset == RECORD_COUNT


async def test_many_small_requests_of_one_turn_do_not_add_up(world: World) -> None:
    # Each is quickly checked; a connection may bring hundreds of them at once.
    data = batch(4_000)
    tasks = [send(world, data) for _ in range(30)]
    await asyncio.sleep(0)
    assert world[1].partition().log.log_end_offset <= 3 * 4_000
    assert await turns_during(lambda: asyncio.wait(tasks)) > 20
    assert world[1].partition().log.log_end_offset == 30 * 4_000


@pytest.fixture
def decompressed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """What is decompressed on the event loop: a number for each turn, the last one is that of the present turn."""
    counts = [0]
    decompress = steps.decompress

    def count(codec: Compression, payload: bytes, *, size_bytes_max: int) -> bytes:
        if size_bytes_max <= batch_checks.DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX:  # more is for threads
            counts[-1] += 1
        return decompress(codec, payload, size_bytes_max=size_bytes_max)

    monkeypatch.setattr(steps, "decompress", count)
    return counts


async def finish(tasks: list[asyncio.Task[Any]], counts: list[int]) -> None:
    while not all(task.done() for task in tasks):
        await asyncio.sleep(0)
        counts.append(0)


def zeros(size_bytes: int, count: int) -> list[bytes]:
    """A kilobyte each, which takes milliseconds to decompress, and none has to wait for the one before it."""
    return [
        build_batch(
            [(1_000, None, bytes(size_bytes), [])],
            compression=Compression.GZIP,
            producer_id=index,
            producer_epoch=0,
            base_sequence=0,
        )
        for index in range(count)
    ]


@pytest.mark.parametrize(("size_bytes", "count", "at_once_max"), [(1_200_000, 12, 4), (60_000, 120, 30)])
async def test_few_batches_are_decompressed_in_one_turn(
    world: World, decompressed: list[int], size_bytes: int, count: int, at_once_max: int
) -> None:
    await finish([send(world, *zeros(size_bytes, count))], decompressed)
    assert world[1].partition().log.log_end_offset == count
    assert sum(decompressed) >= count
    assert max(decompressed) <= at_once_max


async def test_few_batches_are_decompressed_for_readers_in_one_turn(world: World, decompressed: list[int]) -> None:
    await send(world, *zeros(1_200_000, 1))
    decompressed[:] = [0]
    request = pb.FetchRequest(format=pb.FETCH_FORMAT_RECORDS)
    request.partitions.add(topic="orders", partition=0)
    readers = [asyncio.ensure_future(world[1].data.Fetch(request, CONTEXT)) for _ in range(12)]
    await finish(readers, decompressed)
    assert all(reader.result().partitions[0].next_offset == 1 for reader in readers)
    assert sum(decompressed) >= len(readers)
    assert max(decompressed) <= 2


async def test_a_small_batch_waits_for_the_large_one_before_it(world: World) -> None:
    first = batch(RECORD_COUNT, (7, 0, 0))
    second = batch(1, (7, 0, RECORD_COUNT))
    acks = [(await task).partitions[0] for task in (send(world, first), send(world, second))]
    assert [(ack.HasField("error"), ack.base_offset) for ack in acks] == [(False, 0), (False, RECORD_COUNT)]
    # Without a producer id there is no sequence to show a wrong order, so it counts as much.
    acks = list((await send(world, LARGE, batch(1))).partitions)
    assert acks[0].base_offset < acks[1].base_offset


async def test_a_producer_does_not_wait_for_the_batches_of_others(world: World) -> None:
    hostile = [send(world, LARGE) for _ in range(5)]
    ack = (await send(world, batch(1, (7, 0, 0)))).partitions[0]
    assert not any(task.done() for task in hostile)
    assert not ack.HasField("error")
    assert ack.base_offset == 0
    await asyncio.wait(hostile)


async def test_a_refused_batch_does_not_hold_up_the_next(world: World) -> None:
    # Once again the same records, so that offsets do not run on.
    sound = build_batch([(1_000, None, bytes(100_000), []), (1_000, None, None, [])])
    header = read_header(sound)
    records = sound[HEADER_SIZE_BYTES:]
    twice = seal(header._replace(record_count=4, last_offset_delta=3), records + records)
    acks = list((await send(world, LARGE, twice, batch(1))).partitions)
    assert error_of(acks[1]) is InvalidRecord
    assert [acks[0].base_offset, acks[2].base_offset] == [0, RECORD_COUNT]


async def test_nothing_is_appended_when_the_leader_changed_meanwhile(world: World) -> None:
    task = send(world, LARGE)
    await asyncio.sleep(0)
    world.controller.change(leader_id=None, in_sync_replicas=[1])
    ack = (await task).partitions[0]
    assert error_of(ack) is NotLeaderOrFollower
    assert error_from_detail(ack.error).definite
    assert world[1].partition().log.log_end_offset == 0


async def test_nothing_is_appended_after_the_deadline(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    finish = batch_checks.BatchChecks._finish

    async def finish_late(*args):
        await asyncio.sleep(0.01)
        return await finish(*args)

    monkeypatch.setattr(batch_checks.BatchChecks, "_finish", finish_late)
    ack = (await send(world, LARGE, timeout_ms=1)).partitions[0]
    assert error_of(ack) is RequestTimedOut
    assert world[1].partition().log.log_end_offset == 0


async def test_too_much_that_waits_is_refused_definitely(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch_checks, "UNCHECKED_BATCHES_SIZE_BYTES_MAX", 3 * len(LARGE))
    acks = list((await send(world, *[LARGE] * 6)).partitions)
    refused = [ack for ack in acks if ack.HasField("error")]
    assert refused
    assert {error_of(ack) for ack in refused} == {Overloaded}
    assert error_from_detail(refused[0].error).definite
    assert world[1].partition().log.log_end_offset == RECORD_COUNT * (6 - len(refused))
    assert not (await send(world, LARGE)).partitions[0].HasField("error")


async def test_a_retry_of_a_large_batch_is_answered_although_much_waits(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = batch(RECORD_COUNT, (7, 0, 0))
    assert not (await send(world, first)).partitions[0].HasField("error")
    monkeypatch.setattr(batch_checks, "UNCHECKED_BATCHES_SIZE_BYTES_MAX", 1)
    waiting = send(world, LARGE)
    await asyncio.sleep(0)
    ack = (await send(world, first)).partitions[0]
    assert (ack.HasField("error"), ack.base_offset) == (False, 0)
    await waiting


async def test_an_unexpected_error_is_told_and_holds_nobody_up(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    write_all = Leadership.write_all
    count = 0

    def fail_once(*arguments: Any, **more: Any) -> Any:
        nonlocal count
        count += 1
        if count == 1:
            raise ZeroDivisionError("planted")
        return write_all(*arguments, **more)

    monkeypatch.setattr(Leadership, "write_all", fail_once)
    acks = list((await send(world, LARGE, batch(1))).partitions)
    assert error_of(acks[0]) is UnknownServerError
    assert not acks[1].HasField("error")


async def test_typed_records_are_packed_in_steps(world: World) -> None:
    request = pb.ProduceRequest(timeout_ms=60_000)
    item = request.partitions.add(topic="orders", partition=0)
    for index in range(20_000):
        item.records.records.add(value=b"%d" % index)
    assert await turns_during(lambda: world[1].data.Produce(request, CONTEXT)) > 10
    assert world[1].partition().log.log_end_offset == 20_000


async def test_closing_ends_what_is_under_way(world: World) -> None:
    task = send(world, LARGE)
    await asyncio.sleep(0)
    await world[1].produce.close()
    for _ in range(50):
        await asyncio.sleep(0)
    assert not task.done()
    assert world[1].partition().log.log_end_offset == 0
    task.cancel()
    await eventually(task.done)
