"""Output that a TLS client does not read is noticed and counted, on both event loops."""

import asyncio
import socket
import ssl

import pytest
import trustme

from logcluster.model.limits import MIB
from logcluster.protocols.connections.socket import ClientSocket


class Server(asyncio.Protocol):
    def __init__(self):
        self.connected, self.is_paused = asyncio.Event(), False

    def connection_made(self, transport):
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
        self.socket = ClientSocket(transport, MIB)
        self.connected.set()

    def pause_writing(self):
        self.is_paused = True


async def write_to_a_silent_client():
    authority, protocol = trustme.CA(), Server()
    authority.issue_cert("127.0.0.1").configure_cert(serving := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    authority.configure_trust(trusting := ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    async with await asyncio.get_running_loop().create_server(lambda: protocol, "127.0.0.1", 0, ssl=serving) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=trusting)
        await protocol.connected.wait()
        protocol.socket.transmit([bytes(4 * MIB)], 4 * MIB)
        is_paused = protocol.is_paused
        await reader.readexactly(MIB)  # the TLS layer has now passed on all the rest
        size_bytes = protocol.socket.memory_bytes()
        for transport in (writer.transport, protocol.socket.transport):
            transport.abort()
    return is_paused, size_bytes


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_large_write_pauses_the_protocol_and_stays_counted(loop):
    with asyncio.Runner(loop_factory=pytest.importorskip(loop).new_event_loop) as runner:
        is_paused, size_bytes = runner.run(write_to_a_silent_client())
    assert is_paused and size_bytes > MIB
