"""`write_parts` behaves the same on asyncio and uvloop."""

import asyncio
import random
import socket
from contextlib import asynccontextmanager

import pytest
import uvloop

from logcluster.model.limits import MIB
from logcluster.rpc.writes import JOINED_SIZE_BYTES_MAX, is_uvloop_tcp, write_parts


@pytest.fixture(params=[asyncio.SelectorEventLoop, uvloop.new_event_loop])
def run(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner.run


class Writer(asyncio.Protocol):
    is_paused = False

    def pause_writing(self):
        self.is_paused = True


@asynccontextmanager
async def connected():
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as server:
        transport, _ = await loop.create_connection(Writer, *server.getsockname())
        assert is_uvloop_tcp(transport) == isinstance(loop, uvloop.Loop)
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * 1024)
        with server.accept()[0] as peer:
            peer.setblocking(False)
            yield transport, peer
            transport.close()


@pytest.mark.parametrize("sizes", [[0, 32, 1_000] * 2_000, [9, JOINED_SIZE_BYTES_MAX, 0, 2 * MIB, 1]])
def test_parts_arrive_in_order_and_a_slow_peer_pauses_the_writer(run, sizes):
    rng = random.Random(1)
    parts = [rng.choice((bytes, bytearray, memoryview))(rng.randbytes(size)) for size in sizes]

    async def main():
        async with connected() as (transport, peer):
            write_parts(transport, parts)
            write_parts(transport, (b"the ", b"end"))
            assert transport.get_protocol().is_paused
            transport.close()
            received = bytearray()
            while data := await asyncio.get_running_loop().sock_recv(peer, MIB):
                received += data
            assert received == b"".join(parts) + b"the end"

    run(main())


@pytest.mark.parametrize("size_bytes", [1, MIB])
def test_a_write_to_a_closed_transport_is_dropped(run, size_bytes):
    async def main():
        async with connected() as (transport, peer):
            transport.abort()
            write_parts(transport, (bytes(size_bytes),))
            assert await asyncio.get_running_loop().sock_recv(peer, 1) == b""

    run(main())
