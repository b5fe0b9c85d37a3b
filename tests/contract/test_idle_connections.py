"""What a broker holds for a connection that waits: counted by the objects, so that no machine or load matters."""

from __future__ import annotations

import asyncio
import gc
import sys
import types
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import echo_pb2_grpc
import pytest
from echo_carriers import Carrier, EchoRequest, tls_contexts
from support.kafka.kafka_wire import WAITING, Wire, frame, until

from logcluster.model.ids import Endpoint
from logcluster.protocols.kafka.listener import KafkaListener
from logcluster.protocols.kafka.requests import Answer, Request, Served
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.scope import TaskScope

KEPT_SIZE_BYTES_MAX = 15 * 1024
"""Of a connection with one call that waits. It is below the 16 KiB of one TLS record."""
OF_ALL = (
    type,
    types.ModuleType,
    types.FunctionType,
    types.BuiltinFunctionType,
    asyncio.AbstractEventLoop,
    KafkaListener,
    LaneServer,
    TaskScope,
)


@pytest.fixture
async def lane() -> AsyncIterator[Carrier]:
    made = Carrier("lane")
    yield made
    await made.close()


def reached_from(start: object) -> dict[int, int]:
    """Sizes of what an object holds, by identity; what all connections have in common is not looked into."""
    sizes: dict[int, int] = {}
    left = [start]
    while left:
        one = left.pop()
        if id(one) not in sizes and not isinstance(one, OF_ALL):
            sizes[id(one)] = sys.getsizeof(one)
            # Since Python 3.14 a future refers to the tasks that await it, which leads to the other connections.
            left += [
                held
                for held in gc.get_referents(one)
                if not (type(one) is asyncio.Future and isinstance(held, asyncio.Task))
            ]
    return sizes


def kept_size_bytes(connection: object, other: object) -> int:
    """What a connection holds that another one does not."""
    common = reached_from(other)
    return sum(size for identity, size in reached_from(connection).items() if identity not in common)


async def connections_that_wait(lane: Carrier, server: LaneServer, channels: list[LaneChannel]) -> list[Any]:
    """The server's ends, each with a call that has begun after one that moved some bytes."""
    lane.channels += channels
    for channel in channels:
        stub = echo_pb2_grpc.EchoServiceStub(channel)
        payload = bytes(100_000)
        assert (await stub.Unary(EchoRequest(payload=payload), timeout=10)).payload == payload
        lane.servicer.entered.clear()
        stub.Unary(EchoRequest(behaviour="wait"), timeout=60)
        await asyncio.wait_for(lane.servicer.entered.wait(), 10)
    return list(server._connections)


@pytest.mark.parametrize("is_secure", [False, True], ids=["tcp", "tls"])
async def test_a_connection_that_waits_holds_no_buffer(
    lane: Carrier, certificate: tuple[Path, Path], is_secure: bool
) -> None:
    server_tls, client_tls = tls_contexts(*certificate) if is_secure else (None, None)
    server = LaneServer(clock=lane.clock, ssl=server_tls)
    echo_pb2_grpc.add_EchoServiceServicer_to_server(lane.servicer, server)
    endpoint = Endpoint("localhost", await server.start("localhost", 0))
    lane.servers.append(server)
    channels = [LaneChannel(endpoint, clock=lane.clock, ssl=client_tls) for _ in range(3)]
    _first, second, third = await connections_that_wait(lane, server, channels)
    assert 1_000 < kept_size_bytes(third, second) < KEPT_SIZE_BYTES_MAX


async def wait(request: Request) -> Answer:
    """As a handler does whose client reads where nothing is written."""
    if request.version:
        await asyncio.sleep(3_600)
    return ()


@pytest.mark.parametrize("is_secure", [False, True], ids=["tcp", "tls"])
async def test_a_client_of_kafka_that_waits_holds_no_more(certificate: tuple[Path, Path], is_secure: bool) -> None:
    server_tls, client_tls = tls_contexts(*certificate) if is_secure else (None, None)
    options = {"ssl": client_tls, "server_hostname": "localhost"} if is_secure else {}
    async with Wire((Served(WAITING, wait),), ssl=server_tls) as wire:
        for _ in range(3):
            client = await wire.connect(**options)
            client.send(frame(WAITING.key, 0, 1, bytes(300_000)))
            await client.answer()
        _first, second, third = wire.connections
        idle_size_bytes = kept_size_bytes(third, second)
        for waiting in wire.clients:
            waiting.send(frame(WAITING.key, 1, 2, b"\x00"))
        await until(lambda: wire.listener.scope.task_count == 3)
        await asyncio.sleep(0)
        assert 1_000 < idle_size_bytes < kept_size_bytes(third, second) < KEPT_SIZE_BYTES_MAX
