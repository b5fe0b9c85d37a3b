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
from logcluster.rpc.interceptors import answered_directly_by
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire import message_steps
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_from_rpc

RECORD_COUNT = 200_000


class Counting(data_pb2_grpc.DataServiceServicer):
    """Says how many records it got, and how."""

    def __init__(self) -> None:
        self.direct_calls = 0

    @answered_directly_by("produce_directly")
    async def Produce(self, request: pb.ProduceRequest, context: Any) -> pb.ProduceResponse:
        return pb.ProduceResponse(throttle_ms=sum(len(item.records.records) for item in request.partitions))

    def produce_directly(
        self, request: pb.ProduceRequest, caller: Any, answer: Callable[[pb.ProduceResponse], None]
    ) -> None:
        self.direct_calls += 1
        answer(pb.ProduceResponse(throttle_ms=len(request.partitions)))


@pytest.fixture
async def stub(carrier: Carrier) -> data_pb2_grpc.DataServiceStub:
    carrier.counting = Counting()
    carrier.add_more_to = lambda server: data_pb2_grpc.add_DataServiceServicer_to_server(carrier.counting, server)
    return data_pb2_grpc.DataServiceStub(carrier.channel(await carrier.serve()))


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


async def test_too_many_fields_are_refused_in_words(
    stub: data_pb2_grpc.DataServiceStub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(message_steps, "MESSAGE_FIELDS_MAX", 100_000)
    with pytest.raises(AioRpcError) as caught:
        await stub.Produce(many_records(RECORD_COUNT), timeout=60)
    assert caught.value.code() is StatusCode.INVALID_ARGUMENT
    assert isinstance(error_from_rpc(caught.value), InvalidRequest)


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
