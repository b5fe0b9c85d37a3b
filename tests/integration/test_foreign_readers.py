"""Readers in other languages: typed records or batches, and a client that refuses messages above 4 MiB."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from typing import Any

import pytest
from data_plane_world import CONTEXT, World, raise_for

from logcluster.model.errors import CorruptMessage, MessageTooLarge
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MIB, PARTITIONS_PER_REQUEST_MAX
from logcluster.record.batch import iterate_headers
from logcluster.record.builder import Record, build_batch
from logcluster.record.compression import Compression
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch

GRPC_SIZE_BYTES_MAX = 4 * MIB
"""What clients of gRPC accept by default, in C, Go, Java and C#."""
LINE = b'{"service":"checkout","message":"order accepted","user":%d,"path":"/api/v1/orders","status":200}'


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with World() as world:
        world.controller.create_topic(replicas=[1], partitions=6, max_message_bytes=str(BATCH_SIZE_BYTES_MAX))
        yield world


async def write(world: World, records: list[Record], *, partition: int = 0) -> None:
    request = pb.ProduceRequest()
    batch = build_batch(records, compression=Compression.ZSTD)
    request.partitions.add(topic="orders", partition=partition, batch=batch)
    raise_for((await world[1].data.Produce(request, CONTEXT)).partitions[0])


async def fetch(world: World, *offsets: int, **fields: Any) -> pb.FetchResponse:
    """As the gRPC port answers, and no larger than its clients accept unless they say so."""
    request = pb.FetchRequest(**fields)
    for index, offset in enumerate(offsets):
        request.partitions.add(topic="orders", partition=index, fetch_offset=offset)
    response = await world[1].data.Fetch(request, CONTEXT)
    assert response.ByteSize() < max(GRPC_SIZE_BYTES_MAX, request.max_bytes)
    return response


@pytest.mark.parametrize("max_bytes", [0, 100_000, 50 * MIB])
@pytest.mark.parametrize(
    ("value", "count"),
    [(LINE, 30_000), (bytes(1_000), 12_000), (b"", 50_000), (bytes(400_000), 30)],
    ids=["lines", "zeros", "empty", "long"],
)
async def test_typed_records_come_whole_and_in_order(world: World, max_bytes: int, value: bytes, count: int) -> None:
    values = [value % index if value is LINE else value for index in range(count)]
    for begin in range(0, count, count // 2):
        await write(world, [(1_000, b"k", value, [("a", None)]) for value in values[begin : begin + count // 2]])
    offset = answers = 0
    while offset < count:
        (answer,) = (await fetch(world, offset, format=pb.FETCH_FORMAT_RECORDS, max_bytes=max_bytes)).partitions
        assert not answer.batches
        assert [record.offset for record in answer.records] == list(range(offset, answer.next_offset))
        assert [record.value for record in answer.records] == values[offset : answer.next_offset]
        assert answer.next_offset > offset
        offset = answer.next_offset
        answers += 1
    assert answers < count or len(value) > 100_000


@pytest.mark.parametrize("format_", [pb.FETCH_FORMAT_RECORDS, pb.FETCH_FORMAT_BATCHES])
async def test_the_bound_holds_over_all_partitions(world: World, format_: pb.FetchFormat) -> None:
    for partition in range(6):
        for _ in range(2):
            await write(world, [(1_000, None, os.urandom(10_000), []) for _ in range(90)], partition=partition)
    offsets = [0] * 6
    for _ in range(20):
        response = await fetch(world, *offsets, format=format_)
        for answer in response.partitions:
            offsets[answer.partition] = answer.next_offset
        if offsets == [180] * 6:
            break
    assert offsets == [180] * 6


async def test_a_record_beyond_the_limit_of_clients_says_what_to_do(world: World) -> None:
    await write(world, [(1_000, None, b"small", []), (1_000, None, bytes(5 * MIB), []), (1_000, None, b"last", [])])
    typed = {"format": pb.FETCH_FORMAT_RECORDS}
    (answer,) = (await fetch(world, 0, **typed)).partitions
    assert [record.value for record in answer.records] == [b"small"]
    (answer,) = (await fetch(world, 1, **typed)).partitions
    with pytest.raises(MessageTooLarge, match=r"offset 1 has 52\d+ bytes") as caught:
        raise_for(answer)
    assert caught.value.definite
    assert "max_bytes to at least 52" in caught.value.hint
    (answer,) = (await fetch(world, 1, **typed, max_bytes=6 * MIB)).partitions
    assert [len(record.value) for record in answer.records] == [5 * MIB]
    (answer,) = (await fetch(world, 2, **typed)).partitions
    assert [record.value for record in answer.records] == [b"last"]


async def test_a_record_that_is_too_large_to_unpack_can_be_read_as_a_batch(world: World) -> None:
    # Another language's builder may have no limit before compression.
    large = ReferenceBatch(records=[ReferenceRecord(0, 1_000, None, bytes(20 * MIB))], compression=Compression.ZSTD)
    request = pb.ProduceRequest()
    request.partitions.add(topic="orders", partition=0, batch=encode_batch(large))
    raise_for((await world[1].data.Produce(request, CONTEXT)).partitions[0])
    (answer,) = (await fetch(world, 0, format=pb.FETCH_FORMAT_RECORDS, max_bytes=50 * MIB)).partitions
    with pytest.raises(MessageTooLarge) as caught:
        raise_for(answer)
    assert "fetch record batches" in caught.value.hint
    (answer,) = (await fetch(world, 0)).partitions
    assert answer.next_offset == 1


async def test_a_batch_beyond_the_limit_of_clients_says_what_to_do(world: World) -> None:
    await write(world, [(1_000, None, os.urandom(5 * MIB), [])])
    await write(world, [(1_000, None, b"of another partition", [])], partition=1)
    large, other = (await fetch(world, 0, 0)).partitions
    assert other.next_offset == 1
    with pytest.raises(MessageTooLarge) as caught:
        raise_for(large)
    assert "max_bytes to at least 52" in caught.value.hint
    (answer, *_) = (await fetch(world, 0, max_bytes=6 * MIB)).partitions
    assert answer.next_offset == 1
    # The lane has no such limit: a batch comes whole, as always.
    assert (await world.fetch(1, 0, max_bytes=1)).next_offset == 1


async def test_what_does_not_fit_behind_others_comes_next(world: World) -> None:
    await write(world, [(1_000, None, os.urandom(900_000), [])])
    for partition in (1, 2):
        await write(world, [(1_000, None, os.urandom(3 * MIB), [])], partition=partition)
    for format_ in (pb.FETCH_FORMAT_RECORDS, pb.FETCH_FORMAT_BATCHES):
        first = await fetch(world, 0, 0, 0, format=format_, max_wait_ms=60_000, min_bytes=50 * MIB)
        assert [answer.partition for answer in first.partitions] == [0, 1]
        second = await fetch(world, 1, 1, 0, format=format_, min_bytes=1)
        assert [answer.next_offset for answer in second.partitions] == [1, 1, 1]


async def test_partitions_without_news_give_way_to_one_with_data(world: World) -> None:
    await write(world, [(1_000, None, b"x", [])])
    request = pb.FetchRequest(max_bytes=MIB)
    for _ in range(PARTITIONS_PER_REQUEST_MAX - 1):
        request.partitions.add(topic="orders", partition=1)
    request.partitions.add(topic="orders", partition=0)
    response = await world[1].data.Fetch(request, CONTEXT)
    assert response.ByteSize() < MIB
    assert [answer.next_offset for answer in response.partitions] == [1]


async def test_unpacking_leaves_turns_to_others(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(4):
        await write(world, [(1_000, None, None, [])] * 20_000)
    waits = 0
    costs = [0]
    spend, wait = LoopBudget.spend, LoopBudget.next

    def note(turns: LoopBudget, cost: int) -> None:
        costs[-1] += cost
        spend(turns, cost)

    async def count(turns: LoopBudget) -> None:
        nonlocal waits
        waits += 1
        await wait(turns)
        costs.append(0)

    monkeypatch.setattr(LoopBudget, "spend", note)
    monkeypatch.setattr(LoopBudget, "next", count)
    await fetch(world, 70_000, format=pb.FETCH_FORMAT_RECORDS)
    assert waits >= 8
    assert max(costs) <= 3 * TURN_COST_MAX


async def test_damaged_records_are_an_error_of_their_partition(world: World) -> None:
    await write(world, [(1_000, None, b"x" * 100, [])])
    await write(world, [(1_000, None, b"y", [])], partition=1)
    log = world[1].partition().log
    read = log.read_tail(0, size_bytes_max=1 << 20, end_offset=1)
    assert read is not None
    ((_, header),) = iterate_headers(read.data)
    damaged = read._replace(data=read.data[: header.size_bytes - 5] + b"\xff" * 5)
    log.read_tail = lambda *_args, **_kwargs: damaged  # type: ignore[method-assign]
    bad, good = (await fetch(world, 0, 0, format=pb.FETCH_FORMAT_RECORDS)).partitions
    with pytest.raises(CorruptMessage):
        raise_for(bad)
    assert [record.value for record in good.records] == [b"y"]
