"""A port whose process is short of descriptors."""

import asyncio
import errno
import socket
import ssl
from contextlib import ExitStack, closing

import pytest

from logcluster.rpc import acceptor
from logcluster.rpc.acceptor import UNKNOWN_WHEN_SCARCE_MAX, Acceptor
from logcluster.rpc.lane import network
from logcluster.rpc.lane.network import LaneProtocol, TcpNetwork


async def test_a_failed_accept_is_logged_once_and_repeated_later(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail_once(_listening: socket.socket) -> None:
        monkeypatch.setattr(socket.socket, "accept", accept)
        raise OSError(errno.EMFILE, "Too many open files")

    accept, accepted = socket.socket.accept, asyncio.Queue[socket.socket]()
    monkeypatch.setattr(acceptor, "NO_FILES_PAUSE_S", 0.01)
    monkeypatch.setattr(socket.socket, "accept", fail_once)
    port = Acceptor(accepted.put_nowait)
    with closing(port), socket.create_connection(("127.0.0.1", await port.open("127.0.0.1", 0))):
        async with asyncio.timeout(10):
            (await accepted.get()).close()
    assert [str(record.msg).split()[0] for record in caplog.records] == ["accept_failed"]


async def test_silent_handshakes_give_way_when_descriptors_are_scarce(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "is_scarce", lambda _: True)
    monkeypatch.setattr(network, "HANDSHAKE_TIMEOUT_S", 60)
    loop, tasks_before = asyncio.get_running_loop(), asyncio.all_tasks()
    listener = await TcpNetwork().listen(
        LaneProtocol, "127.0.0.1", 0, ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    )
    with closing(listener), ExitStack() as stack:
        address = ("127.0.0.1", listener.port)
        oldest, second, *_ = [
            stack.enter_context(socket.create_connection(address)) for _ in range(UNKNOWN_WHEN_SCARCE_MAX + 1)
        ]
        oldest.setblocking(False)
        async with asyncio.timeout(10):
            assert await loop.sock_recv(oldest, 1) == b""
        with pytest.raises(BlockingIOError):
            second.recv(1, socket.MSG_DONTWAIT)
    await asyncio.wait(asyncio.all_tasks() - tasks_before)
