"""Calls that are carried by a gRPC stream keep their order, and the limits of unary calls."""

import asyncio

import grpc
import pytest
from echo_carriers import EchoRequest

from logcluster.model import errors
from logcluster.model.caller import ANONYMOUS, NOBODY
from logcluster.model.limits import MIB
from logcluster.node.metrics.requests import MeasuringInterceptor, RequestMeasures
from logcluster.rpc import grpc_streams
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.grpc_carrier import build_grpc_server
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import SystemClock
from logcluster.wire.status import error_from_rpc


class Rig:
    """Responds with the first byte of each request. Requests that start with `w` wait for `release`."""

    def __init__(self):
        self.seen, self.release, self.is_expired = [], asyncio.Event(), False
        self.measures = RequestMeasures("grpc")
        self.budget = RequestBudget(
            refusal_of=lambda caller: errors.ClusterAuthorizationFailed() if caller.principal == ANONYMOUS else None
        )
        self.server = build_grpc_server(
            clock=SystemClock(),
            budget=self.budget,
            callers=GrpcCallers(authorize=self.authorize),
            interceptors=(MeasuringInterceptor(self.measures),),
        )
        unary = grpc.unary_unary_rpc_method_handler(self.one, EchoRequest.FromString, bytes)
        self.handler = self.server.streams.bind("/Test/One", unary)
        handlers = {"Many": grpc.stream_stream_rpc_method_handler(self.many)}
        self.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Test", handlers)])

    async def authorize(self, authorization, caller, _is_encrypted):
        if self.is_expired:
            raise errors.AuthenticationFailed("the token has expired")
        return caller._replace(principal=authorization)

    async def many(self, _requests, context):
        await self.server.streams.pipeline(self.handler, context)

    async def one(self, request, call):
        letter = request.payload[:1]
        if letter == b"!":
            raise errors.InvalidRequest("refused")
        self.seen.append(letter)
        call.start_next()
        if letter == b"w":
            await self.release.wait()
        return letter

    def open(self, *messages, metadata=(("authorization", "alice"),)):
        return self.channel.stream_stream("/Test/Many")(iter(messages) if messages else None, metadata=metadata)


@pytest.fixture
async def rig():
    made = Rig()
    port = await made.server.start("127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as made.channel:
        yield made
    await made.server.stop(0)


def message(payload):
    return EchoRequest(payload=payload).SerializeToString()


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.005)


async def error_of(stream):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stream.read()
    return error_from_rpc(caught.value)


async def test_calls_overlap_respond_in_order_and_count_as_unary_calls(rig):
    stream = rig.open(message(b"w"), message(b"a"))
    await until(lambda: len(rig.seen) == 2)
    rig.release.set()
    assert [response async for response in stream] == [b"w", b"a"]
    measure = rig.measures.measure_of("/Test/One", is_stream=False)
    assert (measure.ok_count, measure.request_size_bytes, measure.response_size_bytes) == (2, 6, 2)


@pytest.mark.parametrize("bad", [message(b"!"), b"\xff", b"\xff" * 100_000], ids=["refused", "malformed", "large"])
async def test_a_bad_request_ends_the_stream_after_earlier_responses_and_before_later_calls(rig, bad):
    stream = rig.open()
    for data in (message(b"w"), bad, message(b"b")):
        await stream.write(data)
    await asyncio.sleep(0.05)
    rig.release.set()
    assert await stream.read() == b"w"
    assert isinstance(await error_of(stream), errors.InvalidRequest)
    assert rig.seen == [b"w"]


@pytest.mark.parametrize(("size", "admitted"), [(1, 32), (MIB, 4)])
async def test_a_full_pipeline_is_not_read(rig, size, admitted):
    stream = rig.open(*[message(b"w" * size)] * (admitted + 2))
    await until(lambda: len(rig.seen) >= admitted)
    await asyncio.sleep(0.05)
    assert len(rig.seen) == admitted
    rig.release.set()
    assert len([response async for response in stream]) == admitted + 2


async def test_a_stream_waits_for_the_memory_budget(rig):
    others = [rig.budget.charge(NOBODY, MIB) for _ in range(100)]
    stream = rig.open(message(b"a"), message(b"b"))
    await until(lambda: rig.budget.waiting_count)
    assert rig.seen == [b"a"]
    for lease in others:
        lease.release()
    assert [response async for response in stream] == [b"a", b"b"]


async def test_a_cancelled_stream_returns_its_memory_and_calls(rig):
    stream = rig.open()
    await stream.write(message(b"w" * MIB))
    await until(lambda: rig.budget.size_bytes > MIB)
    stream.cancel()
    await until(lambda: not rig.budget.size_bytes and not rig.server.boundary.calls_running)
    assert not rig.server.boundary.incidents


async def test_a_stream_does_not_outlive_its_credentials(rig, monkeypatch):
    monkeypatch.setattr(grpc_streams, "VERIFY_INTERVAL_MS", 0)
    stream = rig.open()
    await stream.write(message(b"a"))
    assert await stream.read() == b"a"
    rig.is_expired = True
    await stream.write(message(b"b"))
    assert isinstance(await error_of(stream), errors.AuthenticationFailed)
    assert rig.seen == [b"a"]


async def test_a_caller_that_must_authenticate_gets_no_stream(rig):
    assert isinstance(await error_of(rig.open(metadata=())), errors.ClusterAuthorizationFailed)


async def test_a_shutdown_waits_for_running_calls_but_not_for_the_client(rig):
    stream = rig.open()
    await stream.write(message(b"w"))
    await until(lambda: rig.seen)
    stopping = asyncio.create_task(rig.server.stop(3_600_000))
    await until(lambda: rig.server.streams.is_draining)
    rig.release.set()
    assert await stream.read() == b"w"
    assert isinstance(await error_of(stream), errors.BrokerNotAvailable)
    await stopping
