"""A name with several addresses is reached through the one that responds."""

import asyncio
import socket

import pytest
from support.client.virtual_time import in_virtual_time

from logcluster.model.ids import Endpoint
from logcluster.rpc.lane import network
from logcluster.rpc.lane.addresses import first_responsive


class Greeted(network.LaneProtocol):
    def __init__(self):
        self._greeting = asyncio.get_running_loop().create_future()

    def connection_made(self, transport):
        self.transport = transport

    def get_buffer(self, sizehint):
        return bytearray(16)

    def buffer_updated(self, nbytes):
        self._greeting.set_result(None)

    def greeting(self):
        return self._greeting


async def test_an_address_that_accepts_and_stays_silent_is_left(monkeypatch):
    async def resolve(_host, _port):
        return ["127.0.0.2", "127.0.0.1"]

    def greet(_reader, writer):
        writer.write(b"hello")
        writer.close()

    monkeypatch.setattr(network, "addresses_of", resolve)
    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with socket.create_server(("127.0.0.2", port)):
            connection = await network.TcpNetwork().connect(Greeted, Endpoint("brokers", port), ssl_context=None)
    assert connection.transport.get_extra_info("peername")[0] == "127.0.0.1"
    connection.transport.close()


@in_virtual_time
async def test_a_second_connection_is_discarded():
    async def attempt(address):
        await both_started.wait()
        return address

    both_started, discarded = asyncio.Barrier(2), []
    assert await first_responsive(["a", "b"], attempt, discarded.append) == "a"
    assert discarded == ["b"]


@in_virtual_time
async def test_the_most_telling_error_is_raised():
    async def attempt(address):
        raise errors[address]

    errors = {"a": OSError("no such family"), "b": ConnectionRefusedError(), "c": ConnectionResetError()}
    with pytest.raises(ConnectionResetError):
        await first_responsive("abc", attempt, print)
    with pytest.raises(ConnectionRefusedError):
        await first_responsive("ab", attempt, print)
