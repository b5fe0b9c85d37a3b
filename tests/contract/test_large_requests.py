"""Requests that would take long to parse are parsed in steps on every carrier, also before a direct answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from echo_carriers import Carrier
from grpc import StatusCode
from grpc.aio import AioRpcError

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import MIB
from logcluster.rpc.interceptors import DIRECT_PARTS_MAX, TooLargeForOneTurn, answered_directly_by
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_from_rpc

RECORD_COUNT = 200_000
MALFORMED = "the request is not a valid logcluster.v1.ProduceRequest message"


class Counting(data_pb2_grpc.DataServiceServicer):
    """Says how many records it got, and how."""

    def __init__(self) -> None:
        self.direct_calls = self.parsed_count = 0
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    @answered_directly_by("produce_directly")
    async def Produce(self, request: pb.ProduceRequest, context: Any) -> pb.ProduceResponse:
        self.parsed_count += 1
        await self.may_answer.wait()
        return pb.ProduceResponse(throttle_ms=sum(len(item.records.records) for item in request.partitions))

    def produce_directly(
        self, request: pb.ProduceRequest, caller: Any, answer: Callable[[pb.ProduceResponse], None]
    ) -> None:
        if len(request.partitions) > DIRECT_PARTS_MAX:
            raise TooLargeForOneTurn
        self.direct_calls += 1
        answer(pb.ProduceResponse(throttle_ms=len(request.partitions)))


@pytest.fixture
async def stub(carrier: Carrier) -> data_pb2_grpc.DataServiceStub:
    carrier.counting = Counting()
    carrier.add_more_to = lambda server: data_pb2_grpc.add_DataServiceServicer_to_server(carrier.counting, server)
    carrier.to_data = carrier.channel(await carrier.serve())
    return data_pb2_grpc.DataServiceStub(carrier.to_data)


def many_records(count: int) -> pb.ProduceRequest:
    request = pb.ProduceRequest()
    request.partitions.add().records.MergeFromString(b"\x0a\x00" * count)
    return request


async def test_the_event_loop_gets_turns_between_the_steps(
    stub: data_pb2_grpc.DataServiceStub, monkeypatch: pytest.MonkeyPatch
) -> None:
    spent: list[int] = []
    spend = LoopBudget.spend

    def note(turns: LoopBudget, cost: int) -> None:
        spent.append(cost)
        spend(turns, cost)

    monkeypatch.setattr(LoopBudget, "spend", note)
    answer = await stub.Produce(many_records(RECORD_COUNT), timeout=60)
    assert answer.throttle_ms == RECORD_COUNT
    assert len(spent) > 50
    assert max(spent) < 2 * TURN_COST_MAX


async def test_opaque_batches_take_the_direct_way(carrier: Carrier, stub: data_pb2_grpc.DataServiceStub) -> None:
    request = pb.ProduceRequest()
    request.partitions.add(batch=bytes(1024 * 1024))
    await stub.Produce(request, timeout=60)
    assert carrier.counting.direct_calls == (carrier.kind != "grpc")


async def test_a_direct_answer_leaves_many_parts_to_a_task(
    carrier: Carrier, stub: data_pb2_grpc.DataServiceStub
) -> None:
    request = pb.ProduceRequest(partitions=[{"records": {"records": [{}]}}] * (DIRECT_PARTS_MAX + 1))
    assert (await stub.Produce(request, timeout=60)).throttle_ms == DIRECT_PARTS_MAX + 1
    assert carrier.counting.direct_calls == 0
    assert [getattr(server, "direct_calls", 0) for server in carrier.servers] == [0]


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"\x1a\x00" * 1_000_000, "more than 100,000 entries in ProduceRequest.partitions"),
        (pb.ProduceRequest(transactional_id="t" * 600_000).SerializeToString(), "has 600,000 bytes; the limit is"),
        (b"\xff", MALFORMED),
        (b"\xff" * 100_000, MALFORMED),
        (many_records(50_000).SerializeToString() + b"\x1a", MALFORMED),
        (many_records(50_000).SerializeToString() + b"\x1a\x03\x0a\x01\xff", MALFORMED),
    ],
    ids=["long list", "long text", "malformed", "malformed and large", "truncated", "not UTF-8"],
)
async def test_a_bad_request_is_refused_in_words(
    carrier: Carrier, stub: data_pb2_grpc.DataServiceStub, data: bytes, text: str
) -> None:
    with pytest.raises(AioRpcError) as caught:
        await carrier.to_data.unary_unary("/logcluster.v1.DataService/Produce")(data, timeout=60)
    assert caught.value.code() is StatusCode.INVALID_ARGUMENT
    assert text in caught.value.details()
    assert isinstance(error_from_rpc(caught.value), InvalidRequest)
    assert (await stub.Produce(pb.ProduceRequest(), timeout=60)).throttle_ms == 0


async def test_requests_of_tiny_entries_are_not_all_in_memory_at_once(
    carrier: Carrier, stub: data_pb2_grpc.DataServiceStub
) -> None:
    memory = carrier.servers[0].boundary.parsed
    carrier.counting.may_answer.clear()
    dense = pb.ProduceRequest(partitions=[{"records": {"records": [{"headers": [{}] * 1_000}]}}])
    dense.MergeFromString(dense.SerializeToString() * 399)
    calls = [asyncio.ensure_future(stub.Produce(dense, timeout=60)) for _ in range(3)]
    async with asyncio.timeout(60):
        while memory.waiting_count < 2 or not carrier.counting.parsed_count:
            await asyncio.sleep(0.001)
        ordinary = pb.ProduceRequest(partitions=[{"records": {"records": [{"value": b"v" * 20}] * 30_000}}])
        calls.append(asyncio.ensure_future(stub.Produce(ordinary, timeout=60)))
        while carrier.counting.parsed_count < 2:
            await asyncio.sleep(0.001)
    assert memory.waiting_count == 2
    carrier.counting.may_answer.set()
    assert [answer.throttle_ms for answer in await asyncio.gather(*calls)] == [400, 400, 400, 30_000]
    assert memory.size_bytes == 0


async def test_a_request_larger_than_the_smallest_memory_for_parsing_runs_alone(
    carrier: Carrier, stub: data_pb2_grpc.DataServiceStub
) -> None:
    boundary = carrier.servers[0].boundary
    boundary.set_request_bytes_max(MIB)
    carrier.counting.may_answer.clear()
    calls = [asyncio.ensure_future(stub.Produce(many_records(40_000), timeout=60)) for _ in range(2)]
    async with asyncio.timeout(60):
        while not (boundary.parsed.waiting_count and carrier.counting.parsed_count):
            await asyncio.sleep(0.001)
    assert boundary.parsed.size_bytes > boundary.parsed.size_bytes_max == MIB // 4
    carrier.counting.may_answer.set()
    assert [answer.throttle_ms for answer in await asyncio.gather(*calls)] == [40_000, 40_000]


async def test_others_are_answered_while_a_request_is_parsed(
    carrier: Carrier, stub: data_pb2_grpc.DataServiceStub
) -> None:
    """Fails by order, not by time: the small request is sent later and answered earlier."""
    order: list[str] = []

    async def send(name: str, request: pb.ProduceRequest) -> None:
        await stub.Produce(request, timeout=60)
        order.append(name)

    await send("first", pb.ProduceRequest())
    large = many_records(4 * RECORD_COUNT)
    running = asyncio.ensure_future(send("large", large))
    while not any(server.boundary.calls_running for server in carrier.servers):
        await asyncio.sleep(0)
    await send("small", pb.ProduceRequest())
    await running
    assert order == ["first", "small", "large"]
