"""While TLS is turned on, one port serves those that speak it and those that do not."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import echo_pb2_grpc
import grpc
import pytest
from echo_carriers import Carrier, EchoRequest, tls_contexts

from logcluster.model.ids import Endpoint
from logcluster.rpc import first_bytes
from logcluster.rpc.grpc_carrier import GrpcServer, build_grpc_server, grpc_channel
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.network import TcpNetwork
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.mixed_network import MixedNetwork, PlainCallers
from logcluster.runtime.clock import SystemClock

CLOCK = SystemClock()
LARGE = b"x" * 3_000_000


@pytest.fixture
def contexts(certificate: tuple[Path, Path]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    return tls_contexts(*certificate)


@pytest.fixture
async def carrier() -> AsyncIterator[Carrier]:
    """Holds what the tests open."""
    made = Carrier("lane")
    yield made
    await made.close()


async def serve(carrier: Carrier, server: Any) -> Endpoint:
    echo_pb2_grpc.add_EchoServiceServicer_to_server(carrier.servicer, server)
    carrier.servers.append(server)
    return Endpoint("localhost", await server.start("127.0.0.1", 0))


async def echo(carrier: Carrier, channel: Any, payload: bytes) -> Any:
    carrier.channels.append(channel)
    return (await echo_pb2_grpc.EchoServiceStub(channel).Unary(EchoRequest(payload=payload), timeout=20)).payload


async def test_a_lane_port_serves_both_kinds(carrier, contexts):
    server_tls, client_tls = contexts
    plain_callers = PlainCallers(CLOCK)
    endpoint = await serve(carrier, LaneServer(clock=CLOCK, ssl=server_tls, network=MixedNetwork(plain_callers)))

    assert await echo(carrier, LaneChannel(endpoint, clock=CLOCK, ssl=client_tls), LARGE) == LARGE
    assert plain_callers.total == 0
    assert await echo(carrier, LaneChannel(endpoint, clock=CLOCK), LARGE) == LARGE
    assert plain_callers.total == 1


async def test_a_grpc_port_serves_both_kinds(carrier, contexts, certificate):
    cert, key = (path.read_bytes() for path in certificate)
    plain_callers = PlainCallers(CLOCK)
    credentials = grpc.ssl_server_credentials([(key, cert)])
    server: GrpcServer = build_grpc_server(clock=CLOCK, credentials=credentials, plain_callers=plain_callers)
    endpoint = await serve(carrier, server)

    assert await echo(carrier, grpc_channel(endpoint, credentials=grpc.ssl_channel_credentials(cert)), LARGE) == LARGE
    assert plain_callers.total == 0
    assert await echo(carrier, grpc_channel(endpoint), LARGE) == LARGE
    assert plain_callers.total == 1


async def test_a_node_speaks_tls_where_it_can_and_plain_text_where_it_must(carrier, contexts):
    server_tls, client_tls = contexts
    seen: list[bool] = []

    class Seeing(MixedNetwork):
        async def connect(self, factory, endpoint, *, ssl_context):
            protocol = await super().connect(factory, endpoint, ssl_context=ssl_context)
            seen.append(protocol._transport.get_extra_info("ssl_object") is not None)
            return protocol

    network = Seeing(PlainCallers(CLOCK))
    old = await serve(carrier, LaneServer(clock=CLOCK))
    new = await serve(carrier, LaneServer(clock=CLOCK, ssl=server_tls, network=network))
    for endpoint in (old, new):
        assert await echo(carrier, LaneChannel(endpoint, clock=CLOCK, ssl=client_tls, network=network), b"a") == b"a"
    assert seen == [False, True]


async def test_a_peer_that_is_not_trusted_is_no_reason_for_plain_text(carrier, contexts):
    server_tls, _ = contexts
    plain_callers = PlainCallers(CLOCK)
    network = MixedNetwork(plain_callers)
    endpoint = await serve(carrier, LaneServer(clock=CLOCK, ssl=server_tls, network=network))

    channel = LaneChannel(endpoint, clock=CLOCK, ssl=ssl.create_default_context(), network=network)
    with pytest.raises(grpc.aio.AioRpcError, match="not signed by a trusted CA"):
        await echo(carrier, channel, b"a")
    assert plain_callers.total == 0


async def test_without_the_setting_nobody_falls_back(carrier, contexts):
    endpoint = await serve(carrier, LaneServer(clock=CLOCK))
    with pytest.raises(grpc.aio.AioRpcError, match="does not use TLS"):
        await echo(carrier, LaneChannel(endpoint, clock=CLOCK, ssl=contexts[1], network=TcpNetwork()), b"a")


async def test_who_says_nothing_has_to_go_and_harms_nobody(carrier, contexts, monkeypatch):
    monkeypatch.setattr(first_bytes, "SILENT_MAX", 2)
    network = MixedNetwork(PlainCallers(CLOCK))
    endpoint = await serve(carrier, LaneServer(clock=CLOCK, ssl=contexts[0], network=network))

    silent = [await asyncio.open_connection(endpoint.host, endpoint.port) for _ in range(3)]
    async with asyncio.timeout(10):
        assert await silent[0][0].read() == b"", "it has waited longest"
    assert await echo(carrier, LaneChannel(endpoint, clock=CLOCK, ssl=contexts[1]), b"a") == b"a"
    await carrier.servers[0].stop(0)
    async with asyncio.timeout(10):
        assert await silent[2][0].read() == b"", "the port is closed"
    for _reader, writer in silent:
        writer.close()


async def test_who_says_nothing_for_long_has_to_go(carrier, contexts, monkeypatch):
    monkeypatch.setattr(first_bytes, "FIRST_BYTE_TIMEOUT_S", 0.01)
    network = MixedNetwork(PlainCallers(CLOCK))
    endpoint = await serve(carrier, LaneServer(clock=CLOCK, ssl=contexts[0], network=network))
    reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    async with asyncio.timeout(10):
        assert await reader.read() == b""
    writer.close()
