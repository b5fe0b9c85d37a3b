"""Input that a TLS client sent before it closed is delivered after a pause, on both event loops."""

import asyncio
import socket
import ssl

import pytest
import trustme

from logcluster.model.limits import MIB
from logcluster.protocols.connections.socket import ClientSocket


class Server(asyncio.Protocol):
    def __init__(self):
        self.received, self.ended = b"", asyncio.Event()

    def connection_made(self, transport):
        self.socket = ClientSocket(transport, MIB)
        self.socket.set_reading(False)
        transport.write(b"!")

    def data_received(self, data):
        self.received += data

    def connection_lost(self, error):
        self.ended.set()


def send_and_close(address, context):
    with context.wrap_socket(socket.create_connection(address), server_hostname="127.0.0.1") as client:
        client.recv(1)
        client.sendall(b"last words")


async def read_after_a_pause():
    authority, protocol = trustme.CA(), Server()
    authority.issue_cert("127.0.0.1").configure_cert(serving := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    authority.configure_trust(trusting := ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    async with await asyncio.get_running_loop().create_server(lambda: protocol, "127.0.0.1", 0, ssl=serving) as server:
        await asyncio.to_thread(send_and_close, server.sockets[0].getsockname(), trusting)
        for _ in range(20):  # turns in which the loop could read to the end
            await asyncio.sleep(0)
        protocol.socket.set_reading(True)
        await protocol.ended.wait()
    return protocol.received


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_the_end_of_the_stream_discards_no_input(loop):
    with asyncio.Runner(loop_factory=pytest.importorskip(loop).new_event_loop) as runner:
        assert runner.run(read_after_a_pause()) == b"last words"
