"""Who calls over gRPC: told by certificate, address and metadata, and refused as soon as it is shut out."""

from __future__ import annotations

import asyncio
import hashlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import echo_pb2_grpc
import grpc
import pytest
from echo_carriers import Carrier, EchoRequest, EchoResponse, EchoServicer

from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import AuthenticationFailed, Disconnected
from logcluster.model.ids import Endpoint
from logcluster.rpc.callers import caller_of
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.grpc_carrier import build_grpc_server, grpc_channel
from logcluster.rpc.mixed_network import PlainCallers
from logcluster.runtime.clock import SystemClock
from logcluster.wire.status import error_from_rpc

CLOCK = SystemClock()


class Listening(EchoServicer):
    """Notes who calls."""

    def __init__(self) -> None:
        super().__init__()
        self.callers: list[Caller] = []

    async def Unary(self, request: Any, context: Any) -> Any:
        self.callers.append(caller_of(context))
        return EchoResponse(payload=request.payload)

    async def Chat(self, request_iterator: Any, context: Any) -> None:
        self.callers.append(caller_of(context))
        await super().Chat(request_iterator, context)


@pytest.fixture
async def world(certificate: tuple[Path, Path]) -> AsyncIterator[World]:
    made = World(certificate)
    yield made
    await made.carrier.close()


class World:
    """A gRPC server that asks for certificates, and clients with one."""

    def __init__(self, files: tuple[Path, Path]) -> None:
        self.cert, self.key = (path.read_bytes() for path in files)
        self.fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(self.cert.decode())).hexdigest()
        self.certificates = Certificates(rules=PrincipalRules(["CN=(.*)/user-$1"]))
        self.callers = GrpcCallers(self.certificates)
        self.carrier = Carrier("grpc")
        self.servicer = Listening()

    async def serve(self, **options: Any) -> Endpoint:
        credentials = grpc.ssl_server_credentials([(self.key, self.cert)], self.cert, True)
        server = build_grpc_server(clock=CLOCK, credentials=credentials, callers=self.callers, **options)
        echo_pb2_grpc.add_EchoServiceServicer_to_server(self.servicer, server)
        self.carrier.servers.append(server)
        return Endpoint("localhost", await server.start("127.0.0.1", 0))

    def stub(self, endpoint: Endpoint, *, is_plain: bool = False) -> Any:
        credentials = None if is_plain else grpc.ssl_channel_credentials(self.cert, self.key, self.cert)
        channel = grpc_channel(endpoint, credentials=credentials)
        self.carrier.channels.append(channel)
        return echo_pb2_grpc.EchoServiceStub(channel)


async def refusal(call: Any) -> Any:
    async with asyncio.timeout(20):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call
    return error_from_rpc(caught.value)


async def test_rules_name_the_caller(world):
    await world.stub(await world.serve()).Unary(EchoRequest(), timeout=20)
    assert [caller.principal for caller in world.servicer.callers] == ["user-localhost"]


async def test_whose_certificate_is_shut_out_loses_its_running_calls_and_gets_no_others(world):
    stub = world.stub(await world.serve())
    chat = stub.Chat()
    await chat.write(EchoRequest(payload=b"a"))
    assert (await chat.read()).payload == b"a"

    world.certificates.block({"0" * 64: 0})
    await chat.write(EchoRequest(payload=b"b"))
    assert (await chat.read()).payload == b"b", "it was somebody else's"
    world.certificates.block({world.fingerprint: 0})

    error = await refusal(chat.read())
    assert isinstance(error, Disconnected), "it may have done something"
    assert error.facts["fingerprint"] == world.fingerprint
    assert isinstance(await refusal(stub.Unary(EchoRequest(), timeout=20)), AuthenticationFailed)
    world.certificates.block({})
    await stub.Unary(EchoRequest(), timeout=20)


async def test_behind_the_forwarder_callers_keep_their_address(world, monkeypatch):
    monkeypatch.setattr("logcluster.rpc.grpc_forwarder.address_of", lambda accepted: "10.1.2.3")
    endpoint = await world.serve(plain_callers=PlainCallers(CLOCK))
    await world.stub(endpoint).Unary(EchoRequest(), timeout=20)
    await world.stub(endpoint, is_plain=True).Unary(EchoRequest(), timeout=20)
    assert [(caller.address, caller.principal) for caller in world.servicer.callers] == [
        ("10.1.2.3", "user-localhost"),
        ("10.1.2.3", ANONYMOUS),
    ]


async def test_the_metadata_of_a_call_may_say_who_makes_it(world):
    async def authorize(authorization: str, caller: Caller, is_encrypted: bool) -> Caller:
        if authorization != "Bearer good" or not is_encrypted:
            raise AuthenticationFailed("no")
        return caller._replace(principal="alice")

    world.callers.authorize = authorize
    stub = world.stub(await world.serve())
    await stub.Unary(EchoRequest(), timeout=20, metadata=(("authorization", "Bearer good"),))
    await stub.Unary(EchoRequest(), timeout=20)
    assert [caller.principal for caller in world.servicer.callers] == ["alice", "user-localhost"]
    call = stub.Unary(EchoRequest(), timeout=20, metadata=(("authorization", "Bearer bad"),))
    assert isinstance(await refusal(call), AuthenticationFailed)


async def test_running_calls_end_when_their_callers_are_not_welcome_any_more(world):
    stub = world.stub(await world.serve())
    chat = stub.Chat()
    await chat.write(EchoRequest(payload=b"a"))
    await chat.read()
    world.callers.end_calls(lambda caller: None)
    world.callers.end_calls(lambda caller: AuthenticationFailed("its password has changed"))
    assert isinstance(await refusal(chat.read()), Disconnected)


@pytest.mark.parametrize("size_bytes", [1, 1 << 20])
async def test_a_stream_that_is_ended_during_its_first_write_gets_a_status(world, size_bytes):
    class Revoking(Listening):
        async def Chat(self, request_iterator, context):
            world.callers.end_calls(lambda caller: AuthenticationFailed("its password has changed"))
            await context.write(EchoResponse(payload=bytes(size_bytes)))
            await asyncio.Event().wait()

    async def read_all(chat):
        async for _ in chat:
            pass

    world.servicer = Revoking()
    chat = world.stub(await world.serve()).Chat()
    assert isinstance(await refusal(read_all(chat)), Disconnected)


async def test_a_later_grace_period_does_not_postpone_the_end_of_a_call(world):
    chat = world.stub(await world.serve()).Chat()
    await chat.write(EchoRequest(payload=b"a"))
    await chat.read()
    world.callers.end_calls(lambda caller: AuthenticationFailed("it was deleted"))
    world.callers.end_calls(lambda caller: AuthenticationFailed("it was deleted"), grace_ms=3_600_000)
    assert isinstance(await refusal(chat.read()), Disconnected)
