"""A port whose process is short of descriptors."""

import asyncio
import errno
import gc
import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing

import pytest
import uvloop

from logcluster.rpc import acceptor
from logcluster.rpc.accepted_sockets import ACCEPTED, SCARCE_BELOW, UNKNOWN_KEPT, AcceptedSockets
from logcluster.rpc.acceptor import Acceptor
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


@pytest.fixture
def budget(monkeypatch: pytest.MonkeyPatch) -> AcceptedSockets:
    gc.collect()  # sockets of other tests
    monkeypatch.setattr(ACCEPTED, "count_max", ACCEPTED.count_max)
    return ACCEPTED


async def test_a_connection_waits_until_another_has_freed_its_descriptors(budget: AcceptedSockets) -> None:
    budget.count_max = budget.count + 7
    accepted = asyncio.Queue[socket.socket]()
    port = Acceptor(accepted.put_nowait, descriptors_each=3)
    with closing(port), ExitStack() as stack:
        address = ("127.0.0.1", await port.open("127.0.0.1", 0))
        for _ in range(3):
            stack.enter_context(socket.create_connection(address))
        async with asyncio.timeout(10):
            first, _ = [stack.enter_context(await accepted.get()) for _ in range(2)]
            await asyncio.sleep(3 * acceptor.NO_ROOM_PAUSE_S)
            assert (accepted.qsize(), budget.free_count) == (0, 1)
            first.close()
            stack.enter_context(await accepted.get())
    assert budget.free_count == 7


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_silent_handshakes_give_way_to_new_ones_of_their_own_port(
    loop_factory: Callable[[], asyncio.AbstractEventLoop], budget: AcceptedSockets, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        context, ports = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), TcpNetwork()
        quiet, busy = [await ports.listen(LaneProtocol, "127.0.0.1", 0, ssl_context=context) for _ in range(2)]
        with closing(quiet), closing(busy), ExitStack() as stack:
            elsewhere, oldest, *_, newest = [
                stack.enter_context(socket.create_connection(("127.0.0.1", listener.port)))
                for listener in [quiet, *[busy] * (UNKNOWN_KEPT + 2)]
            ]
            oldest.setblocking(False)
            assert await asyncio.get_running_loop().sock_recv(oldest, 1) == b""
            for kept in (elsewhere, newest):
                with pytest.raises(BlockingIOError):
                    kept.recv(1, socket.MSG_DONTWAIT)
        while budget.free_count < SCARCE_BELOW:
            await asyncio.sleep(0.01)

    budget.count_max = budget.count + SCARCE_BELOW
    monkeypatch.setattr(network, "HANDSHAKE_TIMEOUT_S", 60)
    asyncio.run(asyncio.wait_for(main(), 10), loop_factory=loop_factory)
